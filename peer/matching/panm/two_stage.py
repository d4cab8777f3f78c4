"""The base of PANM and PENS: rounds of search by similarity, then rounds from a bag."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from peer.matching.base import MatcherSettings
from peer.matching.common import BaseMatcher, Round
from peer.matching.indices import among
from peer.matching.selection import check_keys, draw, most_similar, read_count, read_peers


class TwoStages(BaseMatcher):
    """Stage 1: the k most similar of the candidates are N_i^t. Stage 2: k are drawn from a bag.

    Subclasses say who is a candidate, what the first bag is and how it changes. While the bag is
    not set the peer searches; it is set once, in the first round after stage 1. The notes say
    `searching` when a search outlasts T1.
    """

    def __init__(self, settings: MatcherSettings) -> None:
        super().__init__(settings)
        self._neighbours: list[int] = []
        self._searches = 0
        self._bag: frozenset[int] | None = None

    @abstractmethod
    def _search(self, known: Sequence[int], rng: np.random.Generator) -> list[int]:
        """Return the candidates of a round of stage 1."""

    @abstractmethod
    def _first_bag(self) -> frozenset[int]:
        """Return the bag at the end of stage 1, from at least one search."""

    def _probe(
        self,
        t: int,  # noqa: ARG002
        bag: frozenset[int],  # noqa: ARG002
        known: Sequence[int],  # noqa: ARG002
        rng: np.random.Generator,  # noqa: ARG002
    ) -> list[int]:
        """Return the candidates of a round of stage 2; by default there are none."""
        return []

    def _update_bag(
        self,
        bag: frozenset[int],
        similarities: Mapping[int, float],  # noqa: ARG002
    ) -> frozenset[int]:
        """Return the bag after the candidates of stage 2 were heard from."""
        return bag

    def hear(self, now: Round) -> list[int]:
        """Return the peers to compare with, sorted."""
        t, known, _, rng = now
        bag = self._enter(t)
        chosen = self._search(known, rng) if bag is None else self._probe(t, bag, known, rng)
        return sorted(chosen)

    def choose(self, now: Round) -> list[int]:
        """Return N_i^t, sorted; a round in which nobody was heard from in stage 1 has none."""
        bag = self._enter(now.t)
        if bag is None:
            return self._settle_search(now.t, now.similarities)
        if now.similarities:
            bag = self._bag = self._update_bag(bag, now.similarities)
        self._neighbours = draw(among(bag, now.known), self._settings.k, now.rng)
        return self._neighbours.copy()

    def _settle_search(self, t: int, similarities: Mapping[int, float]) -> list[int]:
        if t > self._settings.t1:
            self._notes = {"searching": True}
        if not similarities:
            return []  # what was found before stays remembered
        self._searches += 1
        self._neighbours = most_similar(similarities, self._settings.k)
        return self._neighbours.copy()

    def _enter(self, t: int) -> frozenset[int] | None:
        """Return the bag, None while searching; the first call after stage 1 makes it."""
        if self._bag is None and t > self._settings.t1 and self._searches >= self._needed:
            self._bag, self._searches = self._first_bag(), 0
        return self._bag

    @property
    def _needed(self) -> int:
        """Searches to be done before there is a bag to trust.

        [choice] a peer that joins late, or heard from nobody in stage 1, searches on until it had
        the chance to meet about everybody once: (n - 1) / l rounds, at most T1.
        """
        s = self._settings
        return min(s.t1, -(-(s.n - 1) // s.l))

    @property
    def bag(self) -> frozenset[int]:
        """The bag; in stage 1 N_i^t."""
        return frozenset(self._neighbours) if self._bag is None else self._bag

    def state(self) -> dict[str, Any]:
        """Return N_i^t, the number of searches and the bag.

        The searches are those of stage 1; in stage 2, those since a member of the bag was heard.
        """
        return {
            "neighbours": self._neighbours.copy(),
            "searches": self._searches,
            "bag": None if self._bag is None else sorted(self._bag),
        }

    def restore(self, state: Mapping[str, Any]) -> None:
        """Take back what `state` returned. Raises ValueError when it is not of this method."""
        check_keys(state, "neighbours", "searches", "bag")
        neighbours = read_peers(state["neighbours"], self._settings)
        searches = read_count(state["searches"])
        bag = None if state["bag"] is None else frozenset(read_peers(state["bag"], self._settings))
        self._neighbours, self._searches, self._bag = neighbours, searches, bag
