"""Why a peer does not fit the federation: its plan, model, schema or index, in words for people."""

from __future__ import annotations

import asyncio
import logging
import time
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Protocol

from peer.errors import (
    BeganApart,
    ModelMismatchError,
    ProtocolError,
    RefusedError,
    SchemaMismatchError,
    UnreachableError,
    UserError,
)
from peer.network.swarm.view import View
from peer.network.transport.transport import RENDEZVOUS_TIMEOUT
from peer.network.wire.coding import split
from peer.network.wire.counters import Fault
from peer.network.wire.description import describe, open_description, parting
from peer.network.wire.fields import MAX_DESCRIPTION, Reason
from peer.network.wire.messages import Describe, Description, Response

if TYPE_CHECKING:
    from peer.data.dataset.schema import Schema

log = logging.getLogger(__name__)

SCHEMA_PATIENCE = 5.0
"""Seconds for which a peer waits for one with its schema, where all present ones have another."""
CLASH_PATIENCE = 30.0
"""Seconds for which another may hold a new peer's index: its old process, not yet declared dead."""

MISFITS = {
    Reason.PLAN_MISMATCH: "follows another plan",
    Reason.SCHEMA_MISMATCH: "means something else by inputs or classes",
    Reason.MODEL_MISMATCH: "has another model, with other layers or other initial weights",
    Reason.INDEX_CLASH: "knows another peer by this peer's index",
    Reason.DISPLACED: "knows another peer by this peer's index",
    Reason.INDEX_HELD: "has this peer's index itself",
}
MISFIT_HINT = "plan, model and index must fit those of the federation"
MODEL_HINT = (
    "this device's code may differ from the members': give it their module and classes, or their "
    "Flower app and run config"
)
_SCHEMA_HINT = (
    "column names, class names, image size and colour mode, vocabulary and scale must be the same "
    "at every peer"
)


class InitialSource(Protocol):
    """What can take the initial weights of others: see `peer.runtime.module.initial`."""

    async def take(self, address: str, *, is_node: bool) -> bool:
        """Raise InitialTaken, or tell whether a later call may do so."""
        ...


class Mismatches:
    """Decides whether a refusal ends this peer. `schema` is its own, None where that is unknown."""

    def __init__(self, view: View, schema: Schema | None) -> None:
        self._view, self._transport, self._schema = view, view.transport, schema
        self._description = None if schema is None else describe(schema)
        self.foreign: dict[str, str] = {}
        """The addresses of the peers at a broker that have another schema, by peer id."""
        self.other_models: set[str] = set()
        """The addresses of those with another model, which may differ only by rounding."""
        self.initial: InitialSource | None = None
        self._clash_since: float | None = None
        self._parted_since: float | None = None

    def describe(self, _: Describe) -> Response:
        """Show this peer's schema to one that it refuses. Raises RefusedError."""
        if self._description is None:
            raise RefusedError(Reason.GONE, "no schema to show")
        reply = Description(index=self._view.own.record.index, size=len(self._description))
        return reply, split(self._description)

    async def gives_way(self, refusal: RefusedError, address: str) -> bool:
        """Raise BeganApart if the bootstrap node at an address refuses this peer's encoding, and
        the peer may agree again, or InitialTaken if it refuses only the last digits of w_0. Return
        True if that cannot be told until a member is present."""
        if refusal.reason == Reason.MODEL_MISMATCH and self.initial is not None:
            return await self.initial.take(address, is_node=True)
        own = self._schema
        if not (self._view.may_agree_again and own and refusal.reason == Reason.SCHEMA_MISMATCH):
            return False
        try:
            _, chunks = await self._transport.request(
                address, Describe(), timeout=RENDEZVOUS_TIMEOUT, max_payload=MAX_DESCRIPTION
            )
            theirs = await asyncio.to_thread(open_description, chunks)
        except (UnreachableError, RefusedError):
            return own.encoding is not None
        except ProtocolError:
            return False
        has_other_encoding = own.encoding and theirs.encoding not in (None, own.encoding)
        with_own_classes = replace(theirs, classes=own.classes, class_names=own.class_names)
        # A peer that has met nobody has just tried to take these classes, and its module failed.
        has_met = self._view.has_joined or self._view.own.status.finished
        has_other_classes = theirs != own == with_own_classes and has_met
        if has_other_encoding or (has_other_classes and not (own.text or own.features)):
            raise BeganApart
        return False

    async def gives_way_to_peer(self, address: str) -> bool:
        """Do as `gives_way` does, where another peer refuses this one's model. A peer that has
        learned with others keeps their weights."""
        if self.initial is None or (self._view.has_joined and self._view.own.status.finished):
            return False
        return await self.initial.take(address, is_node=False)

    async def judge(
        self, refusal: RefusedError, who: str, address: str, *, fatal: bool = True
    ) -> None:
        """Judge a refusal to a peer that wants to join. Raises UserError when a person must act.

        It is `fatal` only from a node that a person named: others may be odd, or hostile.
        """
        if refusal.reason not in MISFITS:
            return
        complaint = f"{who} {MISFITS[Reason(refusal.reason)]} ({refusal.detail})"
        if self._view.has_joined or not fatal:
            level = self._transport.level_of(refusal.reason)
            self._transport.blame(Fault.CONTENT, ("misfit", who), complaint, level=level)
            return
        if refusal.reason == Reason.SCHEMA_MISMATCH:
            await self._part(address, SchemaMismatchError(complaint, _SCHEMA_HINT))
            return
        if refusal.reason == Reason.INDEX_CLASH:
            if self._clash_since is None:
                self._clash_since = time.monotonic()
                log.warning("%s; waiting to see whether it goes away", complaint)
            if time.monotonic() - self._clash_since < CLASH_PATIENCE:
                return
        if refusal.reason == Reason.MODEL_MISMATCH:
            raise ModelMismatchError(complaint, MODEL_HINT)
        raise UserError(complaint, MISFIT_HINT)

    async def check_foreign(self) -> None:
        """Raise a UserError where for some time a broker shows only peers with other schemas.

        [choice] A peer that has met one with its schema stays. Of two that differ, the first to
        look ends: a broker does not say which was there before.
        """
        for address in sorted(self.other_models):
            if not await self.gives_way_to_peer(address):
                self.other_models.discard(address)
        if self._view.has_joined or not self.foreign:
            return
        if self._parted_since is None:
            self._parted_since = time.monotonic()
        if time.monotonic() < self._parted_since + SCHEMA_PATIENCE:
            return
        peer, address = min(self.foreign.items())
        try:
            difference = await self._parting_at(address)
        except UnreachableError:
            del self.foreign[peer]  # gone
            self._parted_since = None
            return
        raise difference or UserError(f"{peer}, who is present, has another schema", _SCHEMA_HINT)

    async def _part(self, address: str, otherwise: UserError) -> None:
        """Raise a UserError: how this peer's schema differs from the one that an address describes.

        Without an answer for some time, raise `otherwise`.
        """
        if self._parted_since is None:
            self._parted_since = time.monotonic()
        with suppress(UnreachableError):
            if (parted := await self._parting_at(address)) is not None:
                raise SchemaMismatchError(parted.message, parted.hint)
        if time.monotonic() >= self._parted_since + SCHEMA_PATIENCE:
            raise otherwise

    async def _parting_at(self, address: str) -> UserError | None:
        """Return how this peer's schema differs from the one that an address describes, None
        without one. Raises UnreachableError."""
        try:
            reply, chunks = await self._transport.request(
                address, Describe(), timeout=RENDEZVOUS_TIMEOUT, max_payload=MAX_DESCRIPTION
            )
            if self._schema is not None:
                theirs = await asyncio.to_thread(open_description, chunks)
                return parting(theirs, self._schema, reply.index)
        except ProtocolError as error:
            self._transport.blame(Fault.CONTENT, address, f"{address}: {error}")
        except RefusedError as refusal:
            log.debug("%s describes nothing: %s", address, refusal)
        return None
