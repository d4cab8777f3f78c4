"""The life of one peer: the only place where learning, matching, aggregation and network meet.

A peer opens its sockets, gets a plan and an index, agrees with the others on the encoding of
their tables, builds its learner, joins the swarm, and runs the rounds of the plan.
After every round its model is on disk.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import zmq.asyncio

from peer.compat.checkpoints import completed
from peer.compat.digests import former_digests, is_digest_of
from peer.compat.frozen import HINT as FROZEN_HINT
from peer.compat.frozen import follow_layout
from peer.data_plan import Encoding
from peer.errors import (
    ModelMismatchError,
    PanmeshError,
    RefusedError,
    StateError,
    UserError,
    first_failure,
)
from peer.learning.budget import Budget
from peer.learning.datasets.dataset import Dataset
from peer.learning.learner import FINAL, MAKING, Learner, ModelCard, digest, local_state
from peer.learning.personal import PartlyPersonal, with_personal
from peer.learning.schema import Schema
from peer.learning.trial import other_model, try_learner
from peer.metrics import MetricRow
from peer.network.address import (
    EVERYWHERE,
    HostPort,
    dial_address,
    facing,
    key_of,
    parse_address,
    with_key,
)
from peer.network.agreement.contacts import Contacts
from peer.network.agreement.protocol import Agreement
from peer.network.counters import Counters, Fault
from peer.network.enrolment import enrol
from peer.network.messages import (
    MAX_UPDATES,
    Observe,
    Observed,
    PeerRecord,
    Reason,
    Reply,
    Request,
    Stage,
    Status,
    Update,
)
from peer.network.swarm import Swarm
from peer.network.transport import Buffer, Transport
from peer.plan import Plan
from peer.plan_check import check_clusters, check_own_learner, check_privacy
from peer.rng import Purpose, generator
from peer.rounds.context import PeerContext
from peer.rounds.coordinated import Coordinated
from peer.rounds.gossip import GossipRounds
from peer.rounds.hooks import Hooks
from peer.rounds.permutation import Permutation
from peer.rounds.result import Result
from peer.runtime.data_source import AS_BEFORE, DataSource, check_schema
from peer.runtime.file_limit import warn_of_few_files
from peer.runtime.health import Health, report_health, stored_status
from peer.runtime.settings import PeerSettings
from peer.storage.checkpoint import Checkpoint
from peer.storage.journal import Journal
from peer.storage.recorder import Recorder
from peer.storage.run_directory import PLAN
from peer.storage.state import Identity, StateDirectory

if TYPE_CHECKING:
    from peer.network.mqtt.discovery import Discovery
    from peer.network.security.identity import IdentityKey
    from peer.network.security.membership_file import Credentials

log = logging.getLogger(__name__)

LAST_LOOK = 3.0
"""Seconds that an observed peer stays for its verdict: observers ask once a second."""
REMEMBER_INTERVAL = 0.5
"""Seconds between two looks for new peers to remember, at least."""

LearnerFactory = Callable[[Plan, int], Learner]
Start = Callable[[Coroutine[Any, Any, None], str], None]
Item = TypeVar("Item")


class Peer:
    """One peer of a federation, from its first message to its last round.

    `await run()` returns the `Result`. Cancelling it ends the peer cleanly: the others are told,
    and the state directory holds the last finished round. `plan` replaces the settings' plan file,
    `make_learner` the learner of plan and settings (for data or models in memory). `on_listening`
    is called with the peer's address, `on_round` with the plan and the metrics of every finished
    round. `hooks` are an experiment's; `surroundings` is their former name. `traces` has no effect.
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
        self._counters = Counters()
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
        self._settings.check_addresses()
        with StateDirectory(self._settings.state) as state:
            credentials = self._prove(state)
            settings = self._settings
            key = credentials.key if credentials is not None else None
            if key is None and settings.mqtt is not None:
                key = state.key()
            identity = state.identity(None if key is None else key.peer)
            checkpoint = state.newest()
            before_start = stored_status(state, checkpoint)
            transport = Transport(
                listen=settings.listen,
                advertise=self._advertised(),
                handler=self._handle,
                counters=self._counters,
                ports=identity.ports,
                context=self._context,
                shaper=self._shaper,
                credentials=credentials,
                insecure=settings.insecure,
                observable=settings.observable,
            )
            # Whoever asks before there is a plan must know who refuses.
            transport.introduce(sender=identity.peer, plan="")
            async with (
                transport,
                self._discovery(key, credentials, identity, transport) as discovery,
                _background() as start,
            ):
                start(transport.versions.run(), "versions")
                # From the start: probes must not kill a peer that waits for a node, or reads data.
                start(report_health(state, partial(self._health_so_far, before_start)), "health")
                if self._on_listening is not None:
                    self._on_listening(transport.control)
                plan, index = await self._enrol(transport, discovery, identity, checkpoint)
                self._check(plan, index, checkpoint)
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
                former = self._former(before, transport)
                swarm = self._swarm(
                    transport, plan, record, state, credentials, schema=common, formerly=former,
                    met=contacts.roster.present(),
                )  # fmt: skip
                if discovery is not None:
                    discovery.join(swarm)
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
                    rounds.restore(completed(checkpoint, learner))
                    del checkpoint  # its model is large, and will soon be an old one
                self._rounds = rounds
                contacts.join(swarm)
                try:
                    return await self._live(swarm, rounds, state)
                finally:
                    if swarm.is_double:  # the copy tells where the peer is that it is a copy of
                        state.keep_identity(before)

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
        source = DataSource(plan, self._settings, state)
        summary = None
        if self._make_learner is None:
            summary = await self._in_worker(source.read, index, checkpoint)
        agreement = Agreement(contacts)
        if summary is not None:
            agreement.offer(summary)
        elif source.dataset is not None and checkpoint is not None:
            agreement.fix(source.dataset.encoding)
        planned = plan.privacy.enabled or plan.encoding != Encoding()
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
            _check_learner(completed(checkpoint, learner), learner, schema, state.path)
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
        return learner, card

    def _meet(
        self, agreement: Agreement, state: StateDirectory, discovery: Discovery | None, start: Start
    ) -> None:
        """Look for the other peers, and answer them, before there is a swarm."""
        contacts = agreement.contacts
        contacts.transport.introduce(sender=contacts.own.record.peer, plan=contacts.plan.digest)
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
            known=rounds.swarm.known(rounds.plan.rounds),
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
            credentials,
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
        credentials: Credentials | None,
        *,
        met: Sequence[Update],
        formerly: str | None,
        schema: Schema | None,
    ) -> Swarm:
        """Return the swarm. Raises UserError when this peer's model is not the plan's."""
        if plan.model_digest not in (None, own.model):
            raise other_model(own.model, plan.model_digest)
        swarm = Swarm(
            transport=transport,
            plan_digest=plan.digest,
            own=own,
            n=plan.n,
            rounds=plan.rounds,
            settings=plan.network,
            bootstrap=self._settings.bootstrap,
            peers=self._settings.peer,
            remembered=[*state.remembered(), *(update.record for update in met)],
            formerly=formerly,
            schema=schema,
            credentials=credentials,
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
        address = HostPort("127.0.0.1" if host == EVERYWHERE else host, before.ports[0])
        return with_key(address.url, key_of(transport.control))

    def _check(self, plan: Plan, index: int, checkpoint: Checkpoint | None) -> None:
        """Raise UserError or StateError when the plan, whoever sent it, is not for this peer."""
        warn_of_few_files(plan.n)
        self._check_central(plan)
        check_clusters(plan, data=self._settings.data)
        if plan.privacy.enabled:
            check_privacy(plan)
        if checkpoint is not None:
            _check_checkpoint(checkpoint, plan, index, self._settings.state)
            if checkpoint.t >= plan.rounds:
                log.info("already finished: round %d of %d", checkpoint.t, plan.rounds)

    def _check_central(self, plan: Plan) -> None:
        """Raise UserError when a central method lacks its coordinator or its secret here."""
        if plan.traits.is_central and len(self._settings.bootstrap) != 1:
            raise UserError(
                f"the method {plan.method} has one coordinator",
                "start bootstrap --plan FILE, and every peer with its --bootstrap HOST:PORT alone",
            )
        if plan.permutes and self._settings.shared_secret() is None:
            raise UserError(
                "the plan permutes updates by a secret, which this peer has not been given",
                "give every peer, and never the coordinator, the same --secret FILE",
            )

    async def _live(
        self, swarm: Swarm, rounds: GossipRounds | Coordinated, state: StateDirectory
    ) -> Result:
        """Run the rounds beside the tasks that keep the peer reachable; end them with it."""
        async with _hint_at_roles(rounds.learner), _background() as start:
            start(swarm.run(), "swarm")
            start(_remember(state, swarm), "remember")
            try:
                result = await rounds.run()
                if self._observed and result.scores.verdict is not None:
                    await asyncio.sleep(LAST_LOOK)
                return result
            finally:
                # Tell the others while the sockets are still there, but not for long.
                with suppress(TimeoutError, PanmeshError):
                    async with asyncio.timeout(2):
                        await swarm.leave()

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
        from peer.network.mqtt.discovery import Discovery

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
        )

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
        plan = self._plan
        if plan is None and settings.plan is not None:
            plan = Plan.load(settings.plan)
        if plan is not None and index is not None:
            if index >= plan.n:
                raise UserError(f"--index {index} is not in 0..{plan.n - 1}")
        else:
            joined = settings.state / PLAN
            remembered = Plan.load(joined) if joined.exists() else None
            if checkpoint is not None and remembered is not None:
                # It knows all that others could tell, and they may wait for it.
                plan, index = remembered, checkpoint.index
            elif settings.bootstrap or discovery is None:
                plan, index = await self._enrol_at_bootstrap(transport, identity, remembered)
            else:
                plan = plan or remembered or await discovery.plan()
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
        )

    async def _in_worker(self, work: Callable[..., Item], *arguments: Any) -> Item:
        """Run long work in a thread, so that the event loop answers pings meanwhile."""
        return await asyncio.get_running_loop().run_in_executor(self._worker, work, *arguments)

    async def _handle(self, request: Request) -> tuple[Reply, Sequence[Buffer]]:
        """Answer one request. Raises RefusedError."""
        if self._agreement is not None and (answer := self._agreement.handle(request)):
            return answer
        if self._rounds is None or self._journal is None:
            raise RefusedError(Reason.NOT_YET, "starting")
        if isinstance(request, Observe):
            if request.plan != self._rounds.plan.digest:
                raise RefusedError(Reason.PLAN_MISMATCH, f"this is {self._rounds.plan.digest}")
            self._observed = True
            lines = self._journal.after(request.after)
            left_out = tuple(self._rounds.swarm.left_out()[:MAX_UPDATES])
            told = Observed(index=self._rounds.index, size=len(lines), left_out=left_out)
            return told, [lines] if lines else []
        return await self._rounds.handle(request)


@asynccontextmanager
async def _background() -> AsyncIterator[Start]:
    """Yield a function that starts a named task. The tasks end with the block, or end it."""
    tasks: list[asyncio.Task[None]] = []
    try:
        async with asyncio.TaskGroup() as group:
            yield lambda work, name: tasks.append(group.create_task(work, name=name))
            for task in tasks:
                task.cancel()
    except BaseExceptionGroup as failures:
        raise first_failure(failures) from None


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


def _check_learner(
    checkpoint: Checkpoint, learner: Learner, schema: Schema | None, path: Path
) -> None:
    """Raise StateError when the checkpoint's model is not one for these data, or this model."""
    if checkpoint.schema is not None and schema is not None:
        check_schema(checkpoint.schema, schema, path)
    if checkpoint.model.size != learner.manifest.size:
        raise StateError(
            f"the model in {path} has {checkpoint.model.size} values, the model now "
            f"{learner.manifest.size}",
            AS_BEFORE,
        )
    checkpoint.check_frozen(learner.manifest, path)
    layouts = [
        {n: (v.shape, v.dtype) for n, v in state.items() if not n.startswith((FINAL, MAKING))}
        for state in (checkpoint.local, local_state(learner))
    ]
    if layouts[0] != layouts[1]:
        raise StateError(
            f"the model in {path} has other integers, buffers or personal tensors than now",
            AS_BEFORE,
        )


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


def _check_checkpoint(checkpoint: Checkpoint, plan: Plan, index: int, path: Path) -> None:
    if not is_digest_of(checkpoint.plan, plan):
        raise StateError(
            f"{path} belongs to a run of another plan ({checkpoint.plan})",
            "give another --state, or remove this one",
        )
    if checkpoint.index != index:
        raise StateError(f"{path} belongs to peer {checkpoint.index}, this is {index}")
