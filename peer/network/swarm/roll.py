"""Lists of the members, each made once, so that no message or tick costs a pass over them all."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property

from peer.network.swarm.member import Member
from peer.network.swarm.rings import beside
from peer.network.wire.fields import PeerRecord, State


class Roll:
    """Lists of `members` by index, for the peer of index `own`. Do not change them.

    A roll holds until a member's record, state or reachability changes. Its status may change.
    """

    def __init__(self, members: Mapping[int, Member], own: int) -> None:
        self._members = members
        self._own = own

    @cached_property
    def living(self) -> list[PeerRecord]:
        """The records of those that are alive or suspect."""
        return [self._members[index].update.record for index in self.present]

    @cached_property
    def present(self) -> list[int]:
        """The indices of those that are alive or suspect."""
        return sorted(index for index, member in self._members.items() if member.present)

    @cached_property
    def first_rounds(self) -> dict[int, int]:
        """The first round of each one that is present and reachable."""
        reachable = (own for own in self.living if not self._members[own.index].contact.unreachable)
        return {record.index: record.first_round for record in reachable}

    @cached_property
    def in_rings(self) -> list[int]:
        """The indices of those beside this peer in the rings of a crowd."""
        found = beside(self._own, self.present)
        if all(self._members[index].is_sound for index in found):
            return found
        # News must get past those that do not answer.
        sound = [index for index in self.present if self._members[index].is_sound]
        return sorted({*found, *beside(self._own, sound)})

    @cached_property
    def timed(self) -> list[Member]:
        """Those that have a deadline: the suspects, the dead and the departed."""
        return [own for own in self._members.values() if own.update.state is not State.ALIVE]

    @cached_property
    def by_address(self) -> dict[str, int]:
        """The index at each address. Where several claim one, the lowest that is present has it."""
        found = {}
        for index in [*sorted(self._members, reverse=True), *reversed(self.present)]:
            record = self._members[index].update.record
            found[record.control] = found[record.data] = index
        return found
