"""`auto`: global averaging, then clustering, then a local ensemble (`peer.learning.blend`).

It is PANM-Loss, with a test that every model must pass before it is averaged. A short stage with
everybody comes first, so that all models know all classes. Then NSMC keeps the k best peers that
fit, which parts the clusters. Then NAEM lets in everybody on the near side of a gap in the losses;
without a gap, NSMC goes on. So k need not be below the smallest cluster.

The defaults (prior, blend, outer momentum, merging, quantisation) are in `peer.plan.methods`.
A user's module is matched by `peer.matching.auto.gated_panm` instead.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar

import numpy as np

from peer.matching.auto.gated_panm import GatedPanm
from peer.matching.base import Choice, Evidence, Matcher, MatcherSettings, PulledModels
from peer.matching.common import BaseMatcher, Round, Similarities
from peer.matching.indices import Without, among
from peer.matching.panm.matcher import PanmGrad
from peer.matching.panm.naem import fit_two_gaussians
from peer.matching.registry import method
from peer.matching.selection import check_keys, draw, most_similar, read_count, read_peers

EVERYBODY = 0.3
"""[choice] The share of stage 1 in which a peer averages with every candidate that fits."""
TELLING = 1.02
"""[choice] Losses that differ by less than this factor tell nothing: models that have not begun to
learn are all alike. Such a round is one with everybody, and does not count as a search."""
RATIO, MARGIN = 1.5, 0.1
"""[choice] A model fits if its loss is at most RATIO times the round's least, plus MARGIN nats."""
STAYS = 2.0, 0.3
"""[choice] The same for a member to stay in the bag: the loss of a hundred samples is noisy."""
OWN_MARGIN = 0.3
"""[choice] The margin against the peer's own model, whose validation samples are fewer."""


@method("auto")
def auto(settings: MatcherSettings) -> Matcher:
    """Return the matcher; with privacy PANM-Grad, as epsilon does not cover choices by losses."""
    if settings.by_gain:
        return GatedPanm(settings)
    return PanmGrad(settings) if settings.private else Auto(settings)


class Auto(BaseMatcher):
    """Hears k members and l strangers a round, and averages with those whose models fit.

    A fit is relative to the best model of a round. So a peer that was left for its loss comes back
    only if it fits beside a member of the bag or, if none is heard, beside the peer's own model.

    The notes have the `stage`, and `alone` where the peer's own model was far better than all.
    """

    evidence: ClassVar[Evidence] = Evidence.LOSS
    merges_bag: ClassVar[bool] = True

    def __init__(self, settings: MatcherSettings) -> None:
        super().__init__(settings)
        self._bag: set[int] = set()
        self._tried: set[int] = set()  # the strangers of this sweep through all peers
        self._left: set[int] = set()  # those outside the bag whose models have not fitted
        self._everybody = int(EVERYBODY * settings.t1)
        self._searches = 0  # rounds of NSMC
        self._sweeps = 0  # those that are complete, in stage 2
        self._alone = 0  # rounds in which its own model was far better than all
        self._best: int | None = None  # of this round, if it must be compared with one's own

    def hear(self, now: Round) -> list[int]:
        """Return k members, or all in the rounds that merge, and l strangers if a search is due."""
        s, members = self._settings, among(self._bag, now.known)
        searches = not self._sweeps or not members or now.t % s.tau == 0
        strangers = self._strangers(now) if searches else []
        return sorted(strangers + (members if self._merges(now.t) else draw(members, s.k, now.rng)))

    def _strangers(self, now: Round) -> list[int]:
        """Draw l of those outside the bag, without replacement until all have been tried."""
        left = Without(now.known, self._bag | self._tried)
        drawn = draw(left, self._settings.l, now.rng)
        self._tried.update(drawn)
        if len(drawn) == len(left):
            self._tried = set()
            self._sweeps += self._has_searched
        return drawn

    @property
    def _has_searched(self) -> bool:
        return self._searches >= self._settings.t1 - self._everybody

    def choose(self, now: Round) -> list[int]:
        """Return the peers whose models fit, and update the bag."""
        s, heard = self._settings, now.similarities
        if now.t > s.rounds and self._bag:  # in a long run, old refusals must not count for ever
            self._alone = max(0, min(self._alone, s.rounds) - 1)
        fitting = _fitting(heard)
        # Once it has trained on its validation samples, a peer's own model seems better than it is.
        checks = now.t <= s.validated_until or self._bag.isdisjoint(fitting)
        self._best = most_similar(fitting, 1)[0] if fitting and checks else None
        if not self._bag.isdisjoint(heard):
            self._left.difference_update(fitting)
        chosen = self._choose_by_stage(now, fitting)
        self._left.update(j for j in heard if j not in fitting and j not in self._bag)
        return chosen

    def _choose_by_stage(self, now: Round, fitting: Similarities) -> list[int]:
        """Return those of the `fitting` peers that the round's stage takes, and update the bag."""
        s, heard = self._settings, now.similarities
        if self._has_searched:
            self._notes = {"stage": "naem"}
            return self._augment(now, fitting)
        if heard:
            self._bag = set(most_similar(fitting, s.k))
        tells = bool(heard) and max(heard.values()) > TELLING * min(heard.values())
        if now.t <= self._everybody or not tells:
            self._notes = {"stage": "everybody"}
            return sorted(fitting)
        self._notes = {"stage": "nsmc"}
        self._searches += 1
        self._tried.clear()  # who is refused now may only not be among the k best
        return sorted(self._bag)

    def _augment(self, now: Round, fitting: Similarities) -> list[int]:
        """Update the bag by NAEM, and return those of its members heard that fit."""
        heard, own = now.similarities, set(now.similarities)
        if not self._bag.issuperset(heard):  # of members alone, two Gaussians would part a cluster
            own = self._own_cluster(heard)
            if len(own.intersection(fitting)) == len(heard) and not self._merges(now.t):
                # No gap: real sites differ by degrees, and the nearest serve better than all.
                own = set(most_similar(heard, self._settings.k))
        stays = self._bag.intersection(_fitting(heard, *STAYS))
        self._bag = self._bag.difference(heard) | (own & {*fitting, *stays})
        return sorted(own.intersection(fitting))

    def _merges(self, t: int) -> bool:
        s = self._settings
        return s.merge is not None and s.merges(t)

    def _own_cluster(self, heard: Similarities) -> set[int]:
        """Return those in NAEM's Gaussian of the own cluster; all where it finds only one."""
        peers = [j for j in sorted(heard) if heard[j] > 0]
        if not peers:
            return set()
        # Losses differ by factors, so the Gaussians are of their logarithms.
        y = [-math.log(1 / heard[j] + MARGIN) for j in peers]
        found = fit_two_gaussians(y, [j in self._bag for j in peers])
        return {j for j, same in zip(peers, found.same, strict=True) if same or not found.separated}

    def weigh(self, pulled: PulledModels, rng: np.random.Generator) -> Choice:  # noqa: ARG002
        """Return the accepted peers, without those that were left and pass no test. Return none if
        the best of them is far worse than one's own model."""
        self._bag.difference_update(pulled.refused)
        untested = [j for j in pulled.accepted if j in self._left]
        validates = pulled.held_losses is not pulled.train_losses
        if validates and self._best in pulled.accepted:
            models = [pulled.model(j) for j in (self._settings.index, self._best)]
            own, best = pulled.held_losses(models)
            if _is_far_worse(best, own):
                self._bag.difference_update(pulled.accepted)
                self._notes["alone"] = True
                self._alone += 1
                return Choice([])
            if best != own:  # a learner without validation samples gives all models the same loss
                untested = []
        failed = self._failing_on_training_samples(pulled, untested)
        self._left.difference_update(j for j in pulled.accepted if j not in failed)
        self._bag.difference_update(self._left)
        return Choice([j for j in pulled.accepted if j not in failed])

    def _failing_on_training_samples(self, pulled: PulledModels, peers: Sequence[int]) -> list[int]:
        """Return the `peers` whose models are far worse than one's own on its training samples.

        [choice] These favour the own model, so they are no reason to leave a peer. But one that
        passes this test does no harm.
        """
        if not peers:
            return []
        own, *losses = pulled.train_losses([*map(pulled.model, (self._settings.index, *peers))])
        return [j for j, loss in zip(peers, losses, strict=True) if _is_far_worse(loss, own)]

    @property
    def bag(self) -> frozenset[int]:
        """B_i; in stage 1 the k best of the last round."""
        return frozenset(self._bag)

    @property
    def is_unlike_all(self) -> bool:
        """Whether the peer has no bag, and has refused everybody in most rounds. Its federated
        model is then only a worse way of training alone, and is left out of its blend."""
        return not self._bag and 2 * self._alone > self._settings.rounds

    def state(self) -> dict[str, Any]:
        """Return the bag, the strangers tried in this sweep, those left, and counts of rounds."""
        counts = {"searches": self._searches, "sweeps": self._sweeps, "alone": self._alone}
        peers = {"bag": sorted(self._bag), "tried": sorted(self._tried), "left": sorted(self._left)}
        return {**peers, **counts}

    def restore(self, state: Mapping[str, Any]) -> None:
        """Take back what `state` returned. Raises ValueError when it is not of this method."""
        counts = ("searches", "sweeps", "alone")
        names = ("bag", "tried", "left")
        check_keys(state, *names, *counts)
        bag, tried, left = (set(read_peers(state[name], self._settings)) for name in names)
        self._searches, self._sweeps, self._alone = (read_count(state[key]) for key in counts)
        self._bag, self._tried, self._left = bag, tried, left


def _is_far_worse(loss: float, own_loss: float) -> bool:
    """Tell whether another peer's model does not fit beside one's own."""
    return loss > RATIO * own_loss + OWN_MARGIN


def _fitting(heard: Similarities, ratio: float = RATIO, margin: float = MARGIN) -> dict[int, float]:
    """Return the similarities of the models whose loss is near the least one."""
    losses = {j: 1 / s for j, s in heard.items() if s > 0}
    limit = ratio * min(losses.values(), default=0.0) + margin
    return {j: heard[j] for j, loss in losses.items() if loss <= limit}
