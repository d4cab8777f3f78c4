"""The network that a site trains alone beside the rounds, and the best round of any network."""

from __future__ import annotations

import copy
import math
from collections.abc import Callable, Iterator
from typing import Final

import numpy as np

from peer.base.files.shelf import kept
from peer.base.norms import model_norm
from peer.learning.blend.blend import under, within
from peer.learning.blend.candidates import TUNED_HEAVILY
from peer.learning.blend.networks import Network
from peer.learning.learner import Learner, LocalState, Manifest, Vector, local_state, restore
from peer.learning.measured.learner import Measured, rest
from peer.learning.modules.weights import model_part
from peer.plan import Plan

TUNED_LIGHTLY: Final = "tuned-lightly"
TUNED_MEAN: Final = "tuned-mean"
TUNING_ROUNDS: Final = 3
"""[choice] Of the heavy tuning, which begins with a new optimiser, as round 1 does."""


def trained_alone(learner: Learner, model: Vector, rounds: range, plan: Plan) -> Network:
    """Return the network of `model` [e] after some rounds, without those that diverge."""
    for t in rounds:
        fitted = learner.fit(model, t)
        if model_norm(fitted, learner.manifest.trainable) <= plan.network.norm_limit:
            model = fitted
    rest(learner)
    return Network(model, model_part(local_state(learner), learner.manifest))


def tuned_forms(
    make: Callable[[], Learner], network: Network, state: LocalState, t: int, plan: Plan
) -> Iterator[tuple[str, Network]]:
    """Yield by name what more training at the site makes of a network of round t, whose learner
    has the local `state`. `make` returns an unused learner."""
    learner = make()
    restore(learner, state)  # its optimiser goes on at its present rate
    yield TUNED_LIGHTLY, trained_alone(learner, network.vector, range(t + 1, t + 2), plan)
    del learner  # it may be large
    rounds = range(1, min(TUNING_ROUNDS, plan.rounds) + 1)
    tuned = trained_alone(make(), network.vector, rounds, plan)
    yield TUNED_MEAN, Network((network.vector + tuned.vector) / 2, network.local)
    yield TUNED_HEAVILY, tuned


class BestRound:
    """Early stopping: keeps a `network` as it was in its best round on the validation loader."""

    def __init__(self) -> None:
        self.network: Network | None = None
        self._merit = -math.inf

    def is_beaten_by(self, merit: float) -> bool:
        """Tell whether a network of this merit would be kept. Of equal ones the later is."""
        return merit >= self._merit

    def offer(self, network: Network, merit: float) -> None:
        """Keep a network if it is the best so far."""
        if self.is_beaten_by(merit):
            self.network = Network(kept(network.vector), network.local)
            self._merit = merit

    def tensors(self, manifest: Manifest) -> LocalState:
        """Return all of it as arrays by name."""
        if self.network is None:
            return {}
        return under("network/", self.network.tensors(manifest)) | {
            "merit": np.array([self._merit])
        }

    def restore(self, tensors: LocalState, manifest: Manifest) -> None:
        """Take over `tensors`. Raises ValueError for those of another model."""
        self.network = Network.of(within("network/", tensors), manifest) if tensors else None
        self._merit = float(tensors["merit"].item()) if tensors else -math.inf


class Alone:
    """A site's model alone. `make` returns an unused learner for it."""

    def __init__(self, make: Callable[[], Learner], measured: Measured, plan: Plan) -> None:
        self._make = make
        self._measured = measured
        self._plan = plan
        founding = plan.founding
        later = 0 if founding.rolls else founding.last - founding.rounds
        self._last = founding.rounds + founding.training.fine_tune + later
        self._learner: Learner | None = None
        self._network: Network | None = None  # with the state of its optimiser
        self._rounds = 0
        self._best = BestRound()
        self._second = BestRound()

    def train(self, t: int) -> None:
        """Bring it up to round t. A peer that was absent has several rounds to train."""
        for now in range(self._rounds + 1, min(t, self._last) + 1):
            if self._learner is None:
                self._learner = self._make()
                if self._network is not None:
                    restore(self._learner, local_state(self._learner) | self._network.local)
            model = self._learner.initial() if self._network is None else self._network.vector
            self._measured.rest()
            network = trained_alone(self._learner, model, range(now, now + 1), self._plan)
            self._network = Network(network.vector, local_state(self._learner))
            self._rounds = now
            if self._measured.validates:
                self._offer(network)
            if now == self._last:
                self._learner = None
                self._network = self._network.set_aside()
                network = network._replace(vector=self._network.vector)
                del model
                self._tune(network, self._network.local)
        if self._network is not None:
            self._network = self._network.set_aside()

    def _tune(self, network: Network, state: LocalState) -> None:
        """Give it the tuning that the federated network gets, or further epochs would count as a
        gain of the federation."""
        if self._plan.blends and self._measured.validates:
            self._measured.rest()
            for _, tuned in tuned_forms(self._make, network, state, self._last, self._plan):
                self._offer(tuned)
                self._measured.rest()
                del tuned  # or it would stay in memory while the next one is trained

    def _offer(self, network: Network) -> None:
        merit = self._measured.merit_of(network)
        if self._best.is_beaten_by(merit):
            self._second = copy.copy(self._best)
            self._best.offer(network, merit)
        else:
            self._second.offer(network, merit)

    @property
    def runner_up(self) -> Network | None:
        """The second best network on the validation loader, which might as well have been taken.
        It shows the luck of training."""
        return self._second.network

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
        last = self._network
        manifest = self._measured.manifest
        return self._best.network or Network(last.vector, model_part(last.local, manifest))

    def tensors(self) -> LocalState:
        """Return all of it as arrays, under the names that a blend gives its network alone."""
        if self._network is None:
            return {}
        manifest = self._measured.manifest
        tensors = under("own/", self._network.tensors(manifest))
        tensors["own.rounds"] = np.array([self._rounds])
        tensors["own.samples"] = np.array([self._measured.samples])
        tensors |= under("own.second/", self._second.tensors(manifest))
        return tensors | under("own.best/", self._best.tensors(manifest))

    def restore(self, tensors: LocalState) -> None:
        """Take over `tensors`. Raises ValueError for those of another model.

        A finished network of another number of samples is dropped. Otherwise the site's own new
        samples would count as a gain of the federation.
        """
        manifest = self._measured.manifest
        rounds = int(tensors["own.rounds"].item()) if "own.rounds" in tensors else 0
        samples = int(tensors["own.samples"].item()) if "own.samples" in tensors else None
        if rounds >= self._last and samples not in (None, self._measured.samples):
            rounds, tensors = 0, {}
        if rounds != self._rounds:
            self._learner = None
        self._rounds = rounds
        self._network = Network.of(within("own/", tensors), manifest) if rounds else None
        self._best.restore(within("own.best/", tensors), manifest)
        self._second.restore(within("own.second/", tensors), manifest)
