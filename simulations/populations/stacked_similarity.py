"""The similarities of all pairs of a stacked population at once, and whose models arrive."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping, Sequence
from functools import lru_cache, partial
from typing import Any

import numpy as np
import numpy.typing as npt

from peer.matching.auto.direction import direction_similarities
from peer.matching.base import Evidence
from peer.matching.panm.compared import similarity_of
from peer.matching.panm.similarity import GradientEvidence, faded, loss_similarity
from peer.network.wire.vectors import is_sound
from peer.plan import Plan
from peer.rounds import rules
from simulations.engine.pool import Engine
from simulations.engine.sharded import ShardedEngine
from simulations.populations.snapshots import Rules, SimulatedSnapshot

Similarities = dict[int, dict[int, float]]
"""s_ij by i and j, of those whose evidence arrives."""


class StackedSimilarity:
    """Compares the models that an engine has trained last, by the `evidence` of a `method`."""

    def __init__(
        self, plan: Plan, engine: Engine | ShardedEngine, evidence: Evidence, method: str
    ) -> None:
        self.plan, self.engine, self.evidence, self.method = plan, engine, evidence, method
        self._is_users = similarity_of(method) is not None
        self._sketched = rules.sketches(plan, evidence)
        self.withheld: set[int] = set()
        """The peers that offer no model in this round."""

    def of(self, t: int, asked: list[tuple[int, int]]) -> Similarities:
        """Return s_ij of the pairs asked for whose evidence arrives."""
        match self.evidence:
            case Evidence.LOSS:
                heard = [(i, j) for i, j in asked if self.arrives(j)]
                losses = self.engine.losses(t, heard)
                return by_peer(heard, map(loss_similarity, losses))
            case Evidence.GRADIENT | Evidence.DIRECTION if self._sketched:
                return self._compare_sketches(asked)
            case Evidence.GRADIENT if self._is_users:
                return self._compare_snapshots(asked)
            case Evidence.GRADIENT if isinstance(self.engine, ShardedEngine):
                return by_peer(asked, self.engine.similarities(asked))
            case Evidence.GRADIENT:
                return self._compare_vectors(asked)
        return {}

    def _compare_sketches_exactly(self, asked: list[tuple[int, int]]) -> Similarities:
        """Similarities of CountSketches, bit by bit those of live peers."""
        self.engine.sketch()
        sketches, limit = self.engine.sketches, self.plan.network.norm_limit
        arrives = [all(is_sound(part, limit) for part in own) for own in sketches]
        told = [GradientEvidence(*own) for own in sketches]
        compare = partial(rules.similarities, self.plan, self.evidence, method=self.method)
        return {
            i: compare(told[i], ((j, told[j]) for j in own))
            for i, own in _heard(asked, arrives).items()
        }

    def _compare_sketches(self, asked: list[tuple[int, int]]) -> Similarities:
        """Cosines of CountSketches; a sketch that would be refused is nobody's evidence."""
        if not asked:
            return {}
        if self.engine.exact or self._is_users:
            return self._compare_sketches_exactly(asked)
        units, norms, heard = self._units_heard(asked)
        if self.evidence is Evidence.DIRECTION:
            return _compare_directions(self.engine.sketches[:, 1], heard)
        (alpha, fade), found = rules.alpha_and_fade(self.plan), Similarities()
        for i, own in heard.items():
            g, h = (units[own, place] @ units[i, place] for place in range(2))
            weight = faded(alpha, fade, *norms[i].tolist())
            values = weight * g.clip(-1, 1) + (1 - weight) * h.clip(-1, 1)
            found[i] = dict(zip(own, values.tolist(), strict=True))
        return found

    def _units_heard(
        self, asked: list[tuple[int, int]]
    ) -> tuple[npt.NDArray[np.float64], npt.NDArray[np.float64], dict[int, list[int]]]:
        """Return the sketches of g and h as unit vectors [n, 2, buckets], their norms [n, 2], and
        whom each peer hears of those that it asks."""
        self.engine.sketch()
        # In place: at n = 1,000 every copy is 64 MB.
        units = self.engine.sketches.astype(np.float64)
        with np.errstate(all="ignore"):
            norms = np.sqrt(np.einsum("ipb,ipb->ip", units, units))
            units /= np.where(norms > 0, norms, np.inf)[..., None]
        sound = np.isfinite(norms)
        units[~sound] = 0.0  # what is not finite has no direction
        arrives = (sound & (norms <= self.plan.network.norm_limit)).all(axis=1)
        return units, norms, _heard(asked, arrives.tolist())

    def _compare_snapshots(self, asked: list[tuple[int, int]]) -> Similarities:
        """A user's similarity of g and h themselves, pair by pair in this process.

        Shards do not have the function, so they send every w^{t-1} here.
        """
        if not asked:
            return {}
        engine, before = self.engine, self.engine.models
        by = Rules.of(self.plan, engine.manifest, engine.initial, self.evidence, self.method)

        def snapshot(j: int) -> SimulatedSnapshot:
            return SimulatedSnapshot(by, before[j], engine.trained_by(j))

        return {
            i: snapshot(i).compare_updates((j, snapshot(j)) for j in own)
            for i, own in _heard(asked, [*map(self.arrives, range(self.plan.n))]).items()
        }

    def _compare_vectors(self, asked: list[tuple[int, int]]) -> Similarities:
        """Cosines of g and h themselves."""
        assert isinstance(self.engine, Engine)
        if not asked:
            return {}
        dots, own, other = self.engine.cosines(asked).transpose(1, 0, 2)
        limit = self.plan.network.norm_limit
        with np.errstate(all="ignore"):
            cosines = dots / np.sqrt(own * other)
            arrives = np.isfinite(other[0]) & (other[0] <= limit**2)
        g, h = np.where(np.isfinite(cosines), cosines, 0.0).clip(-1, 1)
        alpha, fade = rules.alpha_and_fade(self.plan)
        norms = np.sqrt(own).T.tolist()
        weight = np.array([faded(alpha, fade, *pair) for pair in norms])
        values = (weight * g + (1 - weight) * h).tolist()
        heard = [arrives[place] and self.arrives(j) for place, (_, j) in enumerate(asked)]
        return by_peer(
            asked, [s if there else None for s, there in zip(values, heard, strict=True)]
        )

    def arrives(self, j: int) -> bool:
        """Tell whether others get the model of peer j: offered, finite, and within the limit."""
        return j not in self.withheld and bool(self.engine.norms[j] <= self.plan.network.norm_limit)


def _heard(asked: list[tuple[int, int]], arrives: Sequence[bool]) -> dict[int, list[int]]:
    """Return whom each peer hears of those that it asks, given whose evidence `arrives` [n]."""
    heard: dict[int, list[int]] = {}
    for i, j in asked:
        if arrives[j]:
            heard.setdefault(i, []).append(j)
    return heard


def _compare_directions(
    sketches: npt.NDArray[np.float32], heard: Mapping[int, list[int]]
) -> Similarities:
    """Return the corrected cosines of the `sketches` of h [n, buckets] with those that each peer
    hears; computed once for all that hear each other."""
    table = lru_cache(maxsize=1)(lambda peers: direction_similarities(sketches[[*peers]]))
    found = Similarities()
    for i, own in heard.items():
        place = bisect_left(own, i)
        values = np.delete(table((*own[:place], i, *own[place:]))[place], place)
        found[i] = dict(zip(own, values.tolist(), strict=True))
    return found


def by_peer(pairs: Sequence[tuple[int, int]], values: Any) -> Similarities:
    """Return the values of pairs (i, j) by i and j, except those that are None."""
    found: Similarities = {}
    for (i, j), value in zip(pairs, values, strict=True):
        if value is not None:
            found.setdefault(i, {})[j] = value
    return found
