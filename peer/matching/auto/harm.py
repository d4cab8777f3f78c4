"""The tests by which a peer leaves others: paired differences of two means on its own samples.

No bound is in the unit of a loss, and each test allows for the number of samples.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from statistics import NormalDist, median_low
from typing import Final

import numpy as np

from peer.base.contrast import Contrast
from peer.base.norms import squares
from peer.matching.abilities import Networks
from peer.matching.accounts import MOST_Z
from peer.matching.base import PulledModels, Vector

ON_TRIAL: Final = 0.05
LEAVING: Final = 0.005
STAYING: Final = 0.1
"""[choice] The one-sided levels of Student's test: to leave a side in the early rounds, to leave it
later, and to stay apart from it."""
SUSPECT: Final = 0.12
LASTING: Final = 0.25
"""[choice] By which share of the `Contrast.scale` a side must be behind; `LASTING` is for a side
that is newly left after the early rounds. With enough samples, a test alone would find the luck of
one round, and differences that tuning mends."""
RUINOUS: Final = 0.5
"""[choice] The same for bodies, which cost a little at first and pay later."""
OUTNUMBERED: Final = 3
"""[choice] A bag that is over so many times as large as the rest does without their bodies. These
would add little, and may be those of a broken device."""
_LEAST_CHANCE: Final = 1e-15
BLOWN_UP: Final = 30
"""[choice] A network of over so many times the usual norm is left without a test. It may well be
right on a few samples, and then has no loss at all, but it would swamp any mean."""


def blown_up(pulled: PulledModels, me: int) -> list[int]:
    """Return the accepted peers whose weights have `BLOWN_UP`, or whose statistics have where the
    losses read them. BatchNorm keeps the weights usual beside inputs of any size."""
    networks = Networks.of(pulled)
    size = networks.values(me).size
    trainable = networks.trainable or size
    parts = [(0, trainable), (trainable, size)] if networks.read_statistics else [(0, trainable)]
    found: set[int] = set()
    for part in parts:
        norms = {j: math.sqrt(squares(networks.values(j), *part)) for j in (me, *pulled.accepted)}
        usual = max(norms[me], median_low(norms.values()))
        found.update(j for j in pulled.accepted if 0 < BLOWN_UP * usual < norms[j])
    return sorted(found)


class Harm:
    """Tests the networks that peer `me` has `pulled`. If it `validates`, its own network has not
    been trained on the validation samples yet. While it `is_early`, sides part on trial: a conflict
    then grows, whereas a side that was left by chance keeps taking the others' networks, and so
    passes the next test.

    The own network has just been trained on all other samples, so it is no part of any mean. Where
    nobody is near, it stands in for the near side, on the validation samples.

    A test that cannot be made changes nothing: the methods `of_...` then find no harm, and `clears`
    lets nobody back in.
    """

    def __init__(self, pulled: PulledModels, me: int, *, validates: bool, is_early: bool) -> None:
        self._pulled = pulled
        self._networks = Networks.of(pulled)
        self._me = me
        self._validates = validates
        self._level = ON_TRIAL if is_early else LEAVING
        self._share = SUSPECT if is_early else LASTING
        self._losses: dict[frozenset[int], float] = {}  # of means, on the training samples

    def of_side(self, far: Sequence[int], near: Sequence[int], *, were_apart: bool) -> bool:
        """Tell whether it pays to leave the peers `far`, and to keep those that are `near`.

        The mean of all must be no better than the near side's, and the far side clearly worse. The
        mean of few networks is worse than that of many even among equals, so a small far side is
        compared with as many of the near one.
        """
        if not (near or were_apart or self._validates):
            return False
        kept = near or [self._me]
        if not (were_apart or self._is_no_better_with(far, near)):
            return False
        level, share = (STAYING, SUSPECT) if were_apart else (self._level, self._share)
        ours = self._mean(kept[: len(far)])
        return self._shows(self._mean(far), ours, near, level, share * self._halvings(near))

    def clears(self, left: Sequence[int], near: Sequence[int]) -> bool:
        """Tell whether peers that were `left` pass the test of `of_side` beside those `near`.

        [choice] Without anybody near and without validation samples, they are compared with the own
        network on its training samples. That favours the own network, so it is no reason to leave a
        peer, but one that passes it does no harm.
        """
        if (contrast := self._networks.contrast) is None:
            return False
        kept = near or [self._me]
        theirs, ours = self._mean(left), self._mean(kept[: len(left)])
        is_held = not near and self._holds_out
        difference = contrast(theirs, ours, is_held)
        if is_held and not _is_measured(difference):
            difference = contrast(theirs, ours, False)
        is_worse = _is_worse(difference, STAYING, SUSPECT * self._halvings(near))
        return _is_measured(difference) and not is_worse

    def of_all(self, peers: Sequence[int], *, were_apart: bool) -> bool:
        """Tell whether it pays to leave all of these `peers`.

        The own network has kept averaging with them, so it may be little better than their mean.
        It is therefore enough that this mean is worse than w_0, even on the training samples.
        """
        initial, contrast = self._networks.initial, self._networks.contrast
        if initial is not None and contrast is not None:
            excess, scale, chance = contrast(self._mean(peers), initial, False)
            level = STAYING if were_apart else self._level
            if chance is not None and chance < level and excess > self._share * scale:
                return True
        return self.of_side(peers, [], were_apart=were_apart)

    def of_strays(self, far: Sequence[int], near: Sequence[int]) -> bool:
        """Tell whether the mean is worse with the peers `far`, whose networks lie far from all
        others. That may be a training that has blown up, so little evidence is enough."""
        kept = near or [self._me]
        return self._shows(self._mean([*kept, *far]), self._mean(kept), near, STAYING, 0.0)

    def of_bodies(self, others: Sequence[int], bag: Sequence[int]) -> bool:
        """Tell whether the bodies of some `others` are not worth averaging with those of a bag."""
        mixer = self._networks.mixer
        if mixer is None or len(bag) + 1 > OUTNUMBERED * len(others):
            return True
        ours = self._mean(bag or [self._me])
        return self._shows(mixer([*bag, *others], bag), ours, bag, STAYING, RUINOUS)

    def of_merging(self, far: Sequence[int], near: Sequence[int]) -> float | None:
        """Return by how many standard errors the mean with the peers `far` is worse than that of
        those `near` alone; None if that cannot be measured."""
        if not (near or self._holds_out):
            return None
        kept = near or [self._me]
        return self._z(self._mean([*kept, *far]), self._mean(kept))

    def of_group(self, far: Sequence[int], near: Sequence[int]) -> float | None:
        """Return by how many standard errors the peers `far` pass the bound at which `of_side`
        stays apart from them; None if that cannot be measured."""
        if not (near or self._holds_out):
            return None
        kept = near or [self._me]
        theirs, ours = self._mean(far[: len(kept)]), self._mean(kept[: len(far)])
        return self._z(theirs, ours, SUSPECT * self._halvings(near))

    def of_their_labels(self, renamed: Sequence[int]) -> float | None:
        """Return by how many standard errors the mean of some `renamed` peers is worse as they
        have sent it; None if that cannot be measured."""
        assert self._networks.as_sent is not None
        return self._z(self._networks.as_sent(renamed), self._mean(renamed))

    def prefers_company(self, peers: Sequence[int]) -> bool:
        """Tell whether the mean of some `peers` is clearly better than the own network."""
        return self._shows(self._mean([self._me]), self._mean(peers), [], ON_TRIAL, 0.0)

    def prefers_their_labels(self, renamed: Sequence[int]) -> bool:
        """Tell whether the mean of some `renamed` peers is clearly better as they have sent it.

        The test is repeated often, and a site with skewed classes always leans a little to one row.
        """
        assert self._networks.as_sent is not None
        theirs = self._networks.as_sent(renamed)
        return self._shows(self._mean(renamed), theirs, renamed, LEAVING, SUSPECT)

    def _z(self, model: Vector, rival: Vector, share: float = 0.0) -> float | None:
        """Return by how many standard errors a `model` [e] is over a `share` of the scale behind
        its `rival` [e], within `MOST_Z`."""
        contrast = self._networks.contrast
        if contrast is None or not _is_measured(found := contrast(model, rival, self._holds_out)):
            return None
        beyond = found.excess - share * found.scale
        if found.chance is None or not found.excess:  # a bare sign gets the mean size of a z
            return math.sqrt(2 / math.pi) * float(np.sign(beyond))
        z = -NormalDist().inv_cdf(min(max(found.chance, _LEAST_CHANCE), 1 - _LEAST_CHANCE))
        return min(max(z * beyond / found.excess, -MOST_Z), MOST_Z)

    @property
    def _holds_out(self) -> bool:
        return self._pulled.held_losses is not self._pulled.train_losses

    def _halvings(self, near: Sequence[int]) -> float:
        """Return how often keeping only those `near` halves the peer's company, and at least 1.
        Each halving has to be paid for."""
        return max(1.0, math.log2((1 + len(self._pulled.accepted)) / (1 + len(near))))

    def _is_no_better_with(self, far: Sequence[int], near: Sequence[int]) -> bool:
        pulled = self._pulled
        if not (near or self._holds_out):
            return False
        kept = near or [self._me]
        sides = {frozenset(peers): peers for peers in ([*kept, *far], kept)}
        # Every division of the same peers has the same mean of all.
        known = self._losses if near and self._networks.fixed_losses else {}
        if new := [side for side in sides if side not in known]:
            measure = pulled.train_losses if near else pulled.held_losses
            known.update(zip(new, measure([self._mean(sides[side]) for side in new]), strict=True))
        # An accuracy on few samples is often the same, and then the sides' own test must decide.
        return known[frozenset([*kept, *far])] >= known[frozenset(kept)]

    def _shows(
        self, model: Vector, ours: Vector, near: Sequence[int], level: float, share: float
    ) -> bool:
        """Tell whether a `model` [e] is worse than `ours` [e] at a `level`, and by a `share` of
        the scale."""
        contrast = self._networks.contrast
        if contrast is None or not (near or self._holds_out):
            return False
        return _is_worse(contrast(model, ours, not near), level, share)

    def _mean(self, peers: Sequence[int]) -> Vector:
        if (mixer := self._networks.mixer) is not None:
            return mixer(peers, peers)
        return np.asarray(sum(map(self._networks, peers)) / np.float32(len(peers)))


def _is_measured(difference: Contrast) -> bool:
    """Tell whether a contrast says anything. Without a measure, a learner gives only zeros."""
    return difference != Contrast(0.0, 0.0)


def _is_worse(difference: Contrast, level: float, share: float) -> bool:
    """Tell whether a model is behind its rival at a `level`, and by a `share` of the scale."""
    if difference.chance is None:  # without a standard error, only a large difference is one
        return difference.excess > RUINOUS * difference.scale
    return difference.chance < level and difference.excess > share * difference.scale
