"""The bootstrap node: it enrols peers and keeps a list of live ones.

Peers among themselves need it only to meet: they go on without it, and find it again when it is
back. Of a central method it is the coordinator, too, and peers wait for it.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
import math
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, NamedTuple, Self

import zmq.asyncio

from bootstrap.registry.device_log import DeviceLog
from bootstrap.registry.encoding_store import EncodingStore
from bootstrap.registry.index_registry import FILE as REGISTRY
from bootstrap.registry.index_registry import Registry
from bootstrap.registry.reachability import Reachability
from bootstrap.registry.results import Results, plan_in
from peer.base.files.atomic import hold_directory
from peer.base.files.formats import STATE
from peer.errors import ProtocolError, RefusedError, UnreachableError, UserError, first_failure
from peer.joining.agreement.requests import Roster, introduction
from peer.metrics.formatting import round_of
from peer.metrics.headline import mean_reported
from peer.network.transport.router import refuse
from peer.network.transport.transport import Transport
from peer.network.wire.devices import REPORTS, DeviceReport
from peer.network.wire.messages import (
    CHUNK,
    GREETING,
    MAX_DESCRIPTION,
    Announce,
    Conclusion,
    Describe,
    Description,
    Done,
    Enrol,
    Enrolled,
    Fetch,
    FetchStart,
    Known,
    Leave,
    Meet,
    Members,
    Ping,
    PingRequest,
    Pong,
    Reason,
    Reply,
    Report,
    Response,
    Share,
    ShowDevices,
    ShownPlan,
    ShowPlan,
    Stage,
    State,
    Update,
    fitting,
    plan_text,
    shared,
)
from peer.plan import Plan
from peer.plan.history import former_digests
from peer.storage.originals import keep_original
from peer.storage.run_directory import HEALTH, write_json

if TYPE_CHECKING:
    from bootstrap.coordinator.service import Coordinator
    from bootstrap.tickets.admissions import Admissions
    from peer.network.security.membership_file import Credentials

log = logging.getLogger(__name__)

LOST_AFTER = 20.0
"""Seconds without an announcement after which a peer is no longer present. Peers announce every few
seconds; their own failure detection is faster."""
DESCRIBE_TIMEOUT = 2.0
"""Seconds that a peer has to describe its schema."""
SWEEP = 1.0
"""Seconds between two looks for the lost."""
RETURN = 60.0
"""Seconds after its start for which a restarted node waits for peers that had finished before."""
FAREWELL = 10.0
"""Seconds for which one that was turned away may come again, before a node ends."""
LAST_CALL = 60.0
"""Seconds after which a node ends, whoever is still there."""
PROGRESS = 10.0
"""Seconds between two lines about how far all are, at least."""
WAITING = 30.0
"""Seconds between two lines about how many are still waited for."""
HEALTH_INTERVAL = 2.0
"""Seconds between two health files."""
MAX_TOLD = 1000
"""Lines of the log about one peer: one that comes and goes without end must not fill the disk."""


@dataclass
class RegisteredPeer:
    """A peer as this node sees it: its last announcement, and when that came."""

    update: Update
    seen: float

    @property
    def present(self) -> bool:
        """Whether it is here: neither lost nor gone on purpose."""
        return self.update.state is State.ALIVE


class _Description(NamedTuple):
    """The description of the schema of a digest, and the index of the peer that gave it."""

    schema: str
    told_by: int
    content: bytes


class BootstrapNode:
    """Serves a plan; an async context manager.

        async with BootstrapNode(plan, listen="127.0.0.1:7700") as node:
            await node.serve()

    Args:
        plan: what the federation runs. With more rounds than the state's plan, it goes on.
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
        admissions: Admissions | None = None,
    ) -> None:
        self.plan = plan = plan_in(state, plan)
        self._admissions = admissions
        self._devices = DeviceLog(plan, state)
        self.registered: dict[int, RegisteredPeer] = {}
        self._toml = plan_text(plan)
        self._digest = plan.digest
        self._state = state
        self._exit_when_done = exit_when_done
        self._on_results = on_results
        self._clock = clock
        now = clock()
        self.results = Results(plan, patience=plan.network.linger, now=now)
        self._over_since: float | None = None
        self._concluded = False
        self._return_until = self._turned_away = -math.inf
        self._noted, self._noted_round = now, 0
        self._started = now
        self._registry = Registry(
            n=plan.places,
            plan=self._digest,
            model=plan.model_digest,
            reclaim_after=reclaim_after if admissions is None else math.inf,
        )
        if admissions is None:
            self._transport = Transport(
                listen=listen,
                context=context,
                data=plan.traits.is_central,
                credentials=credentials,
                insecure=insecure,
                observable=observable,
            )
        else:
            overlay = admissions.open(data=plan.traits.is_central)
            self._transport, credentials = overlay.transport, overlay.credentials
        self._reachability = Reachability(self._transport, clock)
        self._roster = Roster(plan.places, clock)
        self._encoding = EncodingStore(self._transport, state)
        self._credentials = credentials
        self._description: _Description | None = None
        self._describing = asyncio.Lock()
        self._coordinator: Coordinator | None = None
        self._turn = 0
        self._told: Counter[int] = Counter()
        self.counters, router = self._transport.counters, self._transport.router
        router.add(Enrol, self._enrol, any_plan=True)
        router.add(ShowPlan, lambda _: ShownPlan(toml=self._toml), any_plan=True)
        router.add(Announce, self._announce)
        router.add(Meet, self._meet)
        router.add(Members, self._members)
        router.add(Ping, lambda _: Pong(updates=()))
        router.add(PingRequest, _confirm_greeting)
        router.add(Leave, self._leave)
        router.add(Conclusion, self._take_conclusion)
        router.add(Describe, self._describe)
        router.add(Share, self._encoding.share)
        router.add(ShowDevices, lambda _: shared(REPORTS.dump_json(self.reports())))
        if admissions is not None:
            router.add(FetchStart, admissions.start)

    @property
    def address(self) -> str:
        """Where it listens, tcp://HOST:PORT, once entered."""
        if self._admissions is not None:
            return self._admissions.addresses.listening.url
        return self._transport.control

    def reports(self) -> list[DeviceReport]:
        """Return the state, last round and verdict of every device, by index."""
        if self._admissions is None:
            return self._devices.reports()
        return self._admissions.reports(self._devices)

    async def __aenter__(self) -> Self:
        async with AsyncExitStack() as entered:
            if self._state is not None:
                entered.enter_context(hold_directory(self._state))
                try:
                    self._registry.load(self._state, self._clock(), former_digests(self.plan))
                    keep_original(self._state / REGISTRY)
                    self._registry.save(self._state)
                    self.results.load(self._state)
                    self._devices.load()
                    entered.callback(self._keep_results, at_once=True)
                except OSError as error:
                    raise UserError(f"cannot write to {self._state}: {error.strerror}") from None
            if self.plan.traits.is_central:
                self._coordinator = self._coordinate()
                self._transport.router.add(Report, self._report)
                self._transport.router.add(Fetch, self._coordinator.fetch)
            if self.plan.traits.is_central or self._keeps_encoding:
                self._encoding.load()
            if self._admissions is None:
                await entered.enter_async_context(self._transport)
            else:
                await entered.enter_async_context(self._admissions.overlay)
                self._admissions.serve_plan(self._toml)
            self._entered = entered.pop_all()
        own = "" if self._credentials is None else self._credentials.key.peer
        self._transport.introduce(sender=own, plan=self._digest)
        log.info(
            "federation %s (%s, %s) meets at %s",
            self.plan.name,
            self.plan.method,
            f"{self.plan.n} peers" if self.plan.n else "open membership",
            self.address
            if self._admissions is None
            else " and ".join(map(str, self._admissions.addresses.advertised())),
        )
        if self.results.are_complete:
            self._return_until = self._clock() + RETURN
            log.info(
                "the federation %s has finished before; to begin anew, give every node another "
                "--state (containers: docker compose down --volumes); to go on, raise its rounds",
                self.plan.name,
            )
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
            present=self._present,
            lost=self._lose,
            state=self._state,
            clock=self._clock,
        )

    async def serve(self) -> None:
        """Serve, and coordinate, until cancelled, or until it is over if that was asked for."""
        try:
            async with asyncio.TaskGroup() as group:
                beside = []
                if self._state is not None:
                    health = self._report_health(self._state)
                    beside.append(group.create_task(health, name="health"))
                if self._coordinator is not None:
                    coordinating = self._coordinator.run()
                    beside.append(group.create_task(coordinating, name="coordinate"))
                if self._admissions is not None:
                    beside.append(group.create_task(self._admissions.run(), name="admissions"))
                trying = self._try_addresses()
                beside.append(group.create_task(trying, name="try-addresses"))
                while not (self._exit_when_done and self._concluded):
                    await asyncio.sleep(SWEEP)
                    self._sweep()
                for task in beside:
                    task.cancel()
        except BaseExceptionGroup as failures:
            raise first_failure(failures) from None

    @property
    def done(self) -> bool:
        """Whether all n peers have finished their last round, and a coordinator has summed up."""
        summed_up = self._coordinator is None or self._coordinator.summed_up
        return summed_up and self.results.are_complete

    @property
    def ending(self) -> bool:
        """Whether it is over, and nobody but those who have finished is waited for."""
        return self._over_since is not None

    def _here(self) -> list[int]:
        """Return the indices of those that are present."""
        return [index for index, entry in self.registered.items() if entry.present]

    def _sweep(self) -> None:
        """Do what is due every second, whatever was asked."""
        self._lose_the_silent()
        self._keep_results()
        self._note_progress()
        self._conclude()

    def _lose_the_silent(self) -> None:
        """Mark peers as absent that have not announced for long, or are no longer members."""
        oldest = self._clock() - LOST_AFTER
        for index, entry in self.registered.items():
            if entry.present and (entry.seen < oldest or self._forgery(entry.update)):
                self._lose(index)
        self._release_the_revoked()
        if oldest > self._started:  # those who were there before a restart have had their time
            waiting = [update.record.index for update in self._roster.present()]
            self._devices.lose_all_but({*self._here(), *waiting})

    def _release_the_revoked(self) -> None:
        if self._admissions is None:
            return
        for peer, index in self._registry.holders().items():
            if self._admissions.index_of(peer) is None:
                self._registry.release(peer)
                self.results.forget(index)
                self.registered.pop(index, None)

    def _keep_results(self, *, at_once: bool = False) -> None:
        self._devices.save(at_once=at_once)
        if self.results.changed and self._state is not None:
            try:
                self.results.save(self._state)
            except OSError as error:
                log.error("cannot write to %s: %s", self._state, error.strerror)

    def _note_progress(self) -> None:
        """Say now and then who is waited for, or how far those are who are present."""
        now, here = self._clock(), self._here()
        if self._concluded or self.results.are_complete:
            return
        waited = [i for i in here if not self.results.has_finished(i)]
        running = [self.registered[i].update.status for i in waited]
        reached = min((status.finished for status in running), default=0)
        begun = any(entry.update.status.reached for entry in self.registered.values())
        if not begun and len(here) < self.plan.quorum:
            here = list({*here, *(update.record.index for update in self._roster.present())})
            if now >= self._noted + WAITING:
                self._noted = now
                log.info("waiting for peers: %d of %d are here", len(here), self.plan.quorum)
        elif reached > self._noted_round and now >= self._noted + PROGRESS:
            self._noted, self._noted_round = now, reached
            scores = mean_reported(self.plan, running)
            log.info("round %s: %s, %s", round_of(self.plan, reached), self._presence(), scores)

    def _presence(self) -> str:
        return f"{len(self._here())} of {self.plan.n or len(self._registry.holders())} present"

    def _conclude(self) -> None:
        """Hand over the results once it is over, and those who have finished have left."""
        now, here = self._clock(), self._here()
        if self._coordinator is not None and not self._coordinator.summed_up:
            return
        if self._concluded or not self.results.over(here, now):
            self._over_since = None
            return
        if self._over_since is None:
            self._over_since = now
        if self._sought(here, now) and now < self._over_since + LAST_CALL:
            return
        self._concluded = True
        if missing := self.results.missing:
            log.warning(
                "%d of %d peers have not finished, and are gone: %s",
                len(missing),
                len(self.results.indices),
                ", ".join(map(str, missing)),
            )
        if self._on_results is not None:
            self._on_results(self.results)

    def _sought(self, here: Sequence[int], now: float) -> bool:
        """Return whether anybody is here, or may still come."""
        returning = now < self._return_until and len(self.registered) < len(self.results.indices)
        return bool(here) or returning or now < self._turned_away + FAREWELL

    async def _report_health(self, state: Path) -> None:
        """Keep a health file fresh, for `peer health`: its age tells whether this loop runs."""
        while True:
            here = self._here()
            reached = max((self.registered[i].update.status.finished for i in here), default=0)
            report = {"time": time.time(), "ready": bool(here), "status": {"finished": reached}}
            with suppress(OSError):  # a full disk is told of where a promise cannot be kept
                await asyncio.to_thread(write_json, state / HEALTH, STATE.fields | report)
            await asyncio.sleep(HEALTH_INTERVAL)

    async def _try_addresses(self) -> None:
        """Find out whether those who announce themselves answer where they say that they are."""
        while True:
            await asyncio.sleep(SWEEP)
            registered = list(self.registered.values())
            # Who has finished may leave at any moment, and was found before.
            await self._reachability.look(
                g.update.record for g in registered if g.present and not g.update.status.done
            )
            async with self._describing:
                await self._keep_description()
            for entry in registered if self._keeps_encoding else ():
                if entry.present and entry.update.status.finished:
                    await self._encoding.learn(entry.update.record)

    async def _keep_description(self) -> None:
        """Fetch the federation's schema from a peer that has it, to tell it to refused peers."""
        schema = self._registry.schema
        if not schema or (self._description is not None and self._description.schema == schema):
            return
        for entry in list(self.registered.values()):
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
                if hashlib.sha256(content).hexdigest()[:32] == schema:
                    self._description = _Description(schema, record.index, content)
                    return

    async def _describe(self, _: Describe) -> Response:
        async with self._describing:
            await self._keep_description()
        kept = self._description
        if kept is None or kept.schema != self._registry.schema:
            raise RefusedError(Reason.NOT_YET, "nobody has described it")
        content = kept.content
        chunks = [content[at : at + CHUNK] for at in range(0, len(content), CHUNK)]
        return Description(index=kept.told_by, size=len(content)), chunks

    def _forgery(self, update: Update) -> str:
        """Return why a record is not what a member says of itself; empty when it is."""
        return "" if self._credentials is None else self._credentials.objection(update.record)

    def _present(self, index: int) -> str | None:
        """Return the id of the peer that is present by an index, and can be asked for models."""
        entry = self.registered.get(index)
        if entry is None or not entry.present:
            return None
        record = entry.update.record
        return None if record.data in self._reachability.unanswered(record.peer) else record.peer

    def _lose(self, index: int) -> None:
        """Count a peer as present no more, until it announces itself again."""
        entry = self.registered[index]
        if entry.present:
            entry.update = entry.update.model_copy(update={"state": State.DEAD})
            if not self._forgery(entry.update):  # a revocation has its own line
                self._tell("lost", index)

    async def _report(self, request: Report) -> Response:
        assert self._coordinator is not None
        self._note(request.sender, request.update)
        if self._coordinator.finished:  # until then the peers may agree anew
            await self._encoding.learn(request.update.record)
        return await self._coordinator.report(request)

    def _save(self) -> None:
        """Put on the disk what was promised. Raises RefusedError BUSY where that fails for now."""
        if self._registry.changed and self._state is not None:
            try:
                self._registry.save(self._state)
            except OSError as error:
                log.error("cannot write to %s: %s", self._state, error.strerror)
                raise RefusedError(Reason.BUSY, "cannot save the registry") from None

    def _enrol(self, request: Enrol) -> Reply:
        if not request.sender:
            raise RefusedError(Reason.BAD_REQUEST, "a peer must say its id")
        try:
            self._refuse_the_late(request.sender)
            self._release_the_revoked()
            listed = self._admissions.index_of(request.sender) if self._admissions else None
            wanted = request.index if listed is None else listed
            index = self._registry.enrol(request.sender, wanted, self._clock())
        except RefusedError:
            self._turned_away = self._clock()
            raise
        self._save()
        return Enrolled(index=index, toml=self._toml)

    def _refuse_the_late(self, peer: str) -> None:
        """Raise RefusedError for a new peer when the run is over.

        Nobody is left to learn with, and its index would belong to a peer with a published result.
        A coordinator has a model for newcomers as long as it serves.
        """
        if self._registry.index_of(peer) is not None:
            return
        if self.ending and self._exit_when_done:
            raise RefusedError(Reason.GONE, "the federation has finished; this node ends")
        if self._coordinator is None and self.results.are_complete:
            raise RefusedError(
                Reason.GONE,
                "the federation has finished; raise its rounds to go on, or give every node "
                "another --state to begin anew",
            )

    def _announce(self, request: Announce) -> Reply:
        record = request.update.record
        before = self.registered.get(record.index)
        self._note(request.sender, request.update)
        elsewhere = None
        if before is not None and before.present and before.update.record.peer == record.peer:
            elsewhere = before.update if before.update.record.control != record.control else None
        return self._known(to=request.sender, first=elsewhere)

    def _note(self, sender: str, said: Update) -> None:
        """Take in what a peer says of itself. Raises RefusedError."""
        record = said.record
        self._check_own(sender, said)
        self._registry.announce(record, self._clock())
        update = said.model_copy(update={"state": State.ALIVE})
        before = self.registered.get(record.index)
        if before is not None and before.update.record.peer != record.peer:
            before = None
        self.registered[record.index] = RegisteredPeer(update, self._clock())
        if before is None or not before.present:
            self._tell("joined" if before is None else "returned", record.index)
        self._note_result(update)
        self._save()

    def _note_result(self, update: Update) -> None:
        """Take in how far a peer says it is, and say when it has finished."""
        index = update.record.index
        before = self.results.has_finished(index)
        self.results.note(index, update.record.peer, update.status)
        self._devices.note(update)
        if self.results.has_finished(index) and not before:
            self._tell("finished", index)

    def _meet(self, request: Meet) -> Reply:
        """Tell a peer that has no model yet where the others are."""
        members = [entry.update for entry in self.registered.values() if entry.present]
        others = [*self._roster.present(), *members]
        if request.update is not None:
            record = request.update.record
            self._check_own(request.sender, request.update)
            self._registry.hold(record, self._clock())
            self._roster.note(request.update)
            self._devices.note(request.update, is_joining=True)
            if request.standing.stage is Stage.WAITING:
                self._registry.withdraw(record.peer)
                if record.index in self.registered:
                    self._lose(record.index)
        self._save()
        return introduction(request, self._encoding.standing, others)

    def _take_conclusion(self, request: Conclusion) -> Reply:
        index = self._registry.index_of(request.sender)
        if index is None or request.round > self.plan.horizon:
            raise RefusedError(Reason.BAD_REQUEST, "no verdict of a peer's round")
        self._devices.conclude(index, request)
        return Done()

    def _members(self, request: Members) -> Reply:
        return self._known(to=request.sender)

    def _leave(self, request: Leave) -> Reply:
        self._check_own(request.sender, request.update)
        index = request.update.record.index
        # It may have joined an earlier life of this node.
        if self._registry.index_of(request.sender) == index:
            update = request.update.model_copy(update={"state": State.LEFT})
            self.registered[index] = RegisteredPeer(update, self._clock())
            self._note_result(update)
            if not update.status.done:
                self._tell("left", index)
        return Done()

    def _check_own(self, sender: str, update: Update) -> None:
        if update.record.peer != sender:
            raise RefusedError(Reason.BAD_REQUEST, "the update must be the sender's own")
        if forgery := self._forgery(update):
            raise RefusedError(Reason.BAD_REQUEST, forgery)
        if self._admissions and self._admissions.index_of(sender) != update.record.index:
            raise RefusedError(Reason.BAD_REQUEST, "the index must be that of the ticket")
        if update.status.reached > self.plan.horizon:
            raise RefusedError(Reason.BAD_REQUEST, f"the plan has {self.plan.rounds} rounds")

    def _known(self, *, to: str, first: Update | None = None) -> Known:
        """Return the present peers without the receiver; where they do not fit, the next few.

        `first` is the receiver's own update, when it was at another address a moment ago.
        """
        present = [
            entry.update
            for _, entry in sorted(self.registered.items())
            if entry.present and entry.update.record.peer != to
        ]
        start = self._turn % max(1, len(present))
        told = [] if first is None else [first]
        chosen = fitting([*told, *present[start:], *present[:start]])
        if len(chosen) < len(told) + len(present):
            self._turn += len(chosen) - len(told)
        return Known(updates=chosen, unanswered=self._reachability.unanswered(to))

    def _tell(self, what: str, index: int) -> None:
        self._told[index] += 1
        if self._told[index] > MAX_TOLD:
            return
        if self._told[index] == MAX_TOLD:
            what += " (the last line about it)"
        status = self.registered[index].update.status
        peer = self.registered[index].update.record.peer
        name = (self._credentials and self._credentials.name_of(peer)) or f"peer {index}"
        log.info("%s %s in round %d: %s", name, what, status.finished, self._presence())


def _confirm_greeting(request: PingRequest) -> Reply:
    return Pong(updates=()) if request.target == GREETING.target else refuse(request)
