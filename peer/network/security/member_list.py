"""The member list of a federation with tickets: its devices and its plan, signed by its node.

It takes the place of the federation file. Members pass it on, and a higher serial replaces a lower
one, so an invitation or a revocation reaches everybody without a copied file.
"""

from __future__ import annotations

from typing import Annotated, Self

from pydantic import BaseModel, ConfigDict, Field, ValidationError

from peer.errors import ProtocolError, UserError
from peer.network.security.identity import IdentityKey, Signed, SignedPurpose
from peer.network.security.membership_file import Card, Credentials, MembershipFile
from peer.network.wire.messages import MAX_PLAN, Index, Proof

JOIN_AGAIN = (
    "any model of it stays usable; to join again, give a new ticket and the same --state, which "
    "keeps its floors and its spent epsilon"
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
    """A device that has redeemed its ticket; its `card` has its name."""

    model_config = ConfigDict(extra="ignore", frozen=True)

    index: Index
    card: Card
    revoked: bool = False


class MemberList(BaseModel):
    """The devices, and the plan as TOML."""

    model_config = ConfigDict(extra="ignore", frozen=True)

    serial: Annotated[int, Field(ge=0, lt=2**63)] = 0
    plan: Annotated[str, Field(max_length=MAX_PLAN)] = ""
    devices: tuple[Device, ...] = ()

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
        if statement.signer(SignedPurpose.MEMBERS) != self.node.peer:
            raise ProtocolError("a member list that the bootstrap node has not signed")
        try:
            members = MemberList.model_validate_json(statement.text)
        except ValidationError:
            raise ProtocolError("a member list that cannot be read") from None
        if members.serial <= self.members.serial:
            return False
        self.members, self.statement = members, statement
        self._list(
            tuple(device.card for device in members.devices if not device.revoked),
            tuple(device.card.peer for device in members.devices if device.revoked),
        )
        self.version += 1
        return True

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
