"""Which peers an answer of the node names, so that it stays short however many there are.

Each peer is told once of every new record. A few others come with every answer by turns, which
brings news of their rounds, and makes up for an answer that was lost.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain, islice, takewhile

from peer.network.wire.coding import fitting
from peer.network.wire.fields import Update


@dataclass
class _Reader:
    """The number of the last post that a peer was told of, and whose turn is next."""

    told: int = 0
    turn: int = 0


class Bulletin:
    """The news of a node. `look_up` returns the update of an index if that peer is present."""

    def __init__(self, look_up: Callable[[int], Update | None]) -> None:
        self._look_up = look_up
        self._posts: dict[int, int] = {}
        """The number of the latest post about each index, the newest last."""
        self._count = 0
        self._places = 0
        self._readers: dict[int | None, _Reader] = {}
        self._observer = _Reader()

    def post(self, index: int) -> None:
        """Note that a peer has come, or has a new record. It may have forgotten all others."""
        self._count += 1
        self._posts.pop(index, None)
        self._posts[index] = self._count
        self._places = max(self._places, index + 1)
        self._readers[index] = _Reader()

    def read(self, index: int | None, first: Sequence[Update], least: int) -> tuple[Update, ...]:
        """Return the updates of an answer to the peer of an `index`, or to an observer.

        After those that come `first`, they are its news, and further ones up to `least`.
        """
        reader = self._readers.get(index, self._observer)
        told = self._count if reader is self._observer else reader.told
        news = list(takewhile(lambda j: self._posts[j] > told, reversed(self._posts)))[::-1]
        fresh = [update for j in news if j != index and (update := self._look_up(j))]
        by_turns = self._from(reader.turn, without={index, *news})
        further = list(islice(by_turns, max(0, least - len(fresh))))
        chosen = fitting([*first, *fresh, *further])[len(first) :]
        if len(chosen) < len(fresh):
            reader.told = self._posts[chosen[-1].record.index]
        else:
            reader.told = self._count
        if len(chosen) > len(fresh):
            reader.turn = chosen[-1].record.index + 1
        return (*first, *sorted(chosen, key=lambda update: update.record.index))

    def _from(self, start: int, *, without: set[int | None]) -> Iterator[Update]:
        """Yield the updates of those present, once round the indices from `start` on."""
        for index in chain(range(start, self._places), range(start)):
            if index not in without and (update := self._look_up(index)):
                yield update
