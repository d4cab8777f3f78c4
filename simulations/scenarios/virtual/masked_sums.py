"""Masked sums in virtual time. Every sum travels to its collectors and back, as live."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from peer.masking.means import mean_of
from peer.masking.requests import in_one_place
from peer.masking.roster import collectors_of, groups_of
from peer.rounds.addends import Mean, Part
from simulations.scenarios.virtual.link_model import LinkModel
from simulations.scenarios.virtual.network_view import NetworkView


class VirtualSums:
    """The sums among the `peers` of a virtual federation, whose bytes it counts."""

    def __init__(self, world: NetworkView, wire: LinkModel, peers: Sequence[Any]) -> None:
        self._world = world
        self._wire = wire
        self._peers = peers

    def add_up(
        self, step: int, parts: dict[int, Part], then: Callable[[Mean | None], None]
    ) -> None:
        """Call `then` with the mean of the members' `parts` once they have travelled, which they do
        all at once. There is no mean if a member has gone meanwhile."""
        lives = {j: self._world.incarnation[j] for j in parts}
        if (mean := in_one_place(mean_of(parts, tuple(parts)))) is None:
            return self._world.clock.after(0, then, None)

        def arrived(gone: set[int]) -> None:
            then(None if gone else mean)

        return self.travel(lives, step, 8 * mean.values.size, arrived)

    def travel(
        self, lives: dict[int, int], step: int, size: int, then: Callable[[set[int]], None]
    ) -> None:
        """Carry a sum to the collectors and back. `then` gets the members that are gone by then."""
        collectors = collectors_of(groups_of([*lives], b""), step)
        awaited, arrivals = Counter(collectors.values()), iter(reversed(range(len(collectors))))

        def up(j: int) -> None:
            if j in collectors:
                self.carry(j, collectors[j], size, partial(collected, collectors[j]))
            else:
                down(j)

        def collected(j: int) -> None:
            awaited[j] -= 1
            if not awaited[j]:
                up(j)

        def down(j: int) -> None:
            for member in (k for k in collectors if collectors[k] == j) if j in awaited else ():
                self.carry(j, member, size, partial(told, member))

        def told(j: int) -> None:
            down(j)
            if not next(arrivals):
                then(self._gone(lives, collectors))

        for member in [j for j in collectors if j not in awaited]:
            up(member)

    def _gone(self, lives: dict[int, int], collectors: dict[int, int]) -> set[int]:
        world = self._world
        gone = {j for j, life in lives.items() if world.incarnation[j] != life}
        gone |= {j for j in lives if not world.alive[j]}
        return gone | {
            j for j, own in collectors.items() if own not in gone and not world.reaches(j, own)
        }

    def carry(self, i: int, j: int, size: int, then: Callable[[], None]) -> None:
        """Carry so many bytes from peer i to peer j, and call `then` when they have come."""
        self._peers[i].sent += size
        self._peers[j].received += size
        self._wire.carry(i, j, size, then)
