"""The description of the federation's schema, which a bootstrap node shows to those it refuses."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import NamedTuple

from bootstrap.registry.peers import Peers
from peer.errors import ProtocolError, RefusedError, UnreachableError
from peer.joining.agreement.requests import digest_of
from peer.network.transport.transport import Transport
from peer.network.wire.coding import split
from peer.network.wire.fields import MAX_DESCRIPTION, Reason
from peer.network.wire.messages import Describe, Description, Response

DESCRIBE_TIMEOUT = 2.0
"""Seconds that a peer has to describe its schema."""


class _Description(NamedTuple):
    """The description of the schema of a digest, and the index of the peer that gave it."""

    schema: str
    giver: int
    content: bytes


class SchemaStore:
    """Gets the description from one of the `peers`, and answers `Describe` with it."""

    def __init__(self, peers: Peers, transport: Transport) -> None:
        self._peers, self._transport = peers, transport
        self._kept: _Description | None = None
        self._fetching = asyncio.Lock()
        transport.router.add(Describe, self._describe)

    async def refresh(self) -> None:
        """Fetch the description from a peer that has it, unless it is known."""
        async with self._fetching:
            await self._fetch()

    async def _fetch(self) -> None:
        schema = self._peers.registry.schema
        if not schema or (self._kept is not None and self._kept.schema == schema):
            return
        for entry in list(self._peers.registered.values()):
            record = entry.update.record
            if not entry.present or record.schema_digest != schema:
                continue
            with suppress(RefusedError, UnreachableError, ProtocolError):
                _, chunks = await self._transport.request(
                    record.control,
                    Describe(),
                    timeout=DESCRIBE_TIMEOUT,
                    max_payload=MAX_DESCRIPTION,
                    of=record.peer,
                )
                content = b"".join(chunks)
                # Its digest is all that this node needs to know of it; who reads it looks closer.
                if digest_of(content) == schema:
                    self._kept = _Description(schema, record.index, content)
                    return

    async def _describe(self, _: Describe) -> Response:
        await self.refresh()
        kept = self._kept
        if kept is None or kept.schema != self._peers.registry.schema:
            raise RefusedError(Reason.NOT_YET, "nobody has described it")
        return Description(index=kept.giver, size=len(kept.content)), split(kept.content)
