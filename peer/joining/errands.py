"""What a peer asks of its bootstrap node beside membership: more rounds, the model to start from;
and what it reports there: its verdicts."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from peer.base.files.atomic import write_atomically
from peer.base.tasks import wait_and_clear
from peer.errors import ProtocolError, RefusedError, UnreachableError, UserError
from peer.joining.agreement.requests import TRANSFER_TIMEOUT
from peer.network.transport.transport import Transport
from peer.network.wire.address import dial_address
from peer.network.wire.fields import MAX_SHARED, Reason
from peer.network.wire.messages import Conclusion, Enrol, FetchStart
from peer.plan import Plan
from peer.storage.run_directory import MAX_START, START

if TYPE_CHECKING:
    from peer.storage.start import Start

log = logging.getLogger(__name__)

PATIENCE: Final = 1.5
"""Seconds for an answer that a peer can do without."""
RETRY: Final = 5.0
_FAILURES: Final = (UnreachableError, RefusedError, ProtocolError)


async def served_plan(
    transport: Transport, bootstrap: Sequence[str], index: int, patience: float = PATIENCE
) -> Plan | None:
    """Return the plan that a bootstrap node serves now; None if none answers in time."""
    for address in map(dial_address, bootstrap):
        with suppress(*_FAILURES):
            reply, _ = await transport.request(address, Enrol(index=index), timeout=patience)
            return Plan.from_toml(reply.toml, source="the bootstrap node's plan")
    return None


async def fetch_start(
    transport: Transport, bootstrap: Sequence[str], state: Path, digest: str
) -> Start:
    """Return the model of a digest that replaces w_0; it is fetched once. Raises UserError."""
    from peer.storage.start import stored_start

    start = await asyncio.to_thread(stored_start, state, digest)
    if start is None and bootstrap:
        log.info("fetching the model that the federation starts from")
        parts = await _download(transport, dial_address(bootstrap[0]))
        await asyncio.to_thread(write_atomically, state / START, parts)
        start = await asyncio.to_thread(stored_start, state, digest)
    if start is None:
        raise UserError(
            "the plan starts from a model that this peer does not have",
            f"copy the {START} that bootstrap init wrote into {state}",
        )
    return start


async def _download(transport: Transport, address: str) -> list[memoryview]:
    parts: list[memoryview] = []
    while (offset := sum(map(len, parts))) < MAX_START:
        try:
            _, chunks = await transport.request(
                address, FetchStart(offset=offset), timeout=TRANSFER_TIMEOUT, max_payload=MAX_SHARED
            )
        except RefusedError as refusal:
            if refusal.reason != Reason.BUSY:
                break
            await asyncio.sleep(0.5)
        except (UnreachableError, ProtocolError) as error:
            log.warning("%s; retrying", error)
            await asyncio.sleep(RETRY)
        else:
            if not chunks:
                break
            parts += chunks
            if offset:
                log.info("%d MB so far", sum(map(len, parts)) // 10**6)
    return parts


class Conclusions:
    """Brings a peer's newest verdict to its bootstrap nodes, while `run` runs."""

    def __init__(self, transport: Transport, bootstrap: Sequence[str]) -> None:
        self._transport, self._nodes = transport, [*map(dial_address, bootstrap)]
        self._untold: dict[str, Conclusion] = {}
        self._is_new = asyncio.Event()

    def add(self, conclusion: Conclusion) -> None:
        """Replace what is still to be told."""
        self._untold = dict.fromkeys(self._nodes, conclusion)
        self._is_new.set()

    async def run(self) -> None:
        """Never returns."""
        while True:
            await wait_and_clear(self._is_new, RETRY if self._untold else None)
            await self.tell()

    async def tell(self) -> None:
        """Try once to tell what is untold."""
        for address, conclusion in [*self._untold.items()]:
            with suppress(*_FAILURES):
                await self._transport.request(address, conclusion, timeout=PATIENCE)
                if self._untold.get(address) is conclusion:
                    del self._untold[address]
