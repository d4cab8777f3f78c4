"""The bootstrap node: it enrols peers and keeps a list of live ones.

Peers among themselves need it only to meet: they go on without it, and find it again when it is
back. Of a central method it is the coordinator, too, and peers wait for it.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Self

import zmq.asyncio

from bootstrap.registry.conditions import Conditions
from bootstrap.registry.entrance import Entrance
from bootstrap.registry.last_start import LastStart, check_continues
from bootstrap.registry.peers import Peers
from bootstrap.registry.progress import Progress
from bootstrap.registry.results import Results, plan_in
from bootstrap.registry.schema_store import SchemaStore
from bootstrap.registry.upgrade import upgrade_run
from peer.base.files.atomic import hold_directory
from peer.base.files.formats import STATE
from peer.base.tasks import background
from peer.errors import RefusedError
from peer.joining.preview import Preview, ask_around
from peer.network.wire.coding import plan_text, shared
from peer.network.wire.devices import REPORTS, DeviceReport
from peer.network.wire.fields import Reason
from peer.network.wire.messages import (
    Enrol,
    Enrolled,
    Fetch,
    Ping,
    Pong,
    Report,
    Response,
    ShowDevices,
    ShownPlan,
    ShowPlan,
)
from peer.plan import Plan
from peer.plan.history import adjusted
from peer.storage.health_file import HealthSchedule
from peer.storage.run_directory import HEALTH, write_json

if TYPE_CHECKING:
    from bootstrap.coordinator.service import Coordinator
    from peer.network.security.membership_file import Credentials

log = logging.getLogger(__name__)

SWEEP = 1.0
"""Seconds between two looks for the lost."""
OVERSLEPT = 2.0
"""Seconds by which a look must be late for the node to conclude that it was suspended."""
HEALTH_INTERVAL = 2.0
"""Seconds between two looks for news that belong into the health file."""
PREVIEW_PATIENCE = 4.0
"""Seconds for which members are asked on behalf of a doctor, whose call waits for six."""


class BootstrapNode:
    """Serves a plan; an async context manager.

        async with BootstrapNode(plan, listen="127.0.0.1:7700") as node:
            await node.serve()

    Args:
        plan: what the federation runs. With more rounds than the state's plan, or other values of
            training or of waiting, it goes on.
        listen: HOST:PORT; port 0 takes any free one. A coordinator takes the next port, too.
        state: directory that keeps the registry and the coordinator's state across restarts; None
            keeps nothing.
        reclaim_after: seconds after which an absent peer's index may go to another, if none is
            free.
        exit_when_done: whether `serve` returns at the end: all n peers have finished and left, or
            one has and the others were not seen for `network.linger`.
        on_results: called once, when it is over.
        context: a ZeroMQ context to share.
        credentials: in a federation with keys, the bootstrap node's.
        insecure: whether it may listen beyond loopback without credentials.
        observable: whether it answers observers on other machines without credentials.
        clock: returns monotonic seconds.
        admissions: of a federation with tickets. They replace `listen` and `credentials`, and no
            index is ever reclaimed.

    Entering raises UserError when the address cannot be bound or the state directory cannot be
    written, StateError when the directory is another process's or its content is damaged.
    """

    def __init__(
        self,
        plan: Plan,
        *,
        listen: str,
        state: Path | None = None,
        reclaim_after: float = 60.0,
        exit_when_done: bool = False,
        on_results: Callable[[Results], None] | None = None,
        context: zmq.asyncio.Context | None = None,
        credentials: Credentials | None = None,
        insecure: bool = False,
        observable: bool = False,
        clock: Callable[[], float] = time.monotonic,
        admissions: Entrance | None = None,
    ) -> None:
        # With tickets, the federation's directory keeps the plan that was served.
        self._keeps_plan_in = state if admissions is None else None
        if self._keeps_plan_in and (last := LastStart.of(self._keeps_plan_in)):
            plan = adjusted(plan, last.plan)
        self.plan = plan = plan_in(state, plan)
        self._toml = plan_text(plan)
        self._state, self._exit_when_done, self._clock = state, exit_when_done, clock
        self._entrance = admissions or Entrance()
        self._transport = transport = self._entrance.open(
            listen=listen,
            data=plan.traits.is_central,
            context=context,
            credentials=credentials,
            insecure=insecure,
            observable=observable,
        )
        self._peers = peers = Peers(
            plan, self._entrance, transport, state, reclaim_after=reclaim_after, clock=clock
        )
        self.registered, self.results = peers.registered, peers.results
        self.counters = transport.counters
        self._schema = SchemaStore(peers, transport)
        self._entrance.preview = self._preview
        self._progress = Progress(peers, exit_when_done, on_results, clock)
        self._coordinator: Coordinator | None = None
        transport.introduce(sender=transport.sender, plan=plan.digest)
        transport.router.add(Enrol, self._enrol, any_plan=True)
        transport.router.add(ShowPlan, lambda _: ShownPlan(toml=self._toml), any_plan=True)
        transport.router.add(ShowDevices, lambda _: shared(REPORTS.dump_json(self.reports())))
        transport.router.add(Ping, lambda _: Pong(updates=()))
        Conditions(peers.devices, self._index_of).serve(transport.router)
        transport.versions.index_of = self._index_of
        transport.versions.on_member = peers.devices.note_protocol

    @property
    def address(self) -> str:
        """Where it listens, tcp://HOST:PORT, once entered."""
        return self._entrance.address

    def reports(self) -> list[DeviceReport]:
        """Return the state, last round and verdict of every device, by index."""
        return self._entrance.reports(self._peers.devices)

    async def __aenter__(self) -> Self:
        async with AsyncExitStack() as entered:
            if self._state is not None:
                entered.enter_context(hold_directory(self._state))
                if self._keeps_plan_in:
                    check_continues(self._keeps_plan_in, self.plan)
                upgrade_run(self._state, self.plan)
                self._peers.load(self._state)
                entered.callback(self._peers.keep_results, at_once=True)
            if self.plan.traits.is_central:
                self._coordinator = self._coordinate()
                self._transport.router.add(Report, self._report)
                self._transport.router.add(Fetch, self._coordinator.fetch)
            if self.plan.traits.is_central or self._keeps_encoding:
                self._peers.encoding.load()
            await entered.enter_async_context(self._entrance.connected(self._toml))
            if self._keeps_plan_in:
                has_keys = self._transport.credentials is not None
                started = LastStart(toml=self._toml, address=self.address, has_keys=has_keys)
                started.keep(self._keeps_plan_in)
            self._entered = entered.pop_all()
        log.info(
            "federation %s (%s, %s) meets at %s",
            self.plan.name,
            self.plan.method,
            f"{self.plan.n} peers" if self.plan.n else "any number of peers",
            self._entrance.advertised,
        )
        self._progress.begin()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self._entered.__aexit__(kind, error, traceback)

    @property
    def _keeps_encoding(self) -> bool:
        """Whether newcomers may find no member present, and must not agree on another encoding."""
        return not self.plan.n or self.plan.until is not None

    def _coordinate(self) -> Coordinator:
        # Not otherwise: a node that is only met at needs neither numpy nor scipy.
        from bootstrap.coordinator.service import Coordinator

        if self._state is None:
            log.warning("without --state, all that is learned is lost when this node ends")
        return Coordinator(
            self.plan,
            transport=self._transport,
            present=self._peers.id_if_present,
            lost=self._peers.lose,
            hangs=self._peers.devices.hangs,
            state=self._state,
            clock=self._clock,
        )

    async def serve(self) -> None:
        """Serve, and coordinate, until cancelled, or until it is over if that was asked for."""
        async with background() as start:
            if self._state is not None:
                start(self._report_health(self._state), "health")
            if self._coordinator is not None:
                start(self._coordinator.run(), "coordinate")
            start(self._entrance.run(), "entrance")
            start(self._try_addresses(), "try-addresses")
            while not (self._exit_when_done and self._progress.is_concluded):
                before = time.monotonic()
                await self._transport.activity.sleep(SWEEP)
                if time.monotonic() > before + SWEEP + OVERSLEPT:
                    self._peers.excuse_silence()
                self._sweep()

    def _sweep(self) -> None:
        """Do what is due every second, whatever was asked."""
        self._peers.lose_the_silent()
        self._peers.keep_results()
        self._progress.log_progress()
        if self._coordinator is None or self._coordinator.summed_up:
            self._progress.conclude()

    async def _report_health(self, state: Path) -> None:
        """Keep a health file fresh, for `peer health`: its age tells whether this loop runs."""
        schedule = HealthSchedule()
        while True:
            here = self._peers.here()
            reached = max((self.registered[i].update.status.finished for i in here), default=0)
            facts = {"ready": bool(here), "status": {"finished": reached}}
            if schedule.take_turn(facts, time.monotonic()):
                report = {**STATE.fields, "time": time.time(), "pause": schedule.pause, **facts}
                with suppress(OSError):  # a full disk is told of where a promise cannot be kept
                    await asyncio.to_thread(write_json, state / HEALTH, report)
            await asyncio.sleep(HEALTH_INTERVAL)

    async def _try_addresses(self) -> None:
        """Find out whether those who announce themselves answer where they say that they are."""
        while True:
            await asyncio.sleep(SWEEP)
            registered = list(self.registered.values())
            # Who has finished may leave at any moment, and was found before.
            await self._peers.reachability.look(
                g.update.record for g in registered if g.present and not g.update.status.done
            )
            await self._schema.refresh()
            for entry in registered if self._keeps_encoding else ():
                if entry.present and entry.update.status.finished:
                    await self._peers.encoding.learn(entry.update.record)

    async def _preview(self) -> Preview:
        """Return the plan, and the encoding and schema that this node keeps or members show."""
        kept = self._peers.encoding
        preview = Preview(plan=self._toml, stage=kept.standing.stage, encoding=kept.text)
        members = [self.registered[index].update.record.control for index in self._peers.here()]
        await ask_around(preview, self._transport, members, PREVIEW_PATIENCE)
        return preview

    async def _report(self, request: Report) -> Response:
        assert self._coordinator is not None
        self._peers.note(request.sender, request.update)
        if self._coordinator.finished:  # until then the peers may agree anew
            await self._peers.encoding.learn(request.update.record)
        return await self._coordinator.report(request)

    def _index_of(self, peer: str) -> int | None:
        """Return a member's index. After a change, only its ticket has that at first."""
        index = self._entrance.index_of(peer)
        return self._peers.registry.index_of(peer) if index is None else index

    def _enrol(self, request: Enrol) -> Enrolled:
        if not request.sender:
            raise RefusedError(Reason.BAD_REQUEST, "a peer must say its id")
        try:
            if (request.index or 0) < self.plan.places:  # else no number of rounds would admit it
                self._progress.refuse_the_late(request.sender)
            index = self._peers.enrol(request.sender, request.index)
        except RefusedError:
            self._progress.note_refusal()
            raise
        return Enrolled(index=index, toml=self._toml)
