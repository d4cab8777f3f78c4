"""Follow the members of a federation over the network, found by a bootstrap node."""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from typing import TYPE_CHECKING

from peer.errors import ProtocolError, RefusedError, UnreachableError, UserError
from peer.network.address import dial_address, place
from peer.network.counters import Counters
from peer.network.messages import (
    Known,
    Members,
    Observe,
    Observed,
    PeerRecord,
    Reason,
    Reply,
    Request,
    ShownPlan,
    ShowPlan,
    State,
)
from peer.network.transport import Buffer, Transport
from peer.observing.federation_log import FederationLog, Presence
from peer.plan import Plan
from peer.storage.journal import PART, read_lines

if TYPE_CHECKING:
    from peer.network.reach.overlay import Overlay
    from peer.network.security.membership_file import Credentials

log = logging.getLogger(__name__)

INTERVAL = 1.0
"""Seconds between two looks at the membership, and at each peer's rows."""
TIMEOUT = 2.0
"""Seconds that an answer may take."""
PATIENCE = 30.0
"""Seconds in which the bootstrap node must have told the plan."""
AT_ONCE = 32
"""Peers asked at a time."""
_LOST = (State.DEAD, State.SUSPECT)


async def _answer_nobody(request: Request) -> tuple[Reply, Sequence[Buffer]]:
    raise RefusedError(Reason.BAD_REQUEST, f"an observer answers no {request.kind}")


class FederationObserver:
    """Asks bootstrap nodes and peers; an async context manager, which raises UserError when no
    bootstrap node tells the plan."""

    log: FederationLog

    def __init__(self, bootstrap: Sequence[str], *, credentials: Credentials | None = None) -> None:
        """`bootstrap`: addresses as people write them. `credentials`: those of a member."""
        if credentials is not None:
            bootstrap = [credentials.federation.at(address) for address in bootstrap]
        self._bootstrap = [dial_address(address) for address in bootstrap]
        self._sender = "" if credentials is None else credentials.key.peer
        self._transport = Transport(
            listen="127.0.0.1:0",
            handler=_answer_nobody,
            counters=Counters(),
            data=False,
            credentials=credentials,
        )
        self._overlay: Overlay | None = None
        self._records: dict[int, PeerRecord] = {}
        self._heard: dict[int, int] = {}
        self._silent: dict[int, int] = {}
        self._said: set[tuple[int, str]] = set()

    @classmethod
    def of_state(cls, state: Path) -> FederationObserver:
        """Return an observer that has the key in the directory of an invited device, or of a
        bootstrap node with tickets. Raises UserError or StateError."""
        from peer.storage.admission import Admission, key_in

        if (admission := Admission.of(state)) is None:
            raise UserError(
                f"the federation in {state} has not run yet", f"bootstrap --state {state}"
            )
        overlay = admission.overlay(
            key_in(state), None, handler=_answer_nobody, counters=Counters(), data=False
        )
        observer = cls([overlay.node_address], credentials=overlay.credentials)
        observer._overlay, observer._transport = overlay, overlay.transport
        return observer

    async def __aenter__(self) -> FederationObserver:
        self._entered = AsyncExitStack()
        await self._entered.enter_async_context(self._overlay or self._transport)
        try:
            plan = await self._find_plan()
            self.log = FederationLog(plan)
            self._transport.introduce(sender=self._sender, plan=plan.digest)
        except BaseException:
            await self._entered.aclose()
            raise
        return self

    async def __aexit__(self, *error: object) -> None:
        await self._entered.aclose()

    async def _find_plan(self) -> Plan:
        self._transport.introduce(sender=self._sender, plan="")
        loop = asyncio.get_running_loop()
        end, why = loop.time() + PATIENCE, ""
        while loop.time() < end:
            for address in self._bootstrap:
                try:
                    reply, _ = await self._transport.request(address, ShowPlan(), timeout=TIMEOUT)
                except RefusedError as refusal:
                    if refusal.reason == Reason.NOT_ADMITTED:
                        raise UserError(
                            f"the bootstrap node {place(address)} refuses: {refusal.detail}",
                            "start it and the peers with --observable, or use a federation file",
                        ) from None
                    why = str(refusal)
                except (UnreachableError, ProtocolError) as error:
                    why = str(error)
                else:
                    assert isinstance(reply, ShownPlan)
                    return Plan.from_toml(reply.toml, source="the bootstrap node's plan")
            await asyncio.sleep(INTERVAL)
        raise UserError(f"no bootstrap node tells its plan: {why}", "is it running, and there?")

    async def run(self) -> None:
        """Follow the federation until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            if self._overlay is not None:
                tasks.create_task(self._overlay.run(), name="overlay")
            while True:
                await self.look()
                await asyncio.sleep(INTERVAL)

    async def look(self) -> None:
        """Ask for the membership once, and every peer for its new rows."""
        await self._ask_for_members()
        asked = asyncio.Semaphore(AT_ONCE)

        async def ask(record: PeerRecord) -> None:
            async with asked:
                await self._ask_for_rows(record)

        async with asyncio.TaskGroup() as group:
            for index, record in self._records.items():
                group.create_task(ask(record), name=f"observe-{index}")

    async def _ask_for_members(self) -> None:
        """Ask a bootstrap node who is there, and a random peer whom it believes dead."""
        living = [record.control for index, record in self._records.items() if self._is_here(index)]
        heard = False
        for address in self._bootstrap:
            heard = await self._ask_about(address, rumours=False) or heard
        if living:
            heard = await self._ask_about(random.choice(living), rumours=True) or heard
        self.log.trouble = "" if heard else "neither bootstrap node nor peers answer"

    def _is_here(self, index: int) -> bool:
        return self.log.presence(index) in (Presence.ALIVE, Presence.FINISHED)

    async def _ask_about(self, address: str, *, rumours: bool) -> bool:
        """Take in whom a node knows; `rumours`: whom it believes dead, too. Return whether it
        answers."""
        try:
            reply, _ = await self._transport.request(address, Members(), timeout=TIMEOUT)
        except (UnreachableError, ProtocolError, RefusedError) as error:
            log.debug("%s: %s", address, error)
            return False
        assert isinstance(reply, Known)
        for update in reply.updates:
            record, index = update.record, update.record.index
            if index >= self.log.plan.n:
                continue
            known = self._records.get(index)
            if known is None or record.incarnation >= known.incarnation:
                self._records[index] = record
            if update.state is State.LEFT and not self._finished(index):
                self.log.see(index, Presence.LEFT)
            elif rumours and update.state in _LOST and self._silent.get(index, 0):
                # Two witnesses: a peer that is believed dead, and does not answer here either.
                self.log.see(index, Presence(update.state.value))
        return True

    def _finished(self, index: int) -> bool:
        row = self.log.last(index)
        return row is not None and row.t >= self.log.plan.rounds

    async def _ask_for_rows(self, record: PeerRecord) -> None:
        index = record.index
        try:
            reply, chunks = await self._transport.request(
                record.control,
                Observe(after=self._heard.get(index, 0)),
                timeout=TIMEOUT,
                max_payload=PART,
                of=record.peer,
            )
            assert isinstance(reply, Observed)
            rows = read_lines(b"".join(chunks))
        except RefusedError as refusal:
            self._note(index, str(refusal))
            self.log.see(index, Presence.ALIVE)
            return
        except UnreachableError:
            self._silent[index] = self._silent.get(index, 0) + 1
            if self._finished(index):
                self.log.see(index, Presence.FINISHED)
            elif self._silent[index] == 2 and self._is_here(index):
                self.log.see(index, Presence.SUSPECT)
            return
        except (ProtocolError, ValueError) as error:
            self._note(index, f"sends what is no row: {str(error).splitlines()[0]}")
            return
        self._silent[index] = 0
        if not self._finished(index):
            self.log.see(index, Presence.ALIVE)
        self.log.see_left_out(index, reply.left_out)
        for metric, topology in rows:
            if metric.index == topology.index == index:
                self.log.add(metric, topology)
                self._heard[index] = max(self._heard.get(index, 0), metric.t)

    def _note(self, index: int, why: str) -> None:
        """Log what is odd about a peer, once."""
        if (index, why) not in self._said:
            self._said.add((index, why))
            log.warning("peer %d: %s", index, why)
