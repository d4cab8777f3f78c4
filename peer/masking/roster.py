"""Who takes part in a fit: each member's signed offer, the list of them, and its groups."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from hashlib import sha256
from typing import Annotated, NamedTuple, Self

from pydantic import BaseModel, ConfigDict, Field, ValidationError

from peer.base.quorum import Quorum
from peer.errors import ProtocolError
from peer.masking.requests import LARGEST_GROUP, MOST_MEMBERS
from peer.network.wire.fields import Index, Proof
from peer.plan.tables.common import LEAST_MEMBERS

OFFER_BYTES = 1024
LIST_BYTES = MOST_MEMBERS * OFFER_BYTES
_Hash = Annotated[str, Field(pattern=r"^[0-9a-f]{64}$")]


class Offer(BaseModel):
    """A member's fresh public `key`, and where it stands: in fit number `serial`, after so many
    `steps`, whose totals have the hash `history`; `before` is that hash one step earlier. `missed`
    are members that were too slow for it. `proof` is its signature, in a federation with keys."""

    model_config = ConfigDict(extra="forbid", frozen=True, strict=True)

    member: Index
    key: _Hash
    serial: Annotated[int, Field(ge=1, lt=2**31)]
    steps: Annotated[int, Field(ge=0, le=10_000)]
    history: _Hash
    before: _Hash
    missed: Annotated[tuple[Index, ...], Field(max_length=LARGEST_GROUP)] = ()
    proof: Proof = ""

    @classmethod
    def read(cls, content: bytes) -> Self:
        """Return the offer in a message. Raises ProtocolError."""
        try:
            return cls.model_validate_json(content)
        except ValidationError:
            raise ProtocolError("not an offer for the sums") from None

    @property
    def content(self) -> bytes:
        """The offer as it is sent."""
        return self.model_dump_json().encode()

    def statement(self, plan: str) -> bytes:
        """Return what the member signs for a plan's digest."""
        return f"{plan} {self.model_dump_json(exclude={'proof'})}".encode()


def list_of(offers: Iterable[Offer]) -> bytes:
    """Return the list that a leader makes of the offers that it has got.

    It leaves out members that were too slow, and those that stand elsewhere than most, such as one
    that was restarted. A member that only lacks the last total stays, and fetches it.
    """
    given = sorted(offers, key=lambda offer: offer.member)
    offering = {offer.member for offer in given}
    missed: set[int] = set()
    for offer in given:
        accused = offering.intersection(offer.missed)
        # One who finds many others slow is more likely slow itself, or lying.
        missed |= accused if len(accused) <= max(1, len(given) // 4) else {offer.member}
    given = [offer for offer in given if offer.member not in missed]
    at = Counter(offer.history for offer in given)
    best = max(given, key=lambda own: (at[own.history] + at[own.before], own.steps), default=None)
    kept = [own for own in given if best and own.history in (best.history, best.before)]
    return b"\n".join(offer.content for offer in kept[:MOST_MEMBERS])


class Roster(NamedTuple):
    """The `offers` of a list by member, and its `digest`."""

    offers: dict[int, Offer]
    digest: bytes

    @classmethod
    def read(cls, content: bytes) -> Self:
        """Return the list in a message; its signatures are not checked. Raises ProtocolError."""
        lines = content.split(b"\n", MOST_MEMBERS - 1) if content else []
        offers = {offer.member: offer for offer in map(Offer.read, lines)}
        if [*offers] != sorted(offers) or len({own.key for own in offers.values()}) != len(lines):
            raise ProtocolError("a list for the sums with a member or a key twice")
        return cls(offers, sha256(content).digest())


def is_enough(listed: int, present: int) -> bool:
    """Tell whether so many members may fit, of so many that are present. They must be the majority,
    or a leader could put one member among a few of its own friends."""
    return Quorum(max(LEAST_MEMBERS, present // 2 + 1)).is_met(listed)


def groups_of(members: Sequence[int], digest: bytes) -> list[list[int]]:
    """Return the members in as few groups as may be, of near equal size, drawn by the `digest`."""
    drawn = sorted(members, key=lambda member: sha256(digest + member.to_bytes(4)).digest())
    count = -(-len(drawn) // LARGEST_GROUP)
    return [drawn[first::count] for first in range(count)]


def collectors_of(
    groups: Sequence[Sequence[int]], step: int, spared: Collection[int] = ()
) -> dict[int, int]:
    """Return who collects from each member in a step.

    The members of a group take turns, but for the `spared`: a collector moves everybody's bytes.
    One of the groups' collectors also collects from the other collectors; it alone is not among
    the keys.
    """
    able = [[member for member in group if member not in spared] or group for group in groups]
    turns = [group[step % len(group)] for group in able]
    top = turns[step % len(turns)]
    found = {member: turn for group, turn in zip(groups, turns, strict=True) for member in group}
    return {member: top if member in turns else found[member] for member in found if member != top}
