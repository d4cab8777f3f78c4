"""Each peer's neighbours in each round, on a graph whose edges may come and go."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple


class _Change(NamedTuple):
    since: int
    other: int
    is_linked: bool


class Neighbours:
    """The neighbours of peers 0 to n - 1 in one direction.

    `in_turn` has each peer's neighbours in each of the graphs that the rounds have in turn.
    A change holds from a round on, so peers that are in different rounds agree on each one's graph.
    """

    def __init__(self, in_turn: Iterable[Iterable[Iterable[int]]]) -> None:
        self._in_turn = [[sorted(neighbours) for neighbours in graph] for graph in in_turn]
        self._changes: dict[int, list[_Change]] = {}

    def change(self, i: int, other: int, *, is_linked: bool, since: int) -> None:
        """From round `since` on, `other` is a neighbour of peer i, or is none."""
        self._changes.setdefault(i, []).append(_Change(since, other, is_linked))

    def of(self, i: int, t: int) -> list[int]:
        """Return the sorted neighbours of peer i in round t; the list must not be changed."""
        planned = self._in_turn[(t - 1) % len(self._in_turn)][i]
        if i not in self._changes:
            return planned
        linked = dict.fromkeys(planned, True)
        linked |= {c.other: c.is_linked for c in self._changes[i] if c.since <= t}
        return sorted(j for j, is_linked in linked.items() if is_linked)
