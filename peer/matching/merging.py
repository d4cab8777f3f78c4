"""Merging at the end: in the last rounds a peer averages with its whole bag, or with everybody.

Sparse averaging keeps models apart, which lets them learn more; one merging at the end collects
it (arXiv 2507.06542 finds so of one shared model). For all methods alike, so that comparisons are
fair.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from peer.matching.base import Choice, Matcher, MatcherSettings, PulledModels, choice_of
from peer.matching.common import Similarities
from peer.matching.indices import among


class MergingAtEnd:
    """A matcher whose neighbours in the last rounds are its whole bag (`bag`), or all (`all`).

    Its search goes on as before; a peer with an empty bag keeps the neighbours that it found. A
    peer that wants no neighbour in a round does not merge with its bag.
    """

    def __init__(self, matcher: Matcher, settings: MatcherSettings) -> None:
        self._matcher = matcher
        self._everybody = settings.merge == "all"
        self._merges = settings.merges
        self._merged = False
        self.evidence = matcher.evidence

    def candidates(self, t: int, known: Sequence[int], rng: np.random.Generator) -> list[int]:
        """Return whom the method wants to hear from."""
        return self._matcher.candidates(t, known, rng)

    def settle(
        self, t: int, known: Sequence[int], similarities: Similarities, rng: np.random.Generator
    ) -> list[int]:
        """Return the method's neighbours, in the last rounds the whole bag or everybody."""
        neighbours = self._matcher.settle(t, known, similarities, rng)
        members: list[int] = []
        if self._merges(t) and (neighbours or self._everybody):
            members = [*known] if self._everybody else sorted(among(self.bag, known))
        self._merged = bool(members)
        return members or neighbours

    def weigh(self, pulled: PulledModels, rng: np.random.Generator) -> Choice:
        """Return the method's choice; in the last rounds all accepted models count."""
        if self._merged:
            return Choice(pulled.accepted)
        return choice_of(self._matcher, pulled, lambda: rng)

    @property
    def bag(self) -> frozenset[int]:
        """The method's bag."""
        return self._matcher.bag

    @property
    def notes(self) -> dict[str, Any]:
        """What the method says, and whether the round merged."""
        return self._matcher.notes | ({"merged": True} if self._merged else {})

    def state(self) -> dict[str, Any]:
        """Return the method's state: whether a round merges follows from its number."""
        return self._matcher.state()

    def restore(self, state: Mapping[str, Any]) -> None:
        """Take back the method's state. Raises ValueError when it is not of this method."""
        self._matcher.restore(state)
