"""The requests of the agreement, as peers and bootstrap nodes send and answer them."""

from __future__ import annotations

import hashlib
import time
from collections.abc import Callable, Sequence

from peer.errors import ProtocolError, RefusedError
from peer.network.transport.transport import Transport
from peer.network.wire.coding import fitting
from peer.network.wire.fields import MAX_SHARED, Reason, Stage, Standing, Update
from peer.network.wire.messages import Meet, Met, Share

TRANSFER_TIMEOUT = 60.0
"""Seconds for the transfer of a summary or an encoding."""
FEW = 6
"""Peers that a follower is told of: enough to find the next leader."""
PRESENT_FOR = 10.0
"""Seconds after its last message for which a peer stays in a `Roster`."""


def introduction(request: Meet, standing: Standing, known: Sequence[Update]) -> Met:
    """Return the answer to a `Meet`. Only a peer that may lead needs all of the `known` peers."""
    leads = request.standing.stage is Stage.WAITING and not request.standing.leader
    return Met(
        standing=standing,
        updates=fitting(known if leads else known[:FEW]),
        present=len({update.record.index for update in known}),
    )


def digest_of(content: bytes) -> str:
    """Return the 32 hex digits that name a summary or an encoding."""
    return hashlib.sha256(content).hexdigest()[:32]


async def download(transport: Transport, address: str, digest: str) -> bytes:
    """Return the summary or encoding of a digest. Raises as `Transport.request`."""
    _, chunks = await transport.request(
        address, Share(digest=digest), timeout=TRANSFER_TIMEOUT, max_payload=MAX_SHARED
    )
    content = b"".join(chunks)
    if digest_of(content) != digest:
        raise ProtocolError("the content does not fit its digest")
    return content


async def encoding_at(transport: Transport, address: str, patience: float) -> tuple[Met, str]:
    """Return a node's answer to a `Meet` as tables read it, and any fixed encoding as JSON.

    Raises as `Transport.request`, or UnicodeError.
    """
    met, _ = await transport.request(address, Meet(), timeout=patience)
    met = met.model_copy(update={"standing": met.standing.for_tables()})
    if met.standing.stage is not Stage.FIXED:
        return met, ""
    return met, (await download(transport, address, met.standing.encoding)).decode()


class Roster:
    """The peers that a node has lately heard from itself, one per index below `n`."""

    def __init__(self, n: int, clock: Callable[[], float] = time.monotonic) -> None:
        self._n = n
        self._clock = clock
        self._heard: dict[int, tuple[Update, float]] = {}

    def note(self, update: Update) -> None:
        """Note that a peer is present. Raises RefusedError when its index is not free."""
        record, now = update.record, self._clock()
        if record.index >= self._n:
            raise RefusedError(Reason.INDEX_CLASH, f"the plan has {self._n} peers")
        holder, heard = self._heard.get(record.index, (update, now))
        if holder.record.peer != record.peer and now - heard < PRESENT_FOR:
            detail = f"index {record.index} is {holder.record.peer}'s"
            raise RefusedError(Reason.INDEX_CLASH, detail)
        self._heard[record.index] = update, now

    def present(self) -> list[Update]:
        """Return the present peers by index: a list that is cut short still names the leader."""
        oldest = self._clock() - PRESENT_FOR
        return [update for _, (update, heard) in sorted(self._heard.items()) if heard > oldest]
