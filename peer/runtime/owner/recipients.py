"""The names by which the audit calls those that a peer sends to."""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.base.audit import UNKNOWN
from peer.joining.agreement.contacts import Contacts
from peer.network.swarm.swarm import Swarm
from peer.network.wire.address import dial_address, key_of, place
from peer.plan import Plan
from peer.settings import PeerSettings

if TYPE_CHECKING:
    from peer.network.security.membership_file import Credentials

NODE = "bootstrap node"


class Recipients:
    """Names a peer id or an address. A starting peer sets the attributes as it gets them."""

    def __init__(self, settings: PeerSettings) -> None:
        self.credentials: Credentials | None = None
        self.plan: Plan | None = None
        self.contacts: Contacts | None = None
        self.swarm: Swarm | None = None
        self._nodes = {place(dial_address(address)) for address in settings.bootstrap}
        if (ticket := settings.given_ticket()) is not None:
            self._nodes.add(ticket.node)

    def __call__(self, who: str) -> str:
        keys, is_address = self.credentials, "://" in who
        if who.startswith("broker "):
            return who
        if (place(who) if is_address else who) in self._nodes:
            return NODE
        if keys is not None:
            listed, curve = keys.federation, (is_address and key_of(who)) or b""
            if who == listed.bootstrap.peer or curve.hex() == listed.bootstrap.curve:
                return NODE
            cards = (card for card in listed.member if card.curve == curve.hex())
            if name := keys.name_of(who) or next((card.name for card in cards), ""):
                return "an observer with this device's key" if who == keys.key.peer else name
        if (index := self._index_of(who)) is not None and self.plan is not None:
            return self.plan.name_of(index) if self.plan.has_names else f"peer {index}"
        # Anybody can make up ids, and the audit must not grow by them.
        return place(who) if is_address else UNKNOWN

    def _index_of(self, who: str) -> int | None:
        if self.swarm is not None and (index := self.swarm.index_of(who)) is not None:
            return index
        contacts = () if self.contacts is None else self.contacts.all()
        records = (contact.record for contact in contacts if contact.record is not None)
        return next((own.index for own in records if who in (own.peer, own.control)), None)
