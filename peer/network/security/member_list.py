"""The member list of a federation with tickets: its devices and its plan, signed by its node.

It takes the place of the federation file. Members pass it on, and a higher serial replaces a lower
one, so an invitation or a revocation reaches everybody without a copied file. A device
takes no list that has forgotten a member, a revocation or a plan, as that of a restored node has.
"""

from __future__ import annotations

import asyncio
import json
import tomllib
from collections.abc import Iterable
from typing import Annotated, Self

from pydantic import BaseModel, ConfigDict, Field

from peer.base.condition import Cause
from peer.errors import ProtocolError, UserError
from peer.migrate import member_lists
from peer.network.security.identity import IdentityKey, Signed, SignedPurpose
from peer.network.security.membership_file import Card, Credentials, MembershipFile
from peer.network.wire.fields import MAX_PLAN, Digest, Index, PeerId, PeerRecord, Proof
from peer.wording import flag

JOIN_AGAIN = (
    "any model of it stays usable; to join again, give a new ticket and the same "
    + flag("state")
    + ", which keeps its floors and its spent epsilon"
)


class Statement(BaseModel):
    """A JSON text, and the public key and signature of its signer in hexadecimal digits."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    text: str
    proof: Proof

    @classmethod
    def of(cls, content: BaseModel, key: IdentityKey, purpose: SignedPurpose) -> Self:
        """Return `content`, signed."""
        text = content.model_dump_json()
        signed = key.sign(purpose, text.encode())
        return cls(text=text, proof=signed.public_key.hex() + signed.signature.hex())

    def signer(self, purpose: SignedPurpose) -> str:
        """Return the signer's id. Raises ProtocolError for a wrong signature."""
        proof = bytes.fromhex(self.proof)
        signed = Signed(self.text.encode(), proof[:32], proof[32:])
        signed.verify(purpose)
        return signed.signer


class Device(BaseModel):
    """A device that has redeemed its ticket; its `card` has its name.

    A restored node needs the rest: the id of the `ticket` if that is known, the Unix time at which
    the device joined or was revoked, and whether it left by its own wish.
    """

    model_config = ConfigDict(extra="ignore", frozen=True)

    index: Index
    card: Card
    revoked: bool = False
    ticket: PeerId | None = None
    changed: float = 0.0
    has_left: bool | None = None


class FleetTicket(BaseModel):
    """A ticket that admits up to `uses` devices. The members carry it only for a restored node.

    `ticket` is its id, and `holders` are the ids of the devices that have used it, revoked or not.
    `made`, `expires` and `withdrawn` are Unix times.
    """

    model_config = ConfigDict(extra="ignore", frozen=True)

    name: str
    ticket: PeerId
    uses: int
    made: float
    expires: float
    holders: tuple[PeerId, ...] = ()
    withdrawn: float | None = None

    @property
    def uses_left(self) -> int:
        """The uses that no device has taken. A restored node may have given out too many."""
        return max(0, self.uses - len(self.holders))

    def used_by(self, peers: Iterable[str]) -> Self:
        """Return the ticket with these devices among its holders."""
        return self.model_copy(update={"holders": tuple(sorted({*self.holders, *peers}))})

    def withdrawn_at(self, moment: float) -> Self:
        """Return the ticket as withdrawn at a Unix time, unless it was so before."""
        if self.withdrawn is not None and self.withdrawn <= moment:
            return self
        return self.model_copy(update={"withdrawn": moment})


class Lineage(BaseModel):
    """The `ids` of a plan's predecessors, and last its own. `changed` is the Unix time at which its
    generation was first served, and 0 for the first generation."""

    model_config = ConfigDict(extra="ignore", frozen=True)

    ids: tuple[Digest, ...] = ()
    changed: float = 0.0

    def follows(self, other: Lineage) -> bool:
        """Tell whether the other plan is this one, or one of its predecessors."""
        return bool(other.ids) and other.ids[-1] in self.ids


def generation_in(plan: str) -> int:
    """Return the generation in the TOML of a plan, also of one that this program cannot follow."""
    try:
        return int(tomllib.loads(plan).get("generation", 1))
    except (ValueError, TypeError):
        return 1


class MemberList(BaseModel):
    """The devices, and the plan as TOML."""

    model_config = ConfigDict(extra="ignore", frozen=True)

    serial: Annotated[int, Field(ge=0, lt=2**63)] = 0
    plan: Annotated[str, Field(max_length=MAX_PLAN)] = ""
    devices: tuple[Device, ...] = ()
    expelled: tuple[PeerId, ...] = ()
    """The ids of the revoked keys and tickets that `devices` does not show."""
    lineage: Lineage = Lineage()
    complete_after: int = 0
    """The serial up to which a revoked device vanished when another was given its place."""
    fleets: tuple[FleetTicket, ...] = ()

    @classmethod
    def of(cls, statement: Statement) -> Self:
        """Return the list in a statement, whoever has signed it. Raises ProtocolError."""
        try:
            return cls.model_validate(member_lists.converted(json.loads(statement.text)))
        except (ValueError, TypeError, AttributeError):
            raise ProtocolError("a member list that cannot be read") from None

    @classmethod
    def signed_by(cls, node: str, statement: Statement) -> Self:
        """Return the list in a statement of the node of an id. Raises ProtocolError."""
        if statement.signer(SignedPurpose.MEMBERS) != node:
            raise ProtocolError("a member list that the bootstrap node has not signed")
        return cls.of(statement)

    def revoked_ids(self) -> set[str]:
        """Return the ids of all revoked keys and tickets."""
        revoked = [device for device in self.devices if device.revoked]
        tickets = (device.ticket for device in revoked if device.ticket)
        return {*self.expelled, *tickets, *(device.card.peer for device in revoked)}

    def keeps_all_of(self, earlier: MemberList) -> bool:
        """Tell whether this list has forgotten no member, revocation or plan of an earlier one."""
        if generation_in(self.plan) < generation_in(earlier.plan):
            return False
        if earlier.serial <= self.complete_after:
            return True
        revoked = self.revoked_ids()
        return (
            earlier.revoked_ids() <= revoked
            and earlier.present().keys() <= self.present().keys() | revoked
            and self.lineage.follows(earlier.lineage)
        )

    def present(self) -> dict[str, str]:
        """Return the names of the devices that are not revoked, by their ids."""
        return {own.card.peer: own.card.name for own in self.devices if not own.revoked}

    def names(self) -> tuple[str, ...]:
        """Return the devices' names by index, "" where nobody has one."""
        named = {device.index: device.card.name for device in self.devices}
        return tuple(named.get(index, "") for index in range(max(named, default=-1) + 1))


def ticket_key(secret: bytes) -> IdentityKey:
    """Return the key by which the holder of a ticket's secret signs its calls."""
    return IdentityKey.derive(secret, "ticket")


def revoked_error(name: str) -> UserError:
    """Return the last line of a revoked device."""
    return UserError(
        f"{name or 'this device'} was revoked: it is no longer a member of the federation",
        JOIN_AGAIN,
    )


class Doubt:
    """Why a device thinks that its bootstrap node has forgotten something, if it does."""

    def __init__(self) -> None:
        self.cause: Cause | None = None
        self.arisen = asyncio.Event()

    def note(self, cause: Cause) -> None:
        """Begin to doubt, or go on for another cause."""
        self.cause = cause
        self.arisen.set()

    def clear(self) -> None:
        """End the doubt."""
        self.cause = None
        self.arisen.clear()


class ListedCredentials(Credentials):
    """The credentials of a node that goes by the member list of the bootstrap `node`.

    Until the first list, that node is the only other member. `name` is this device's.
    """

    brings_plan = True

    def __init__(self, key: IdentityKey, node: Card, name: str) -> None:
        self.key, self.node, self.name = key, node, name
        self.version = 0
        self.members = MemberList()
        self.statement: Statement | None = None
        self.doubt = Doubt()
        self._list((Card.of(key),), ())

    def _list(self, cards: tuple[Card, ...], revoked: tuple[str, ...]) -> None:
        self._take(
            MembershipFile(
                root=self.node.public, bootstrap=self.node, member=cards, revoked=revoked
            )
        )
        self._holders = {bytes.fromhex(card.curve): card.peer for card in (self.node, *cards)}
        self._devices = {device.card.peer: device for device in self.members.devices}

    def take(self, statement: Statement) -> bool:
        """Go by a member list if it is newer; return whether it is. Raises ProtocolError."""
        members = MemberList.signed_by(self.node.peer, statement)
        if members.serial <= self.members.serial:
            return False
        self._check_successor(members)
        self.doubt.clear()
        self.members, self.statement = members, statement
        self._list(
            tuple(device.card for device in members.devices if not device.revoked),
            tuple(sorted(members.revoked_ids())),
        )
        self.version += 1
        return True

    def _check_successor(self, members: MemberList) -> None:
        """Raise ProtocolError for a list that has forgotten what this device knows."""
        peer = self.key.peer
        if self.statement is None or peer == self.node.peer or peer in members.revoked_ids():
            return
        is_listed = peer in members.present()
        if not (is_listed and members.keeps_all_of(self.members)):
            self.doubt.note(Cause.NODE_BEHIND if is_listed else Cause.UNKNOWN_TO_NODE)
            raise ProtocolError("a member list that lacks what the bootstrap node signed before")

    def objection(self, record: PeerRecord) -> str:
        """Also object to a record from before its device was given another index."""
        device = self.device(record.peer)
        if device is not None and device.index != record.index:
            return "the index must be that of the ticket"
        return super().objection(record)

    def device(self, peer: str) -> Device | None:
        """Return the entry of a peer, revoked or not."""
        return self._devices.get(peer)

    def holder_of(self, curve: bytes | None) -> str | None:
        """Return the id of the member that has a CURVE key."""
        return self._holders.get(curve or b"")

    def name_of(self, peer: str) -> str:
        """Return the name of a device, revoked or not; "" of others."""
        device = self.device(peer)
        return "" if device is None else device.card.name

    def check(self) -> None:
        """Raise UserError once this device is revoked."""
        if not self.is_member(self.key.peer):
            raise revoked_error(self.name)

    def refresh(self) -> bool:
        """Return False: lists come by `take`."""
        return False
