"""The network that a site trains alone beside the rounds, and the best round of any network."""

from __future__ import annotations

import copy
import math
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

import numpy as np

from peer.base.files.shelf import kept
from peer.errors import UserError
from peer.learning.blend.blend import under, within
from peer.learning.blend.candidates import TUNED_HEAVILY
from peer.learning.ending.alone import TURN, smoothed, trained_alone, tuned
from peer.learning.ending.network import Network, model_part, without_momentum
from peer.learning.learner import Learner, LocalState, Manifest, local_state, rest, restore
from peer.learning.selection.scored import Scored
from peer.plan import Plan

TUNED_LIGHTLY: Final = "tuned-lightly"
TUNED_MEAN: Final = "tuned-mean"
TUNING_ROUNDS: Final = 3
"""[choice] Of the heavy tuning, which begins with a new optimiser, as round 1 does."""


def tuned_forms(
    make: Callable[[], Learner], network: Network, state: LocalState, t: int, plan: Plan
) -> Iterator[tuple[str, Network]]:
    """Yield by name what more training at the site makes of a network of round t, whose learner
    has the local `state`. `make` returns an unused learner.

    The light tuning is one more round, and the heavy one has `TUNING_ROUNDS`. `TUNED_MEAN` is the
    mean of the weights before and after the heavy tuning.
    """

    def tuned_by(learner: Learner, rounds: range) -> Network:
        model = tuned(learner, network.vector, rounds, plan)
        rest(learner)
        return Network(model, model_part(local_state(learner), learner.manifest))

    learner = make()
    restore(learner, without_momentum(state))  # its optimiser goes on at its present rate
    yield TUNED_LIGHTLY, tuned_by(learner, range(t + 1, t + 2))
    del learner  # it may be large
    heavy = tuned_by(make(), range(1, min(TUNING_ROUNDS, plan.rounds) + 1))
    yield TUNED_MEAN, Network((network.vector + heavy.vector) / 2, network.local)
    yield TUNED_HEAVILY, heavy


class BestRound:
    """Early stopping: keeps a `network` as it was in its best round on the samples that choose."""

    def __init__(self) -> None:
        self.network: Network | None = None
        self.score = -math.inf

    def is_beaten_by(self, score: float) -> bool:
        """Tell whether a network of this score would be kept. Of equal ones the later is."""
        return score >= self.score

    def offer(self, network: Network, score: float) -> None:
        """Keep a network if it is the best so far."""
        if self.is_beaten_by(score):
            self.network = Network(kept(network.vector), network.local)
            self.score = score

    def tensors(self, manifest: Manifest) -> LocalState:
        """Return all of it as arrays by name."""
        if self.network is None:
            return {}
        return under("network/", self.network.tensors(manifest)) | {"merit": np.array([self.score])}

    def restore(self, tensors: LocalState, manifest: Manifest) -> None:
        """Take over `tensors`. Raises ValueError for those of another model."""
        self.network = Network.of(within("network/", tensors), manifest) if tensors else None
        self.score = float(tensors["merit"].item()) if tensors else -math.inf


class ModelAlone:
    """The model alone of a site that is `scored`. It is trained until round `last`, and `make`
    returns an unused learner for it."""

    def __init__(self, make: Callable[[], Learner], scored: Scored, plan: Plan, last: int) -> None:
        self._make = make
        self._scored = scored
        self._plan = plan
        self._last = last
        self._learner: Learner | None = None
        self._network: Network | None = None  # with the state of its optimiser
        self._rounds = 0
        self._untrained: LocalState = {}  # what w_0 has beside its vector
        self._best = BestRound()
        self._second = BestRound()

    def train(self, t: int) -> None:
        """Bring it up to round t. Raises UserError if the user's code fails; the finished rounds
        stay."""
        for now in self._rounds_due(min(t, self._last)):
            self._train_round(now)
            assert self._network is not None
            if self._scored.can_choose:
                self._offer(self._as_model(self._network))
                if now == 1:
                    self._offer_initial()
            if now == self._last:
                self._learner = None
                self._network = self._network.set_aside()
                self._tune(self._network)
        if self._network is not None:
            self._network = self._network.set_aside()

    def _rounds_due(self, t: int) -> Iterator[int]:
        """Yield the rounds until t that it lacks. Of rounds without end, a peer that was absent
        makes up only the first T and the last few."""
        plan = self._plan
        made_up = min(t, plan.rounds + plan.training.fine_tune) if plan.rolls else t
        yield from range(self._rounds + 1, made_up + 1)
        yield from range(max(self._rounds, t - TURN) + 1, t + 1)

    def _train_round(self, t: int) -> None:
        if self._learner is None:
            self._learner = self._make()
            if self._network is not None:
                stored = without_momentum(self._network.local)
                restore(self._learner, local_state(self._learner) | stored)
        learner = self._learner
        if self._network is None:
            self._untrained = self._scored.model_part(local_state(learner))
        network = self._network or Network(learner.initial(), {})
        self._scored.rest()
        model, momentum = trained_alone(learner, network, [t], self._plan.founding)
        rest(learner)
        self._network = Network(model, local_state(learner) | momentum)
        self._rounds = t

    def _as_model(self, network: Network) -> Network:
        return Network(network.vector, self._scored.model_part(without_momentum(network.local)))

    def _tune(self, last: Network) -> None:
        """Give it the tuning that the federated network gets, or further epochs would count as a
        gain of the federation."""
        if self._plan.blends and self._scored.validates:
            self._scored.rest()
            network = self._as_model(last)
            for _, form in tuned_forms(self._make, network, last.local, self._last, self._plan):
                self._offer(form)
                self._scored.rest()
                del form  # or it would stay in memory while the next one is trained

    def _offer_initial(self) -> None:
        """Let w_0 be the best round so far, if it beats round 1. So no site ends below what it has
        brought. The user's code need not work with a network that it has not trained."""
        initial = Network(self._scored.initial(), self._untrained)
        with suppress(UserError):
            if (score := self._scored.score(initial)) > self._best.score:
                self._keep(initial, score)

    def _offer(self, network: Network) -> None:
        self._keep(network, self._scored.score(network))

    def _keep(self, network: Network, score: float) -> None:
        if self._best.is_beaten_by(score):
            self._second = copy.copy(self._best)
            self._best.offer(network, score)
        else:
            self._second.offer(network, score)

    def score_anew(self) -> None:
        """Choose its best round again, by the samples that the site has now."""
        networks = [self._second.network, self._best.network]
        if self._network is not None and self._rounds < self._last:
            self._best, self._second = BestRound(), BestRound()
            for network in (*networks, self._as_model(self._network)):
                if network is not None and not self._is_best(network):
                    self._offer(network)

    def _is_best(self, network: Network) -> bool:
        best = self._best.network
        return best is not None and np.array_equal(best.vector, network.vector)

    @property
    def runner_up(self) -> Network | None:
        """A network that might as well have been taken, and so shows the luck of training: the
        second best one, or else the last one `smoothed`."""
        if self._second.network is not None or self._network is None:
            return self._second.network
        mean = smoothed(self._network)
        return None if mean is None else self._as_model(mean)

    def take(self, network: Network, runner_up: Network | None = None) -> None:
        """Take a network that has had all its rounds elsewhere, and train no more."""
        self._network = network
        self._rounds = self._last
        self._learner = None
        self._best = BestRound()
        self._second = BestRound()
        self._second.network = runner_up

    def network(self) -> Network:
        """Return its best round or tuned form; without a validation loader, its last round."""
        assert self._network is not None
        return self._best.network or self._as_model(self._network)

    def tensors(self) -> LocalState:
        """Return all of it as arrays, under the names that a blend gives its network alone."""
        if self._network is None:
            return {}
        manifest = self._scored.manifest
        tensors = under("own/", self._network.tensors(manifest))
        tensors["own.rounds"] = np.array([self._rounds])
        tensors["own.samples"] = np.array([self._scored.samples])
        tensors |= under("own.second/", self._second.tensors(manifest))
        return tensors | under("own.best/", self._best.tensors(manifest))

    def restore(self, tensors: LocalState) -> None:
        """Take over `tensors`. Raises ValueError for those of another model.

        A finished network of another number of samples is dropped. Otherwise the site's own new
        samples would count as a gain of the federation.
        """
        manifest = self._scored.manifest
        rounds = int(tensors["own.rounds"].item()) if "own.rounds" in tensors else 0
        samples = int(tensors["own.samples"].item()) if "own.samples" in tensors else None
        if rounds >= self._last and samples not in (None, self._scored.samples):
            rounds, tensors = 0, {}
        if rounds != self._rounds:
            self._learner = None
        self._rounds = rounds
        self._network = Network.of(within("own/", tensors), manifest) if rounds else None
        self._best.restore(within("own.best/", tensors), manifest)
        self._second.restore(within("own.second/", tensors), manifest)
