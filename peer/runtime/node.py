"""The life of one peer: the only place where learning, matching, aggregation and network meet.

A peer opens its sockets, gets a plan and an index, agrees with the others on the encoding of
their tables, builds its learner, joins the swarm, and runs the rounds of the plan.
After every round its model is on disk. When its plan gets another end or pace, it starts again
from there, as after a restart. When the plan gets a later generation, it learns a new model.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from typing import Any, TypeVar

import zmq.asyncio

from peer.base.audit import Audit
from peer.base.condition import Cause, Ending
from peer.base.home import Home
from peer.base.rng import Purpose, generator
from peer.base.tasks import Start, background, errors_beside, in_own_task
from peer.errors import (
    BeganApart,
    InitialTaken,
    MetricError,
    ModelMismatchError,
    PanmeshError,
    PlanChanged,
    UserError,
)
from peer.joining.agreement.contacts import Contacts
from peer.joining.joining import Joining
from peer.joining.ways import joining_for
from peer.learning.learner import Learner, local_state, restore
from peer.learning.training.budget import spent_by
from peer.metrics.headline import headline_of
from peer.metrics.rows import MetricRow
from peer.network.swarm.rings import FEW
from peer.network.swarm.swarm import Swarm
from peer.network.transport.router import refuse, refuse_for_now
from peer.network.transport.versions import VersionWatch
from peer.network.wire.contents import contents_of
from peer.network.wire.counters import Counters
from peer.network.wire.fields import PeerRecord, Status
from peer.network.wire.messages import Observe
from peer.plan import Plan
from peer.rounds.hooks import Hooks
from peer.rounds.live.context import PeerContext
from peer.rounds.result import Result
from peer.runtime.data.changes import (
    ModelRetired,
    Refusals,
    begin_generation,
    begin_with_the_others,
    tell_of_columns,
)
from peer.runtime.data.data_source import prior_of
from peer.runtime.health.allocator import reuse_memory
from peer.runtime.health.reporting import Reporter
from peer.runtime.health.slow_start import (
    LAST_STEP,
    InWorker,
    LastStepEnded,
    await_last_step,
    watching_start,
)
from peer.runtime.health.telling import LAST_WORD, Teller, ending_by, tell_of_copy, tell_of_error
from peer.runtime.health.vitals import Health, HealthFile, stored_fit, stored_status
from peer.runtime.module.initial import InitialWeights
from peer.runtime.owner.daily_bytes import BytesSpent, DailyBytes
from peer.runtime.owner.last_data import remember_data
from peer.runtime.owner.limits import keep_limits
from peer.runtime.owner.recipients import Recipients
from peer.runtime.start.drivers import Rounds, rounds_for
from peer.runtime.start.offline import keep_a_model
from peer.runtime.start.own_measure import word_for_device
from peer.runtime.start.preparation import LearnerFactory as LearnerFactory  # noqa: PLC0414
from peer.runtime.start.preparation import Preparation, SpentMore
from peer.runtime.start.start_checks import check_start, in_common, keep_floors
from peer.settings import PeerSettings
from peer.storage.checkpoint import Checkpoint, completed
from peer.storage.generations import earlier_models, finish_retiring, is_behind
from peer.storage.recorder import Recorder
from peer.storage.run_directory import LEFT
from peer.storage.sent import Descriptions
from peer.storage.state import StateDirectory
from peer.storage.upgrade import upgrade_state

log = logging.getLogger(__name__)

NEW_BEGINNINGS = 5
"""Times that a peer gives up an encoding that its bootstrap node refuses, before it exits."""
REMEMBER_INTERVAL = 0.5
"""Seconds between two looks for new peers to remember, at least."""

Item = TypeVar("Item")


class Peer:
    """One peer of a federation, from its first message to its last round.

    `await run()` returns the `Result`. Cancelling it ends the peer cleanly: the others are told,
    and the state directory holds the last finished round. `plan` replaces the settings' plan file,
    `make_learner` the learner of plan and settings (for data or models in memory). `on_listening`
    is called with the peer's address, `on_round` with the plan and the metrics of every finished
    round, once its checkpoint is written. `hooks` are an experiment's.

    Examples:
        >>> import asyncio
        >>> from panmesh import Peer, PeerSettings, Plan
        >>> async def two_peers(plan):
        ...     at = asyncio.Future()  # the address of the first
        ...     one = Peer(PeerSettings(index=0, state="p0"), plan=plan, on_listening=at.set_result)
        ...     running = asyncio.create_task(one.run())
        ...     two = Peer(PeerSettings(index=1, state="p1", peer=[await at]), plan=plan)
        ...     return await asyncio.gather(running, two.run())
        >>> results = asyncio.run(two_peers(Plan(n=2, rounds=1)))
    """

    def __init__(
        self,
        settings: PeerSettings,
        *,
        plan: Plan | None = None,
        make_learner: LearnerFactory | None = None,
        on_listening: Callable[[str], None] | None = None,
        on_round: Callable[[Plan, MetricRow], None] | None = None,
        worker: ThreadPoolExecutor | None = None,
        context: zmq.asyncio.Context | None = None,
        hooks: Hooks | None = None,
    ) -> None:
        self._settings = settings
        self._plan = plan
        self._on_listening = on_listening
        self._make_learner = make_learner
        self._on_round = on_round
        self._worker = worker or ThreadPoolExecutor(1, thread_name_prefix="train")
        self._context = context
        self._hooks = hooks
        self._new_beginnings = 0
        self._is_held_up = False  # whether the worker is still busy with the start before
        self._shaper = None if hooks is None else hooks.shaper
        self._accepted_plan: Plan | None = None  # the state holds none until the model is made
        self._forget()

    def _forget(self) -> None:
        """Drop all that belongs to one start."""
        self._counters = Counters()
        self._home = Home()
        self._preparation: Preparation | None = None
        self._rounds: Rounds | None = None
        self._row: MetricRow | None = None
        self._swarm: Swarm | None = None

    async def run(self) -> Result:
        """Join, learn to the last round, serve until the others have finished, and leave.

        Raises UserError or StateError when a person must act: an address that cannot be bound, a
        plan or model that does not fit, a state directory that cannot be trusted.
        """
        self._settings.check_addresses()
        with StateDirectory(self._settings.state) as state, Audit(state.path) as self._audit:
            upgrade_state(state)
            self._settings = keep_limits(self._settings)
            self._descriptions = Descriptions(state.path)
            self._audit.describe = self._descriptions.note
            finish_retiring(state)
            self._refusals = Refusals(state, self._settings)
            task = asyncio.current_task()
            assert task is not None
            earlier_stops = task.cancelling()
            self._is_stopping: Callable[[], bool] = lambda: task.cancelling() > earlier_stops
            start = partial(self._run, state)
            if self._settings.daily_bytes is not None:
                offline = partial(self._work_offline, state)
                start = partial(DailyBytes(state, self._settings.daily_bytes, offline).run, start)
            while True:
                try:
                    return await in_own_task(start, "start")
                except BeganApart:
                    self._new_beginnings += 1
                    await self._in_worker(begin_with_the_others, state)
                    await asyncio.sleep(2.0**self._new_beginnings)  # while its partners give way
                except (BytesSpent, ModelRetired, InitialTaken, LastStepEnded, SpentMore):
                    pass
                except PlanChanged:
                    log.info("the federation's plan has changed; going on by the new one")
                except UserError as error:
                    if isinstance(error, MetricError):
                        word_for_device(error, self._settings)
                    if not self._refusals.outlives(error):
                        raise
                self._is_held_up = True  # a step of the old plan may still write
                with suppress(TimeoutError):
                    async with asyncio.timeout(None if self._is_stopping() else LAST_STEP):
                        await self._in_worker(lambda: None)
                    self._is_held_up = False
                if self._is_stopping():
                    # A task group that ends with an error swallows a cancellation.
                    raise asyncio.CancelledError
                self._on_listening = None
                self._forget()

    async def _work_offline(self, state: StateDirectory) -> None:
        if self._make_learner is None:
            await keep_a_model(self._settings, state, self._accepted_plan, self._in_worker)

    async def _run(self, state: StateDirectory) -> Result:
        """Listen, get the plan and an index, and take part."""
        self._home = Home(state.shelf)
        self._descriptions.begin()
        state.condition.clear(*Cause)
        state.condition.has_begun = False
        state.condition.apart = state.condition.differ = state.condition.training = None
        self._audit.name_of = names = Recipients(self._settings)
        joining = await joining_for(self._settings, state, self._context, self._shaper)
        if not self._is_held_up:  # such a start ends in `await_last_step`, before it needs floors
            check_floors = await self._in_worker(keep_floors, self._settings, state)
        names.credentials, self._recipients = joining.transport.credentials, names
        transport, checkpoint = joining.transport, state.newest()
        before_start = stored_status(state, checkpoint)
        state.condition.fit = None if checkpoint is None else stored_fit(state)
        health = HealthFile(state, partial(self._health_so_far, before_start))
        self._counters, transport.router.otherwise = transport.counters, refuse_for_now
        # Whoever asks before there is a plan must know who refuses.
        transport.introduce(sender=joining.identity.peer, plan="")
        async with (
            self._recording_the_end(health),
            joining.connected() as start,
            self._owning_up_to_copy(joining),
            AsyncExitStack() as entered,
        ):
            start(self._watch_versions(transport.versions, state), "versions")
            # From the start: probes must not kill a peer that waits for a node, or reads data.
            start(health.run(transport.activity), "health")
            if self._on_listening is not None:
                self._on_listening(transport.control)
            plan, index = await self._place(joining, state, checkpoint)
            joining.settings = joining.settings.for_index(index)
            health.plan = plan
            health.index = index
            transport.plan = plan.digest  # for its own requests; others are told to come again
            teller = Teller(transport, joining.settings.bootstrap, plan, state.condition)
            start_inside = await entered.enter_async_context(self._telling(joining, teller, health))
            start_inside(self._follow_plan(joining, plan, index, teller), "follow-plan")
            if self._is_held_up:
                await await_last_step(self._in_worker, state.condition, transport.router)
            if self._make_learner is None:
                joining.settings = await self._in_worker(remember_data, joining.settings, plan)
            await self._refusals.wait_for_remedy(plan, joining.settings.data, transport.router)
            await self._in_worker(check_floors, plan, joining.settings)
            if self._settings.is_invited and is_behind(state.path, plan):
                begin_generation(state, plan)
                raise ModelRetired
            check_start(plan, index, joining.settings, checkpoint)
            self._accept(plan, joining.settings)
            transport.versions.plan = plan.digest
            context = await self._prepare(
                joining, state, plan, index, checkpoint=checkpoint, start=start_inside
            )
            rounds = await self._in_worker(rounds_for, context, joining.settings, self._hooks)
            if checkpoint is not None:
                assert self._preparation is not None
                checkpoint = await self._in_worker(self._preparation.module.resumed, checkpoint)
                self._home.run(_resume, rounds, checkpoint)
            del checkpoint  # its model is large, and will soon be an old one
            return await self._take_part(joining, context, rounds, teller)

    def _accept(self, plan: Plan, settings: PeerSettings) -> None:
        """Let messages leave by a plan that has passed all checks."""
        self._accepted_plan = plan
        self._descriptions.follow(plan, is_opaque=settings.sources.is_opaque)
        self._audit.allowed = frozenset(contents_of(plan)) if plan.by_sums else None

    async def _watch_versions(self, versions: VersionWatch, state: StateDirectory) -> None:
        """Name the members of another protocol, by this start's swarm or by that of the last."""
        remembered = {record.peer: record.index for record in state.remembered()}

        def index_of(peer: str) -> int | None:
            index = None if self._swarm is None else self._swarm.index_of(peer)
            return remembered.get(peer) if index is None else index

        versions.index_of = index_of
        await versions.run(state.condition)

    async def _follow_plan(self, joining: Joining, plan: Plan, index: int, teller: Teller) -> None:
        """Raise PlanChanged once a restarted node serves other values of the plan."""
        if (newer := await joining.adjusted_plan(plan, index, teller.node_is_new)) is not None:
            self._plan = newer
            raise PlanChanged

    async def _place(
        self, joining: Joining, state: StateDirectory, checkpoint: Checkpoint | None
    ) -> tuple[Plan, int]:
        """Return the plan and an index. A device that has redeemed its ticket, and is refused or
        stopped meanwhile, still tries to say so, or the node would show it as dead."""
        try:
            return await joining.place(self._plan, checkpoint)
        except PlanChanged:
            raise
        except Exception as error:
            if self._settings.is_invited and not self._is_copy(joining):
                await tell_of_error(joining.transport, joining.settings.bootstrap, error)
            raise
        except asyncio.CancelledError:
            if self._settings.is_invited and self._is_stopping():
                with suppress(TimeoutError, PanmeshError, PlanChanged):
                    async with asyncio.timeout(LAST_WORD):
                        plan, _ = await joining.place(self._plan, checkpoint)
                    joining.transport.plan = plan.digest
                    nodes = joining.settings.bootstrap
                    await Teller(joining.transport, nodes, plan, state.condition).end(
                        Ending.STOPPED
                    )
            raise

    @asynccontextmanager
    async def _recording_the_end(self, health: HealthFile) -> AsyncIterator[None]:
        """Put into the health file how the block has ended."""
        try:
            yield
        except BaseException as error:
            health.end(self._ending_by(error), error)
            raise
        health.end(Ending.STOPPED)

    def _is_copy(self, joining: Joining) -> bool:
        """Tell whether this start has found an older process with its state. That one goes on, so
        this one must not say in their common name that it ends."""
        return joining.is_copy or (self._swarm is not None and self._swarm.is_double)

    @asynccontextmanager
    async def _owning_up_to_copy(self, joining: Joining) -> AsyncIterator[None]:
        """Tell the nodes if the block ends because this process is a copy."""
        try:
            yield
        finally:
            if self._is_copy(joining):
                await tell_of_copy(joining.transport, joining.settings.bootstrap)

    @asynccontextmanager
    async def _telling(
        self, joining: Joining, teller: Teller, health: HealthFile
    ) -> AsyncIterator[Start]:
        """Tell the nodes the condition while the block runs, and its ending after its tasks'."""
        try:
            async with background() as start:
                start(teller.run(), "teller")
                yield start
        except (Exception, asyncio.CancelledError) as error:
            if not self._is_copy(joining):
                await teller.end(self._ending_by(health.failure or error))
            raise
        await teller.end(Ending.STOPPED)

    def _ending_by(self, error: BaseException) -> Ending:
        """Return what it means that a start ends by an exception."""
        is_passing = isinstance(error, asyncio.CancelledError | PlanChanged)
        if isinstance(error, UserError):
            is_passing = self._refusals.would_outlive(error)
        if isinstance(error, KeyboardInterrupt) or (is_passing and self._is_stopping()):
            return Ending.STOPPED
        return Ending.INTERRUPTED if is_passing else ending_by(error)

    async def _prepare(
        self,
        joining: Joining,
        state: StateDirectory,
        plan: Plan,
        index: int,
        *,
        checkpoint: Checkpoint | None,
        start: Start,
    ) -> PeerContext:
        """Make the learner, the swarm and the recorder of this peer's rounds."""
        transport = joining.transport
        identity = joining.identity.model_copy(update={"index": index, "ports": transport.ports})
        own = PeerRecord(
            peer=identity.peer,
            index=index,
            control=transport.control,
            data=transport.data,
            incarnation=identity.incarnation,
            first_round=0,
            model="",
        )
        in_worker: InWorker = self._in_worker
        if checkpoint is not None or earlier_models(state.path):
            in_worker = watching_start(in_worker, state.condition)
        self._preparation = preparation = Preparation(
            joining, state, plan, own, make_learner=self._make_learner, in_worker=in_worker
        )
        self._audit.spent = partial(spent_by, preparation.budget)
        self._recipients.plan, self._recipients.contacts = plan, preparation.contacts
        if checkpoint is None:  # a restart while it waits keeps index and ports
            state.keep_identity(identity)
        learner, card = await preparation.run(checkpoint, start)
        self._descriptions.follow(plan, is_opaque=card is not None and card.is_opaque)
        if checkpoint is None:
            tell_of_columns(state.path, card)
        reuse_memory(learner.initial().nbytes)
        state.keep_identity(identity)
        schema = None if card is None else card.schema
        common = in_common(schema, learner)
        initial = await self._in_worker(InitialWeights, learner, plan, state.path, transport)
        await initial.check_planned([*joining.settings.bootstrap, *joining.settings.peer])
        initial.serve()
        carried = await self._in_worker(preparation.module.carried, learner, initial.vector)
        fields = {
            "first_round": 1,
            "model": initial.digest,
            "schema_digest": common.digest if common else "",
        }
        met = (update.record for update in preparation.contacts.roster.present())
        swarm = Swarm(
            transport,
            plan,
            own.model_copy(update=fields),
            bootstrap=joining.settings.bootstrap,
            peers=joining.settings.peer,
            remembered=[*state.remembered(), *met],
            last_address=joining.last_address,
            schema=common,
            rng=generator(own.incarnation, Purpose.TOPOLOGY, index=index),
            reach=None if self._hooks is None else self._hooks.reach,
        )
        if self._shaper is not None:
            self._shaper.introduce(swarm.index_of)
        # Without a ticket, a stored model may well be that of another federation.
        is_of_this_node = self._settings.is_invited or checkpoint is None
        may_begin = is_of_this_node and self._new_beginnings < NEW_BEGINNINGS
        swarm.may_agree_again = may_begin and preparation.has_agreed_encoding
        swarm.mismatches.initial = initial
        joining.join(swarm)
        self._recipients.swarm = self._swarm = swarm
        self._reporter = Reporter(joining, self._on_round)
        make_recorder = partial(
            Recorder,
            plan=plan,
            index=index,
            manifest=learner.manifest,
            state=state,
            counters=transport.counters,
            budget=preparation.budget,
            on_round=lambda _, row: self._after_round(recorder, row),
            schema=schema,
            probing=preparation.module.probes,
            next_card=preparation.next_card,
        )
        recorder: Recorder = await self._in_worker(make_recorder)
        return PeerContext(
            plan, index, learner, state, swarm, transport, recorder, self._in_worker,
            preparation.budget, transport.credentials, preparation.newer_learner,
            preparation.members, initial=initial.vector, carried=carried,
        )  # fmt: skip

    async def _take_part(
        self, joining: Joining, context: PeerContext, rounds: Rounds, teller: Teller
    ) -> Result:
        """Answer the others and run the rounds. Raises PlanChanged when there are more by now."""
        swarm, router = context.swarm, context.transport.router
        assert self._preparation is not None
        self._rounds = rounds
        self._refusals.begin_rounds()
        context.state.condition.has_begun = True
        self._preparation.contacts.join(swarm)
        swarm.serve()
        rounds.serve()
        rounds.service.serve()
        router.add(Observe, partial(self._reporter.observe, context))
        router.otherwise = refuse
        try:
            result = await self._live(joining, swarm, rounds, context.state, teller)
            if (longer := await joining.longer_plan(context.plan, context.index)) is not None:
                self._plan = longer
                raise PlanChanged
            return result
        finally:
            if swarm.is_double:  # a copy of a state keeps the original's ports
                context.state.keep_identity(joining.identity)

    async def _live(
        self, joining: Joining, swarm: Swarm, rounds: Rounds, state: StateDirectory, teller: Teller
    ) -> Result:
        """Run the rounds beside the tasks that keep the peer reachable; end them with it."""
        async with _hint_at_roles(rounds.learner), background() as start:
            start(swarm.run(), "swarm")
            start(_remember(state, swarm), "remember")
            start(self._reporter.run(), "reporter")
            start(rounds.service.run(), "service")
            has_failed = False
            try:
                result = await rounds.run()
                await swarm.rendezvous.report()
                await self._reporter.end(result)
                return result
            except BaseException as error:
                has_failed = _has_failed(error, state)
                is_passing = isinstance(error, asyncio.CancelledError | PlanChanged)
                is_interrupted = is_passing and not (self._is_stopping() or self._is_copy(joining))
                if is_interrupted and rounds.plan.pace:
                    # A device that is lost right after its farewell would else seem stopped.
                    await teller.end(Ending.INTERRUPTED)
                raise
            finally:
                # Tell the others while the sockets are still there, but not for long.
                with suppress(TimeoutError, PanmeshError):
                    async with asyncio.timeout(2):
                        if not self._is_copy(joining):
                            await swarm.rendezvous.leave(has_failed=has_failed)

    def _after_round(self, recorder: Recorder, row: MetricRow) -> None:
        self._row = row
        self._reporter.report(recorder, row)

    def health(self) -> Health | None:
        """Return this peer's health, None before it has a plan, an index and its data."""
        if self._rounds is None and self._contacts is None:
            return None
        return self._health_so_far(Status())

    @property
    def _contacts(self) -> Contacts | None:
        preparation = self._preparation
        return preparation.contacts if preparation and preparation.is_answering else None

    def _health_so_far(self, status: Status) -> Health:
        """Return this peer's health, with `status` until its rounds begin."""
        if self._rounds is not None:
            return self._health(self._rounds)
        contacts = self._contacts
        return Health(
            index=-1 if contacts is None else contacts.own.record.index,
            known=[] if contacts is None else sorted(contacts.answering()),
            left_out=[],
            status=status,
            row=None,
            traffic=self._counters.snapshot(),
        )

    def _health(self, rounds: Rounds) -> Health:
        row = self._row
        return Health(
            index=rounds.index,
            known=rounds.swarm.known(rounds.plan.horizon),
            left_out=rounds.swarm.left_out(),
            status=rounds.status,
            row=row and row.for_others(rounds.plan),
            traffic=self._counters.snapshot(),
            headline=headline_of(rounds.plan),
        )

    async def _in_worker(self, work: Callable[..., Item], *arguments: Any) -> Item:
        """Run long work in a thread, so that the event loop answers pings meanwhile."""
        loop = asyncio.get_running_loop()
        return await loop.run_in_executor(self._worker, self._home.run, work, *arguments)


def _has_failed(error: BaseException, state: StateDirectory) -> bool:
    """Tell whether the rounds end against anybody's wish, by an `error` in them or beside them."""
    if (state.path / LEFT).exists():  # `peer leave` ends the device by an error
        return False
    wanted = asyncio.CancelledError | KeyboardInterrupt | PlanChanged
    return not all(isinstance(cause, wanted) for cause in (error, *errors_beside()))


def _resume(rounds: Rounds, checkpoint: Checkpoint) -> None:
    """Take up a checkpoint. After round T the prior stays that of the peer's present data."""
    learner, prior = rounds.learner, prior_of(rounds.learner)
    rounds.restore(completed(checkpoint, learner))
    if rounds.plan.rounds <= checkpoint.t < rounds.plan.last:
        restore(learner, local_state(learner) | prior)


@asynccontextmanager
async def _hint_at_roles(learner: Learner) -> AsyncIterator[None]:
    """Say what else may be the reason if a model with personal tensors is refused."""
    try:
        yield
    except ModelMismatchError as error:
        if learner.manifest.personal:
            error.hint += "; shared tensors must begin alike: make the personal layers last"
        raise


async def _remember(state: StateDirectory, swarm: Swarm) -> None:
    """Keep a file of the other peers' records, for the search after a restart."""
    written = {record.index: record for record in state.remembered()}
    while True:
        # Those of an earlier life that were not met again yet may be there all the same.
        records = written | {m.record.index: m.record for m in swarm.members()}
        if records != written:
            state.remember(list(records.values()))
            written = records
        roll = swarm.membership.roll
        while swarm.membership.roll is roll:
            await swarm.changed(60.0)
            # A long list is written less often, so that a crowd's start costs each the same.
            slowdown = swarm.transport.activity.strain.slowdown if swarm.is_crowd else 1.0
            await asyncio.sleep(REMEMBER_INTERVAL * max(1.0, len(written) / FEW) * slowdown)
