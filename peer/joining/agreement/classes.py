"""How peers with arrays, images or Datasets get one list of classes.

The first peers merge their classes by the agreement that tables use. A peer that finds a federation
under way takes the classes of its schema. So do all, if one that is present takes no part: that one
could not follow a merge.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from peer.data.dataset.schema import Schema
from peer.data.encoding.summary import Summary
from peer.errors import ProtocolError, RefusedError, UnreachableError
from peer.joining.agreement.contacts import POLL, Contact, Contacts
from peer.joining.agreement.protocol import PATIENCE, Agreement, Check
from peer.network.transport.transport import RENDEZVOUS_TIMEOUT
from peer.network.wire.description import open_description
from peer.network.wire.fields import MAX_DESCRIPTION, Reason, Stage
from peer.network.wire.messages import Describe
from peer.plan.tables.data import Encoding

log = logging.getLogger(__name__)

OUT_OF_REACH: Final = 20.0
"""Seconds for which a peer tries to reach a quorum that its bootstrap node sees. Under a
coordinator, peers need not be able to reach each other."""


class ClassAgreement(Agreement):
    """An agreement on classes alone, which `merge` makes of the summaries.

    If `reach` returns None, `schema` is that of the federation, or None if nobody has shown it.
    """

    subject = outcome = "classes"

    def __init__(
        self, contacts: Contacts, merge: Callable[[Sequence[Summary]], tuple[str, ...]]
    ) -> None:
        super().__init__(contacts)
        contacts.publish(is_about_classes=True)
        self.schema: Schema | None = None
        self._merge_classes = merge
        self._asked_at: dict[str, float] = {}
        self._unhindered_at = time.monotonic()

    async def _step(self, check: Check) -> None:
        contacts = self.contacts
        present = [contact for contact in contacts.all() if contact.standing]
        nodes = [contact for contact in present if contact.is_bootstrap]
        outsiders = [contact for contact in present if _takes_no_part(contact)]
        # The node comes first, because its schema is the one that admits a peer.
        for contact in (*nodes, *outsiders):
            if contacts.is_about_classes:
                await self._ask_for_schema(contact)
        if not contacts.is_about_classes:
            return
        seen_by_node = max((node.present for node in nodes), default=0)
        is_cut_off = contacts.present() < self._plan.quorum <= seen_by_node
        patience = PATIENCE if outsiders else OUT_OF_REACH
        if not (outsiders or is_cut_off):
            self._unhindered_at = time.monotonic()
        if time.monotonic() > self._unhindered_at + patience:
            log.warning("could not agree on the classes with the others; this peer keeps its own")
            contacts.leave_classes()
        elif not any(map(_takes_no_part, contacts.all())):
            await super()._step(check)

    async def reach(self, check: Check) -> Encoding | None:
        """See `Agreement.reach`."""
        self._unhindered_at = time.monotonic()
        encoding = await super().reach(check)
        if self.contacts.is_about_classes:
            return encoding
        self.contacts.leave_classes()  # a step that was under way may have published more
        return None

    async def _ask_for_schema(self, contact: Contact) -> None:
        """Leave the agreement if a contact shows its schema, or is a member without any."""
        if time.monotonic() < self._asked_at.get(contact.address, -math.inf) + POLL:
            return
        try:
            _, chunks = await self.contacts.transport.request(
                contact.address, Describe(), timeout=RENDEZVOUS_TIMEOUT, max_payload=MAX_DESCRIPTION
            )
            self.schema = await asyncio.to_thread(open_description, chunks)
            is_over = True
        except RefusedError as refusal:
            is_over = refusal.reason in (Reason.GONE, Reason.BAD_REQUEST)
        except (UnreachableError, ProtocolError):
            is_over = False
        self._asked_at[contact.address] = time.monotonic()
        if is_over:
            self.contacts.leave_classes()

    async def _merge(self, summaries: Mapping[int, Summary], peers: dict[int, Contact]) -> Encoding:  # noqa: ARG002
        return Encoding(classes=await asyncio.to_thread(self._merge_classes, [*summaries.values()]))


def _takes_no_part(contact: Contact) -> bool:
    is_peer_without = contact.stage is Stage.NO_TABLE and not contact.is_bootstrap
    return is_peer_without or contact.stage is Stage.NO_ENCODING
