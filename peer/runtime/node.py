"""The life of one peer: the only place where learning, matching, aggregation and network meet.

A peer opens its sockets, gets a plan and an index, agrees with the others on the encoding of
their tables, builds its learner, joins the swarm, and runs the rounds of the plan.
After every round its model is on disk. When its plan gets another end or pace, it starts again
from there, as after a restart.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext, suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

import zmq.asyncio

from peer.base.rng import Purpose, generator
from peer.base.tasks import Start, background
from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Dataset
from peer.data.dataset.schema import Schema
from peer.errors import ModelMismatchError, PanmeshError, PlanChanged, UserError
from peer.joining.agreement.contacts import Contacts
from peer.joining.agreement.protocol import Agreement
from peer.joining.enrolment import enrol
from peer.joining.errands import Conclusions, fetch_start, served_plan
from peer.learning.learner import Learner, digest, local_state, restore
from peer.learning.personal import PartlyPersonal, with_personal
from peer.learning.training.budget import Budget
from peer.learning.trial import other_model, try_learner
from peer.metrics.rows import MetricRow
from peer.metrics.verdict_figures import verdict_in
from peer.network.swarm.swarm import Swarm
from peer.network.transport.router import refuse, refuse_for_now
from peer.network.transport.transport import Transport
from peer.network.wire.address import (
    WILDCARDS,
    HostPort,
    dial_address,
    facing,
    key_of,
    parse_address,
    with_key,
)
from peer.network.wire.counters import Counters, Fault
from peer.network.wire.messages import (
    MAX_UPDATES,
    Conclusion,
    Observe,
    Observed,
    PeerRecord,
    Response,
    Stage,
    Status,
    Update,
    split,
)
from peer.plan import Plan
from peer.plan.history import continued, former_digests
from peer.plan.tables.data import Encoding
from peer.rounds.hooks import Hooks
from peer.rounds.live.context import PeerContext
from peer.rounds.live.coordinated import Coordinated
from peer.rounds.live.gossip import GossipRounds
from peer.rounds.permutation import Permutation
from peer.rounds.result import Result
from peer.runtime.allocator import reuse_memory
from peer.runtime.data_source import DataSource
from peer.runtime.health import Health, report_health, stored_status
from peer.runtime.new_data import DataWatch, NewData, prior_of
from peer.runtime.plan_check import check_own_learner
from peer.runtime.start_checks import check_learner, check_start
from peer.settings import PeerSettings
from peer.storage.checkpoint import Checkpoint, completed
from peer.storage.frozen import HINT as FROZEN_HINT
from peer.storage.frozen import follow_layout
from peer.storage.journal import Journal
from peer.storage.recorder import Recorder
from peer.storage.run_directory import PLAN
from peer.storage.state import Identity, StateDirectory

if TYPE_CHECKING:
    from peer.joining.discovery import Discovery
    from peer.joining.invited import Invited
    from peer.network.security.identity import IdentityKey
    from peer.network.security.membership_file import Credentials
    from peer.storage.start import Start as StartModel

log = logging.getLogger(__name__)

LAST_LOOK = 3.0
"""Seconds that an observed peer stays for its verdict: observers ask once a second."""
REMEMBER_INTERVAL = 0.5
"""Seconds between two looks for new peers to remember, at least."""

LearnerFactory = Callable[[Plan, int], Learner]
Item = TypeVar("Item")


class _Opened(NamedTuple):
    """What a peer has once it listens."""

    state: StateDirectory
    identity: Identity
    credentials: Credentials | None
    transport: Transport
    discovery: Discovery | None
    start: Start


class Peer:
    """One peer of a federation, from its first message to its last round.

    `await run()` returns the `Result`. Cancelling it ends the peer cleanly: the others are told,
    and the state directory holds the last finished round. `plan` replaces the settings' plan file,
    `make_learner` the learner of plan and settings (for data or models in memory). `on_listening`
    is called with the peer's address, `on_round` with the plan and the metrics of every finished
    round, once its checkpoint is written. `hooks` are an experiment's; `surroundings` is their
    former name. `traces` has no effect.
    """

    def __init__(
        self,
        settings: PeerSettings,
        *,
        plan: Plan | None = None,
        make_learner: LearnerFactory | None = None,
        on_listening: Callable[[str], None] | None = None,
        on_round: Callable[[Plan, MetricRow], None] | None = None,
        traces: bool = True,  # noqa: ARG002 - earlier releases took it
        worker: ThreadPoolExecutor | None = None,
        context: zmq.asyncio.Context | None = None,
        hooks: Hooks | None = None,
        surroundings: Hooks | None = None,
    ) -> None:
        hooks = hooks or surroundings
        self._settings = settings
        self._plan = plan
        self._on_listening = on_listening
        self._make_learner = make_learner
        self._on_round = on_round
        self._worker = worker or ThreadPoolExecutor(1, thread_name_prefix="train")
        self._context = context
        self._hooks = hooks
        self._shaper = None if hooks is None else hooks.shaper
        self._served: Plan | None = None
        self._forget()

    def _forget(self) -> None:
        """Drop all that belongs to one start."""
        self._counters = Counters()
        self._invited: Invited | None = None
        self._start: StartModel | None = None
        self._newer_learner: Callable[[Learner], Learner | None] | None = None
        self._rounds: GossipRounds | Coordinated | None = None
        self._agreement: Agreement | None = None
        self._row: MetricRow | None = None
        self._journal: Journal | None = None
        self._observed = False

    async def run(self) -> Result:
        """Join, learn to the last round, serve until the others have finished, and leave.

        Raises UserError or StateError when a person must act: an address that cannot be bound, a
        plan or model that does not fit, a state directory that cannot be trusted.
        """
        settings = self._settings
        settings.check_addresses()
        with StateDirectory(settings.state) as state:
            while True:
                try:
                    return await self._run(state)
                except PlanChanged:
                    log.info("the federation's plan has changed; going on by the new one")
                await self._in_worker(lambda: None)  # a step of the old plan may still write
                self._settings, self._on_listening = settings, None
                self._forget()

    async def _run(self, state: StateDirectory) -> Result:
        if self._settings.is_invited:
            from peer.joining.invited import Invited

            self._invited = await Invited.join(self._settings, state)
        invited = self._invited
        credentials = None if invited else self._prove(state)
        key = credentials.key if credentials is not None else None
        if key is None and (invited or self._settings.mqtt is not None):
            key = state.key()
        identity = state.identity(None if key is None else key.peer)
        checkpoint = state.newest()
        before_start = stored_status(state, checkpoint)
        transport = self._transport(identity, credentials)
        self._counters, transport.router.otherwise = transport.counters, refuse_for_now
        credentials = invited.overlay.credentials if invited else credentials
        # Whoever asks before there is a plan must know who refuses.
        transport.introduce(sender=identity.peer, plan="")
        async with (
            invited.overlay if invited else transport,
            self._discovery(key, credentials, identity, transport) as discovery,
            background() as start,
        ):
            start(transport.versions.run(), "versions")
            if invited:
                start(invited.overlay.run(), "overlay")
                start(invited.run(), "follow-member-list")
            # From the start: probes must not kill a peer that waits for a node, or reads data.
            start(report_health(state, partial(self._health_so_far, before_start)), "health")
            if self._on_listening is not None:
                self._on_listening(transport.control)
            plan, index = await self._enrol(transport, discovery, identity, checkpoint)
            check_start(plan, index, self._settings, checkpoint)
            held = [checkpoint]
            del checkpoint  # its model is large, and will soon be an old one
            opened = _Opened(state, identity, credentials, transport, discovery, start)
            return await self._join(opened, plan, index, held.pop())

    async def _join(
        self, opened: _Opened, plan: Plan, index: int, checkpoint: Checkpoint | None
    ) -> Result:
        """Prepare the learner, join the swarm, and run the rounds."""
        state, identity, credentials, transport, discovery, start = opened
        settings, invited = self._settings, self._invited
        if plan.start is not None:
            transport.introduce(sender=identity.peer, plan=plan.digest)
            self._start = await fetch_start(transport, settings.bootstrap, state.path, plan.start)
            self._start.check(plan)
        self._conclusions = Conclusions(transport, settings.bootstrap)
        transport.versions.plans = (plan.digest, *former_digests(plan))
        budget = Budget(plan.privacy, state.spent()) if plan.privacy.enabled else None
        before = identity
        identity = identity.model_copy(update={"index": index, "ports": transport.ports})
        record = PeerRecord(
            peer=identity.peer,
            index=index,
            control=transport.control,
            data=transport.data,
            incarnation=identity.incarnation,
            first_round=0,
            model="",
        )
        contacts = Contacts(
            transport,
            plan,
            record,
            bootstrap=settings.bootstrap,
            peers=settings.peer,
            credentials=credentials,
        )
        if checkpoint is None:  # a restart while it waits keeps index and ports
            state.keep_identity(identity)
        learner, card = await self._prepare(
            contacts, state, checkpoint, budget=budget, discovery=discovery, start=start
        )
        reuse_memory(learner.initial().nbytes)
        schema = None if card is None else card.schema
        common = _in_common(schema, learner)
        state.keep_identity(identity)
        record = record.model_copy(
            update={
                "first_round": 1,
                "model": await self._in_worker(_model_digest, learner, plan),
                "schema_digest": "" if common is None else common.digest,
            }
        )
        former = None if invited else self._former(before, transport)
        swarm = self._swarm(
            transport, plan, record, state, schema=common, formerly=former,
            met=contacts.roster.present(),
        )  # fmt: skip
        if discovery is not None:
            discovery.join(swarm)
        if invited:
            invited.overlay.on_found = swarm.rendezvous.announce_soon
        rounds = await self._in_worker(
            partial(
                self._make_rounds,
                plan=plan,
                index=index,
                learner=learner,
                budget=budget,
                schema=schema,
                state=state,
                swarm=swarm,
                transport=transport,
                discovery=discovery,
                credentials=credentials,
            )
        )
        if checkpoint is not None:
            prior = prior_of(learner)
            rounds.restore(completed(checkpoint, learner))
            if plan.rounds <= checkpoint.t < plan.last:
                restore(learner, local_state(learner) | prior)
            del checkpoint  # its model is large, and will soon be an old one
        self._rounds = rounds
        contacts.join(swarm)
        swarm.serve()
        rounds.serve()
        transport.router.add(Observe, self._observe)
        transport.router.otherwise = refuse
        try:
            result = await self._live(swarm, rounds, state)
            if await self._is_raised(transport, plan, index):
                raise PlanChanged
            return result
        finally:
            if swarm.is_double:  # the copy tells where the peer is that it is a copy of
                state.keep_identity(before)

    def _transport(self, identity: Identity, credentials: Credentials | None) -> Transport:
        """Return this peer's transport. An invited device's bootstrap node gets its key address."""
        settings = self._settings
        if self._invited is not None:
            overlay = self._invited.open(identity.incarnation, shaper=self._shaper)
            self._settings = settings.model_copy(update={"bootstrap": [overlay.node_address]})
            return overlay.transport
        return Transport(
            listen=settings.listen,
            advertise=self._advertised(),
            ports=identity.ports,
            context=self._context,
            shaper=self._shaper,
            credentials=credentials,
            insecure=settings.insecure,
            observable=settings.observable,
        )

    async def _is_raised(self, transport: Transport, plan: Plan, index: int) -> bool:
        """Ask the bootstrap node whether a finished plan has more rounds by now, and note it.

        An invited device need not ask: the member list tells it.
        """
        if self._invited is not None:
            return False
        served = await served_plan(transport, self._settings.bootstrap, index)
        if served is None or served.digest != plan.digest or served.last <= plan.last:
            return False
        self._served = served
        return True

    async def _prepare(
        self,
        contacts: Contacts,
        state: StateDirectory,
        checkpoint: Checkpoint | None,
        *,
        budget: Budget | None,
        discovery: Discovery | None,
        start: Start,
    ) -> tuple[Learner, ModelCard | None]:
        """Read the data, agree on their encoding, and return the learner and its stored card."""
        plan, index = contacts.plan, contacts.own.record.index
        source = DataSource(plan, self._settings, state, self._start and self._start.card)
        summary, watch = None, await self._in_worker(self._watch, plan)
        if self._make_learner is None:
            summary = await self._in_worker(source.read, index, checkpoint)
        agreement = Agreement(contacts)
        if summary is not None:
            agreement.offer(summary)
        elif source.dataset is not None and checkpoint is not None:
            agreement.fix(source.dataset.encoding)
        planned = plan.privacy.enabled or plan.encoding != Encoding() or plan.start is not None
        meets = source.is_own and self._make_learner is None and not planned
        if meets:
            self._meet(agreement, state, discovery, start)
        if summary is not None:
            encode = partial(self._in_worker, source.encode)
            await encode(await agreement.reach(encode))
        dataset, sides = await self._in_worker(source.take)
        learner, card = await self._in_worker(self._learner, plan, index, budget, dataset)
        asked = self._settings.share_frozen
        follow = partial(follow_layout, asked=asked, model_digest=plan.model_digest)
        await self._in_worker(follow, learner, checkpoint)
        if checkpoint is not None:
            schema = card.schema if card else None
            check_learner(completed(checkpoint, learner), learner, schema, state.path)
        if card is not None:
            state.keep_card(card)
        if sides is not None:
            state.keep_sides(sides)
        if contacts.standing.stage is Stage.NO_TABLE:
            if card is not None and card.encoding is not None:
                agreement.fix(card.encoding)
            elif meets:
                await agreement.give_way()
        self._agreement = agreement
        agreement.serve()
        if watch is not None and card is not None:
            make = partial(self._learner, plan, index, budget)
            self._newer_learner = NewData(watch, source, index, card, make, state).learner_after
        return learner, card

    def _watch(self, plan: Plan) -> DataWatch | None:
        """Return a watch on this peer's own files, where the plan takes up changes of them."""
        data, goes_on = self._settings.data, plan.until is not None or plan.pace
        if not goes_on or plan.privacy.enabled or self._settings.dealt or self._make_learner:
            return None
        return None if data is None else DataWatch(data)

    def _meet(
        self, agreement: Agreement, state: StateDirectory, discovery: Discovery | None, start: Start
    ) -> None:
        """Look for the other peers, and answer them, before there is a swarm."""
        contacts = agreement.contacts
        agreement.serve()
        self._agreement = agreement
        contacts.recall(state.remembered())
        if discovery is not None:
            discovery.meet(contacts)
        start(contacts.run(), "contacts")

    def health(self) -> Health | None:
        """Return this peer's health, None before it has a plan, an index and its data."""
        if self._rounds is None and self._agreement is None:
            return None
        return self._health_so_far(Status())

    vitals = health  # the name in release f270cb2

    def _health_so_far(self, status: Status) -> Health:
        """Return this peer's health, with `status` until its rounds begin."""
        if self._rounds is not None:
            return self._health(self._rounds)
        contacts = None if self._agreement is None else self._agreement.contacts
        return Health(
            index=-1 if contacts is None else contacts.own.record.index,
            known=[] if contacts is None else sorted(contacts.answering()),
            left_out=[],
            status=status,
            row=None,
            traffic=self._counters.snapshot(),
        )

    def _health(self, rounds: GossipRounds | Coordinated) -> Health:
        row = self._row
        return Health(
            index=rounds.index,
            known=rounds.swarm.known(rounds.plan.horizon),
            left_out=rounds.swarm.left_out(),
            status=rounds.status,
            row=row.impersonal() if row is not None and rounds.plan.privacy.enabled else row,
            traffic=self._counters.snapshot(),
        )

    def _prove(self, state: StateDirectory) -> Credentials | None:
        """Return this peer's credentials, and add keys to the addresses to dial; None without keys.

        Raises UserError when key, federation file and addresses do not fit.
        """
        settings = self._settings
        for address in settings.peer:
            if (key_of(address) is None) is not (settings.federation is None):
                raise UserError(
                    f"--peer {address} and --federation go together",
                    "with a federation file write KEY@HOST:PORT; peer keys show prints the KEY",
                )
        if settings.federation is None:
            for address in settings.bootstrap:
                if key_of(address) is not None:
                    raise UserError(
                        f"--bootstrap {address} names a key, and --federation is missing",
                        "with a key go only members: give the federation's file as well",
                    )
            return None
        from peer.network.security.membership_file import Credentials

        credentials = Credentials(state.key(), settings.federation)
        bootstrap = [credentials.federation.at(address) for address in settings.bootstrap]
        self._settings = settings.model_copy(update={"bootstrap": bootstrap})
        return credentials

    def _make_rounds(
        self,
        *,
        plan: Plan,
        index: int,
        learner: Learner,
        budget: Budget | None,
        schema: Schema | None,
        state: StateDirectory,
        swarm: Swarm,
        transport: Transport,
        discovery: Discovery | None,
        credentials: Credentials | None,
    ) -> GossipRounds | Coordinated:
        """Return the rounds of the plan's method. Raises UserError for a secret of no use."""

        def on_round(plan: Plan, row: MetricRow) -> None:
            self._row = row
            if self._invited is not None:
                recorder.rename(self._invited.names)
                plan = recorder.plan
            if recorder.last and (told := verdict_in(plan, *recorder.last)) is not None:
                partners = (told.partners or ())[:MAX_UPDATES]
                self._conclusions.add(
                    Conclusion(round=row.t, verdict=told.verdict, partners=partners)
                )
            if self._on_round is not None:
                self._on_round(plan, row)
            if discovery is not None:
                discovery.report(plan, row)

        recorder = Recorder(
            plan=plan,
            index=index,
            manifest=learner.manifest,
            state=state,
            counters=self._counters,
            budget=budget,
            on_round=on_round,
            schema=schema,
        )
        self._journal = recorder.journal
        context = PeerContext(
            plan, index, learner, state, swarm, transport, recorder, self._in_worker, budget,
            credentials, self._newer_learner,
        )  # fmt: skip
        if not plan.traits.is_central:
            return GossipRounds(context, self._hooks)
        permutation, secret = None, self._settings.shared_secret()
        former: Callable[[], Permutation] | None = None
        if plan.permutes and secret is not None:
            permutation = Permutation(secret, plan.digest, learner.manifest)
            for old in former_digests(plan):
                former = partial(Permutation, secret, old, learner.manifest)
        return Coordinated(
            context,
            coordinator=dial_address(self._settings.bootstrap[0]),
            coordinator_peer=None if credentials is None else credentials.federation.bootstrap.peer,
            permutation=permutation,
            former_permutation=former,
        )

    def _swarm(
        self,
        transport: Transport,
        plan: Plan,
        own: PeerRecord,
        state: StateDirectory,
        *,
        met: Sequence[Update],
        formerly: str | None,
        schema: Schema | None,
    ) -> Swarm:
        """Return the swarm. Raises UserError when this peer's model is not the plan's."""
        if plan.model_digest not in (None, own.model):
            raise other_model(own.model, plan.model_digest)
        swarm = Swarm(
            transport,
            plan,
            own,
            bootstrap=self._settings.bootstrap,
            peers=self._settings.peer,
            remembered=[*state.remembered(), *(update.record for update in met)],
            formerly=formerly,
            schema=schema,
            rng=generator(own.incarnation, Purpose.TOPOLOGY, index=own.index),
            reach=None if self._hooks is None else self._hooks.reach,
        )
        if self._shaper is not None:
            self._shaper.introduce(swarm.index_of)
        return swarm

    def _former(self, before: Identity, transport: Transport) -> str | None:
        """Return this peer's addresses before the restart, None if they are the same."""
        if not before.ports or before.ports == transport.ports:
            return None
        host = parse_address(self._settings.listen, listening=True).host
        address = HostPort("127.0.0.1" if host in WILDCARDS else host, before.ports[0])
        return with_key(address.url, key_of(transport.control))

    async def _live(
        self, swarm: Swarm, rounds: GossipRounds | Coordinated, state: StateDirectory
    ) -> Result:
        """Run the rounds beside the tasks that keep the peer reachable; end them with it."""
        async with _hint_at_roles(rounds.learner), background() as start:
            start(swarm.run(), "swarm")
            start(_remember(state, swarm), "remember")
            start(self._conclusions.run(), "conclusions")
            try:
                result = await rounds.run()
                await swarm.rendezvous.report()
                await self._conclusions.tell()
                if self._observed and result.scores.verdict is not None:
                    await asyncio.sleep(LAST_LOOK)
                return result
            finally:
                # Tell the others while the sockets are still there, but not for long.
                with suppress(TimeoutError, PanmeshError):
                    async with asyncio.timeout(2):
                        await swarm.rendezvous.leave()

    def _advertised(self) -> str | None:
        """Return the address that others dial; `auto` takes the interface that faces the others."""
        if self._settings.advertise != "auto":
            return self._settings.advertise
        others = [*self._settings.bootstrap, *self._settings.peer]
        if (login := self._settings.broker()) is not None:
            others.append(f"{login.host}:{login.port}")
        if not others:
            raise UserError("--advertise auto needs a --bootstrap, --peer or --mqtt to face")
        return facing(others[0])

    def _discovery(
        self,
        key: IdentityKey | None,
        credentials: Credentials | None,
        identity: Identity,
        transport: Transport,
    ) -> AbstractAsyncContextManager[Discovery | None]:
        """Return the discovery at the MQTT broker, if there is one. Raises UserError."""
        login = self._settings.broker()
        if login is None or key is None:
            return nullcontext()
        from peer.joining.discovery import Discovery

        members: dict[str, Any] = {}
        if credentials is not None:
            members = {
                "root": bytes.fromhex(credentials.federation.root),
                "context": credentials.federation.context,
                "admits": credentials.is_member,
            }
        return Discovery(
            login,
            key=key,
            incarnation=identity.incarnation,
            **members,
            transport=transport,
            blame=lambda topic, detail: transport.blame(
                Fault.CONTENT, topic, f"{login.place} {topic}: {detail}"
            ),
            rng=generator(identity.incarnation, Purpose.TOPOLOGY),
        ).connected()

    async def _enrol(
        self,
        transport: Transport,
        discovery: Discovery | None,
        identity: Identity,
        checkpoint: Checkpoint | None,
    ) -> tuple[Plan, int]:
        """Return the plan and this peer's index: from files, the bootstrap node, or the broker."""
        settings = self._settings
        index = settings.index
        plan = self._served or self._plan
        if plan is None and settings.plan is not None:
            plan = Plan.load(settings.plan)
        joined = settings.state / PLAN
        remembered = Plan.load(joined) if joined.exists() else None
        if self._invited is not None:
            plan, index = await self._invited.place()
            if checkpoint is None:  # the node says so if it is too late
                await enrol(transport, settings.bootstrap, index=index, peer_id=identity.peer)
        elif plan is not None and index is not None:
            if index >= plan.places:
                raise UserError(f"--index {index} is not in 0..{plan.places - 1}")
        elif checkpoint is not None and remembered is not None:
            # It knows all that others could tell, and they may wait for it.
            index = checkpoint.index
            if checkpoint.t >= remembered.last or remembered.until is not None:
                self._served = (
                    await served_plan(transport, settings.bootstrap, index) or self._served
                )
            plan = self._served or plan or remembered
            if continued(plan, remembered, checkpoint.t).digest != remembered.digest:
                plan = remembered
        elif settings.bootstrap or discovery is None:
            plan, index = await self._enrol_at_bootstrap(transport, identity, remembered)
        else:
            plan = plan or remembered or await discovery.plan()
        if checkpoint is not None and remembered is not None:
            plan = continued(plan, remembered, checkpoint.t)
        if discovery is None:
            assert index is not None
            return plan, index
        return plan, await discovery.claim(
            plan,
            identity.index if index is None else index,
            strict=index is not None,
            settled=checkpoint is not None or bool(settings.bootstrap),
        )

    async def _enrol_at_bootstrap(
        self, transport: Transport, identity: Identity, remembered: Plan | None
    ) -> tuple[Plan, int]:
        index = identity.index if identity.index is not None else self._settings.index
        enrolled = await enrol(
            transport,
            self._settings.bootstrap,
            index=index,
            peer_id=identity.peer,
            # A peer that has joined before can go on without the bootstrap node.
            patience=None if remembered is None or index is None else 5.0,
        )
        if enrolled is not None:
            return Plan.from_toml(enrolled.toml, source="the bootstrap node's plan"), enrolled.index
        assert remembered is not None
        assert index is not None
        log.info("no bootstrap node answers; using the plan that it gave before")
        return remembered, index

    def _learner(
        self, plan: Plan, index: int, budget: Budget | None, dataset: Dataset | None
    ) -> tuple[Learner, ModelCard | None]:
        """Return the learner and, unless it is a person's own, how to build its model again."""
        if self._make_learner is not None:
            if budget is not None:
                raise UserError(
                    "privacy: what a learner of your own spends of epsilon cannot be counted",
                    "leave out make_learner, or the plan's [privacy]",
                )
            check_own_learner(plan)
            learner = self._make_learner(plan, index)
            try_learner(learner, plan)
            return with_personal(learner, plan), None
        from peer.learning.build import prepare

        settings = self._settings
        return prepare(
            plan,
            index,
            data=settings.data,
            dealt=settings.dealt,
            model=settings.model,
            device=settings.device,
            threads=settings.threads,
            task=settings.task,
            dataset=dataset,
            budget=budget,
            verdict=settings.data is not None and not settings.dealt,
            start=self._start and self._start.tensors,
        )

    async def _in_worker(self, work: Callable[..., Item], *arguments: Any) -> Item:
        """Run long work in a thread, so that the event loop answers pings meanwhile."""
        return await asyncio.get_running_loop().run_in_executor(self._worker, work, *arguments)

    def _observe(self, request: Observe) -> Response:
        assert self._rounds is not None
        assert self._journal is not None
        self._observed = True
        lines = self._journal.after(request.after)
        left_out = tuple(self._rounds.swarm.left_out()[:MAX_UPDATES])
        return Observed(index=self._rounds.index, size=len(lines), left_out=left_out), split(lines)


@asynccontextmanager
async def _hint_at_roles(learner: Learner) -> AsyncIterator[None]:
    """Say what else may be the reason if a model with personal or frozen tensors is refused."""
    try:
        yield
    except ModelMismatchError as error:
        if learner.manifest.personal:
            error.hint += "; shared tensors must begin alike: make the personal layers last"
        elif learner.manifest.frozen:
            error.hint += f"; {FROZEN_HINT}"
        raise


def _model_digest(learner: Learner, plan: Plan) -> str:
    """Return the digest of an unused model; that of release f270cb2 where the plan names it."""
    if plan.model_digest and plan.model_digest == learner.manifest.digest(learner.initial()):
        return plan.model_digest
    return digest(learner)


def _in_common(schema: Schema | None, learner: Learner) -> Schema | None:
    """Return what of a schema all peers must agree on: with heads of their own, not the classes.

    Those of a text are its words, which the inputs are made of, too.
    """
    if schema and not schema.text and isinstance(learner, PartlyPersonal) and learner.has_own_head:
        return replace(schema, classes=0, class_names=None)
    return schema


async def _remember(state: StateDirectory, swarm: Swarm) -> None:
    """Keep a file of the other peers' records, for the search after a restart."""
    written = {record.index: record for record in state.remembered()}
    while True:
        # Those of an earlier life that were not met again yet may be there all the same.
        records = written | {m.record.index: m.record for m in swarm.members()}
        if records != written:
            state.remember(list(records.values()))
            written = records
        await swarm.changed(60.0)
        await asyncio.sleep(REMEMBER_INTERVAL)
