"""`local`, `random`, `fixed`, `oracle`, `oracle-mean`: models are not looked at."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Any

from peer.base.rng import Purpose, generator
from peer.errors import UserError
from peer.matching.base import MatcherSettings
from peer.matching.common import BaseMatcher, Round
from peer.matching.indices import Without, among, others
from peer.matching.registry import method
from peer.matching.selection import check_keys, draw, read_peers


@method("local")
class Local(BaseMatcher):
    """Every peer trains alone, with no neighbours and no bag: what learning together must beat."""

    never_exchanges = True

    def choose(self, now: Round) -> list[int]:  # noqa: ARG002
        """Return nobody."""
        return []


class Uniform(BaseMatcher):
    """Draws k neighbours anew every round from those of `pool` that are known."""

    def __init__(self, settings: MatcherSettings) -> None:
        super().__init__(settings)
        self.pool: Sequence[int] = others(settings.n, settings.index)

    def choose(self, now: Round) -> list[int]:
        """Return k of the known peers of the pool, all when there are fewer."""
        return draw(self._here(now.known), self._settings.k, now.rng)

    def _here(self, known: Sequence[int]) -> Sequence[int]:
        """Return the known peers of the pool."""
        everybody = len(known) == self._settings.n - 1
        return self.pool if everybody else among(self.pool, known)

    @property
    def bag(self) -> frozenset[int]:
        """The pool: the peers that this method holds to be worth learning with."""
        return frozenset(self.pool)


@method("fixed")
class Fixed(Uniform):
    """FixTopology: the pool is k peers drawn once, so all of them that are known are neighbours."""

    def __init__(self, settings: MatcherSettings) -> None:
        super().__init__(settings)
        rng = generator(settings.seed, Purpose.TOPOLOGY, index=settings.index)
        self.pool = draw(self.pool, settings.k, rng)


@method("oracle")
class Oracle(Uniform):
    """The pool is one's true cluster, which no other method is told."""

    def __init__(self, settings: MatcherSettings) -> None:
        super().__init__(settings)
        clusters = settings.clusters
        if clusters is None:
            raise UserError(
                "this method needs to know the true clusters",
                "it works with a partitioned data set, not with data of one's own",
            )
        self.pool = Without(_members(clusters)[clusters[settings.index]], [settings.index])


@method("oracle-mean")
class OracleMean(Oracle):
    """Averages with its whole true cluster: what perfect matching without a bound on k reaches."""

    def choose(self, now: Round) -> list[int]:
        """Return all known peers of the cluster."""
        return [*self._here(now.known)]


@lru_cache(maxsize=4)
def _members(clusters: tuple[int, ...]) -> dict[int, list[int]]:
    """Return the sorted members of each cluster: one list for all peers of a process."""
    found: dict[int, list[int]] = {}
    for j, cluster in enumerate(clusters):
        found.setdefault(cluster, []).append(j)
    return found


@method("random")
class Random(Uniform):
    """The pool is everybody else.

    The bag is the last round's neighbours, N_i^t: so its precision says how pure a blind draw is.
    """

    def __init__(self, settings: MatcherSettings) -> None:
        super().__init__(settings)
        self._neighbours: list[int] = []

    def choose(self, now: Round) -> list[int]:
        """Return k of the known peers, all when there are fewer."""
        self._neighbours = super().choose(now)
        return self._neighbours.copy()

    @property
    def bag(self) -> frozenset[int]:
        """N_i^t."""
        return frozenset(self._neighbours)

    def state(self) -> dict[str, Any]:
        """Return N_i^t."""
        return {"neighbours": self._neighbours.copy()}

    def restore(self, state: Mapping[str, Any]) -> None:
        """Take back N_i^t. Raises ValueError when the state is not of this method."""
        check_keys(state, "neighbours")
        self._neighbours = read_peers(state["neighbours"], self._settings)


class Summed(Random):
    """The `SummingMatcher` of `share = "sums"`."""

    averaged = 0

    def note_mean(self, t: int, members: Sequence[int]) -> None:
        """Note the members of the mean of round t."""
        self.averaged, self._neighbours = t, [j for j in members if j != self._settings.index]

    def state(self) -> dict[str, Any]:
        """Return the bag, and its round."""
        return super().state() | {"averaged": self.averaged}

    def restore(self, state: Mapping[str, Any]) -> None:
        """Take back what `state` returned. Raises ValueError when it is not of this method."""
        check_keys(state, "neighbours", "averaged")
        self.note_mean(int(state["averaged"]), read_peers(state["neighbours"], self._settings))
