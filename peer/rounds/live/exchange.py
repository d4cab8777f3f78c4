"""Probe and pull: serve this peer's snapshots, and fetch those of others.

Pull, not push: after its training of round t a peer publishes a snapshot on its `SnapshotStore`;
others ask for the evidence that they need (`SnapshotExchange.probe`) and for the models that they
will use (`SnapshotExchange.pull`). `staleness` bounds the age of an answer. In lockstep (0) the
answer is exactly round t, however long that takes; only peers that membership calls dead or
unreachable are left out, and under a pace those that are late.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

import numpy as np

from peer.aggregation.robust import norm
from peer.base.condition import Condition
from peer.base.files.offload import Offloaded, offload
from peer.base.rng import Purpose, generator
from peer.errors import ForgedError, MisdirectedError, ProtocolError, RefusedError, UnreachableError
from peer.learning.learner import Vector
from peer.matching.accounts import Account
from peer.matching.base import Evidence
from peer.matching.panm.similarity import GradientEvidence
from peer.matching.panm.sketch import CountSketch, expand, shorten
from peer.matching.registry import is_algorithm
from peer.network.security.limits import Allowance
from peer.network.security.offences import Offence
from peer.network.swarm.swarm import Swarm
from peer.network.transport.strain import time_limit
from peer.network.transport.transport import Transport
from peer.network.wire.changes import Packed
from peer.network.wire.fields import MAX_UPDATES, Reason, State
from peer.network.wire.messages import (
    Confer,
    Consult,
    Lookup,
    Model,
    Probe,
    Pull,
    ReplyT,
    Request,
    Response,
    Sketches,
    Summary,
)
from peer.network.wire.named_arrays import Arrays, NamedArrays, PullArrays, most_bytes
from peer.network.wire.quantisation import Rounded, vector_of
from peer.network.wire.vectors import INLINE, WIDTH, encode_vector, receive_vector
from peer.plan import Plan
from peer.rounds import account_messages, rules
from peer.rounds.bases import Bases
from peer.rounds.directory import Entry, collect, read_entries, reply_with
from peer.rounds.finisher import PLAIN, Experience, Finisher
from peer.rounds.live.algorithm_messages import AlgorithmMessages, Delivery
from peer.rounds.live.barrier import Barrier
from peer.rounds.live.company import Company, Rest
from peer.rounds.live.pulls import Pulls, Received
from peer.rounds.live.snapshots import PATIENCE, Snapshot, SnapshotStore
from peer.rounds.live.transfers import SILENCE, Arrival, Transfers

if TYPE_CHECKING:
    from peer.network.security.membership_file import Credentials

PULLS_AT_ONCE = 4
"""Models in flight towards one peer: more only compete for its link and memory."""

MISDIRECTIONS = 2
"""Answers of another than who was asked after which a peer is asked once more in a round."""

Item = TypeVar("Item")


@dataclass(frozen=True)
class Probed:
    """The answer to a probe: the sketches of g and h, [buckets] each, and the snapshot's round.

    `short`: it is an entry of the directory, which has a rounded sketch of h and none of g.
    `relayed`: another peer has passed it on.
    """

    sketches: GradientEvidence
    round: int
    short: bool = False
    relayed: bool = False

    @classmethod
    def of(cls, entry: Entry) -> Probed:
        """Return what an entry of the directory tells."""
        h = expand(np.frombuffer(entry.sketch, np.int8))
        return cls(GradientEvidence(h[:0], h), entry.round, short=True, relayed=entry.relayed)


@dataclass
class Tally:
    """Counts of a round's exchanges: all, those longer than one `PATIENCE`, those given up."""

    exchanges: int = 0
    late: int = 0
    missing: int = 0


@dataclass
class _Followed:
    """The answers, by peer, that made-up rounds use again. `keep` may move a vector to disk."""

    keep: Callable[[Vector], Vector]
    probes: dict[int, Probed] = field(default_factory=dict)
    models: dict[int, Received] = field(default_factory=dict)

    def add(self, index: int, received: Received) -> None:
        """Keep a peer's model."""
        gradient = None if received.gradient is None else self.keep(received.gradient)
        model = received.model if isinstance(received.model, Rounded) else self.keep(received.model)
        self.models[index] = replace(received, model=model, gradient=gradient)


class SnapshotExchange:
    """Probe and pull for one peer, both sides."""

    def __init__(
        self,
        *,
        plan: Plan,
        transport: Transport,
        swarm: Swarm,
        snapshots: SnapshotStore,
        initial: Vector,
        trainable: int,
        samples: int,
        folder: Path | None = None,
        credentials: Credentials | None = None,
        finisher: Finisher = PLAIN,
        condition: Condition | None = None,
        bases: Bases | None = None,
    ) -> None:
        """`folder`: where large snapshots are kept; in memory if not given. The `condition` is told
        when models are under way."""
        self._plan = plan
        self._transport = transport
        self._swarm = swarm
        self._snapshots = snapshots
        self._trainable = trainable
        self.samples = samples
        self._folder = folder
        self._finisher = finisher
        self._credentials = credentials
        self._buckets = plan.sketch_buckets(trainable)
        self._sketch = CountSketch(trainable, self._buckets, plan.seed)
        self._start = initial[:trainable]
        self._initial_norm = norm(initial)
        self._followed: _Followed | None = None
        self._pulls = asyncio.Semaphore(PULLS_AT_ONCE)
        self._deadline = 0.0
        self.barrier = Barrier(plan, swarm, snapshots, self._ask, self._is_moving)
        self._bases = bases or Bases(self._start, initial.size, plan.network.history)
        self._transfers = Transfers(condition or Condition())
        self._models = Pulls(
            plan, swarm, self._ask,
            initial=self._start, size=initial.size, bases=self._bases, transfers=self._transfers,
        )  # fmt: skip
        values = initial.size + (trainable if plan.matching.evidence == "exact" else 0)
        size = values * WIDTH[plan.network.precision]
        self._messages: AlgorithmMessages | None = None
        if is_algorithm(plan.method):
            self._messages = AlgorithmMessages(
                swarm, self._ask, self._transfers, trainable, plan.network.norm_limit
            )
            size = most_bytes(trainable)
        transport.allow(Allowance.of_snapshots(size, plan.network.history))
        self.tally = Tally()
        self.was_gone = False
        """Whether a peer has refused something of this round, since it no longer has it."""
        self.company: Company | None = None
        """What lets the device rest while it is cut off. Without it, exchanges come back empty."""

    def follow(self) -> None:
        """From now on take the newest snapshot of each peer, and fetch it only once."""
        self._followed = _Followed(self._on_disk)

    def _on_disk(self, vector: Vector) -> Vector:
        """Return the same vector [e]; a large one is moved to disk, and mapped while it is read."""
        kept = None if self._folder is None else offload(vector.data, self._folder)
        return kept.vector() if isinstance(kept, Offloaded) else vector

    def stop_following(self) -> None:
        """Ask for the snapshots of each round again."""
        self._followed = None

    @property
    def _staleness(self) -> int | None:
        staleness = self._plan.network.staleness
        return None if staleness == "async" or self._followed else staleness

    def begin_round(self) -> None:
        """Reset the counts, and start the `round_timeout` of all exchanges of a round."""
        self.tally, self.was_gone = Tally(), False
        self._transfers.end_all(silent_for=self._plan.network.round_timeout)
        self._deadline = asyncio.get_running_loop().time() + self._plan.network.round_timeout

    def snapshot(
        self,
        t: int,
        before: Vector,
        after: Vector,
        evidence: Evidence,
        rounded: Rounded | None = None,
    ) -> tuple[Snapshot, GradientEvidence | None]:
        """Return the snapshot of round `t` from w^{t-1} and w^{t-1/2}, both [e], and this peer's
        own evidence for gradient-based similarity, if the matcher needs it. `rounded`: the integers
        of `after`, if it is quantised."""
        model: memoryview | Offloaded | Packed
        if rounded is None:
            model = self._kept(after)
        else:
            sends_changes = self._plan.sends_changes
            model = self._bases.publish(t, rounded) if sends_changes else rounded.encoded()
        if not rules.compares_updates(evidence):
            return Snapshot(t, model, memoryview(b""), None), None
        trained = after[: self._trainable]
        if evidence is Evidence.DIRECTION:
            entry = Entry(t, shorten(self._sketch.apply(trained, self._start)).tobytes())
            own = {self._swarm.own.record.index: entry.signed(self._plan.digest, self._credentials)}
            return Snapshot(t, model, memoryview(b""), None, own), Probed.of(entry).sketches
        if not rules.sketches(self._plan, evidence):
            g, h = trained - before[: self._trainable], self.drift(after)
            return Snapshot(t, model, self._kept(g), None), GradientEvidence(g, h)
        g = self._sketch.apply(trained, before[: self._trainable])
        sketches = GradientEvidence(g, self._sketch.apply(trained, self._start))
        return Snapshot(t, model, memoryview(b""), sketches), sketches

    def _kept(self, vector: Vector) -> memoryview | Offloaded:
        """Return a vector [e] as a snapshot keeps it."""
        encoded = encode_vector(vector, self._plan.network.precision)
        return encoded if self._folder is None else offload(encoded, self._folder)

    def drift(self, model: Vector) -> Vector:
        """Return h = w - w_0 [trainable] of a model [e]."""
        return model[: self._trainable] - self._start

    def serve(self, on_asked: Callable[[int], None]) -> None:
        """Answer others from now on; `on_asked` gets the round of every snapshot that they want."""
        self._on_asked, router = on_asked, self._transport.router
        self.barrier.serve(router)
        if self._plan.by_sums:
            return
        router.add(Consult, self._answer_consult)
        if self._messages is not None:
            router.add(PullArrays, self._answer_for_algorithm)
            return
        router.add(Confer, self._answer_confer)
        router.add(Probe, self._answer_probe)
        router.add(Lookup, self._answer_lookup)
        router.add(Pull, self._answer_pull)

    async def _snapshot_for(self, request: Probe | Lookup | Pull | Confer | Consult) -> Snapshot:
        self._on_asked(request.round)
        return await self._snapshots.get(request.round, request.staleness, request.wait)

    async def _answer_probe(self, request: Probe) -> Response:
        snapshot = await self._snapshot_for(request)
        if snapshot.sketches is None:
            raise RefusedError(Reason.BAD_REQUEST, "this plan has no sketches")
        reply = Sketches(round=snapshot.t, buckets=self._buckets)
        return reply, [encode_vector(sketch, "float32") for sketch in snapshot.sketches]

    async def _answer_lookup(self, request: Lookup) -> Response:
        return reply_with((await self._snapshot_for(request)).directory, request)

    async def _answer_pull(self, request: Pull) -> Response:
        snapshot = await self._snapshot_for(request)
        if not snapshot.offers_model:
            raise RefusedError(Reason.GONE, "its training has diverged")
        return await self._models.answer(request, snapshot, self.samples)

    async def _answer_for_algorithm(self, request: PullArrays) -> Response:
        assert self._messages is not None
        snapshot = await self._snapshots.get(request.round, 0, request.wait)
        return await self._messages.answer(request, snapshot)

    async def _answer_confer(self, request: Confer) -> Response:
        if (account := (await self._snapshot_for(request)).account) is None:
            raise RefusedError(Reason.BAD_REQUEST, "this round has no account")
        return account_messages.to_wire(account)

    async def _answer_consult(self, request: Consult) -> Summary:
        snapshot = await self._snapshot_for(request)
        return Summary(**self._finisher.to_wire(snapshot.summary))

    async def gather(
        self, indices: Iterable[int], fetch: Callable[[int], Awaitable[Item | None]]
    ) -> dict[int, Item]:
        """Return {index: result of `fetch`} of the peers that answered, in index order.

        While the device is cut off from all others, it rests and then asks again.
        """
        ordered = sorted(indices)
        rest = Rest(self._plan, self._snapshots.status.finished + 1)
        while not (found := await self._gathered(ordered, fetch)):
            if not (ordered and self.company and await self.company.has_rested(rest)):
                break
            self._deadline = asyncio.get_running_loop().time() + self._plan.network.round_timeout
        self.tally.exchanges += len(ordered)
        self.tally.missing += len(ordered) - len(found)
        return found

    async def _gathered(
        self, indices: list[int], fetch: Callable[[int], Awaitable[Item | None]]
    ) -> dict[int, Item]:
        async with asyncio.TaskGroup() as group:
            tasks = {
                j: group.create_task(self._swarm.unless_passed_over(j, fetch), name=f"fetch-{j}")
                for j in indices
            }
        return {j: item for j, task in tasks.items() if (item := task.result()) is not None}

    async def probe(self, index: int, t: int) -> Probed | None:
        """Return the sketches of g and h of peer `index` in round `t`, or None."""

        async def ask() -> Probed:
            reply, chunks = await self._ask(
                index,
                "control",
                Probe(round=t, staleness=self._staleness, wait=self._wait),
                8 * self._buckets,
            )
            if reply.buckets != self._buckets:
                raise ProtocolError("not the sketches that were asked for")
            self._check_round(reply.round, t)
            both = await receive_vector(
                chunks, 2 * self._buckets, "float32", self._plan.network.norm_limit * 2
            )
            sketches = GradientEvidence(both[: self._buckets], both[self._buckets :])
            return Probed(sketches, reply.round)

        known = self._followed.probes if self._followed else {}
        if index not in known and (probed := await self._persist(index, "probe", ask)):
            known[index] = probed
        return known.get(index)

    async def receive(self, senders: Iterable[int], t: int) -> dict[int, Arrays]:
        """Return the messages of an algorithm that arrive from `senders` in round `t`."""
        messages = self._messages
        assert messages is not None

        async def attempt(index: int, arrival: Arrival) -> Delivery:
            async with self._pulls:
                return await messages.fetch(index, t, self._wait, arrival)

        async def fetch(index: int) -> Delivery | None:
            try:
                return await self._persist(index, "pull", partial(attempt, index, Arrival()))
            finally:
                self._transfers.end(index)

        found = await self.gather(senders, fetch)
        return {j: message for j, (message,) in found.items() if message is not None}

    async def confer(self, index: int, t: int) -> Account | None:
        """Return the account of peer `index` in round `t`, or None."""

        async def ask() -> Account:
            request = Confer(round=t, staleness=self._staleness, wait=self._wait)
            reply, chunks = await self._ask(index, "data", request, account_messages.MOST_BYTES)
            self._check_round(reply.round, t)
            return account_messages.from_wire(reply, chunks)

        return await self._persist(index, "pull", ask)

    async def consult(self, index: int, t: int) -> list[Experience] | None:
        """Return the summary of peer `index` in round `t` if it gives one; None without a reply."""

        async def ask() -> list[Experience]:
            request = Consult(round=t, staleness=self._staleness, wait=self._wait)
            reply, _ = await self._ask(index, "control", request, 0)
            return [] if (summary := self._finisher.from_wire(reply)) is None else [summary]

        return await self._persist(index, "pull", ask)

    async def read_directory(self, wanted: Sequence[int], own: Snapshot) -> dict[int, Probed]:
        """Return the entries of `wanted` for the round of this peer's snapshot, by owner.

        The snapshot keeps those of its round, to pass them on.
        """

        async def look_up(asked: Sequence[int], others: Sequence[int]) -> dict[int, Entry]:
            replies = await self.gather(asked, lambda j: self._look_up(j, own.t, others))
            found = {j: entry for entries in replies.values() for j, entry in entries.items()}
            own.directory.update({j: entry for j, entry in found.items() if entry.round == own.t})
            return found

        index = self._swarm.own.record.index
        rng = generator(self._plan.seed, Purpose.DIRECTORY, index=index, t=own.t)
        entries = await collect(wanted, look_up, rng, gossip=self._credentials is not None)
        return {j: Probed.of(entry) for j, entry in entries.items()}

    async def _look_up(self, index: int, t: int, others: Sequence[int]) -> dict[int, Entry] | None:
        """Return the entry of peer `index` and those that it has of `others`, or None."""
        size, more = 1 + self._buckets, tuple(others[: MAX_UPDATES - 1])

        async def ask() -> dict[int, Entry]:
            request = Lookup(round=t, staleness=self._staleness, wait=self._wait, others=more)
            reply, chunks = await self._ask(index, "data", request, size * (1 + len(more)))
            entries = read_entries(reply, chunks, [index, *more], size)
            self._check_round(entries[index].round, t)
            if entries[index].round <= t - rules.slack(self._plan.network):
                entries = {index: entries[index]}  # a slow peer does not speak for faster ones
            if self._credentials is None:
                return entries
            digest = self._plan.digest
            signers = {j: entry.signer(digest, self._credentials) for j, entry in entries.items()}
            # An index may have changed hands: another's valid signature is no offence.
            return {
                j: entry
                for j, entry in entries.items()
                if (owner := self._swarm.member(j)) and owner.record.peer == signers[j]
            }

        return await self._persist(index, "probe", ask)

    async def pull(
        self,
        index: int,
        t: int,
        *,
        gradient: bool = False,
        probed: Probed | None = None,
        newest: bool = False,
    ) -> Received | None:
        """Return the model of peer `index` in round `t` (with g if asked for), or None.

        The model must not be older than the `probed` evidence, and must agree with it if both are
        of one round. A newer model (not in lockstep) has no evidence to compare with. `newest`
        takes the peer's newest snapshot, and waits no longer than for any answer.
        """
        staleness = None if newest else self._staleness
        request = Pull(round=t, staleness=staleness, wait=self._wait, gradient=gradient)
        check_round = partial(self._check_round, wanted=t, newest=newest)
        arrival = Arrival()

        async def fetch() -> Received:
            async with self._pulls:
                return await self._models.fetch(index, request, arrival, check_round)

        async def ask() -> Received:
            kept = self._followed.models.get(index) if self._followed else None
            if kept and gradient and kept.gradient is None:
                kept = None
            if kept and probed and kept.round < probed.round:
                kept = None
            received = kept or await fetch()
            if probed is not None:
                await self._check_evidence(index, vector_of(received.model), received.round, probed)
            if self._followed and not kept:
                await asyncio.to_thread(self._followed.add, index, received)
            return received

        try:
            return await self._persist(index, "pull", ask, newest=newest)
        finally:
            self._transfers.end(index)

    def _is_moving(self, _overdue: float = 0.0) -> bool:
        """Tell whether a model may be under way, so that no time limit ends a wait."""
        silence = SILENCE * self._plan.network.request_timeout
        return self._transfers.has_moved(silence) or self._transfers.others_may_move

    @property
    def _wait(self) -> float:
        return min(PATIENCE, self._plan.network.request_timeout / 2)

    async def _ask(
        self, index: int, channel: str, request: Request[ReplyT], max_payload: int
    ) -> tuple[ReplyT, list[memoryview]]:
        member = self._swarm.member(index)
        if member is None or member.state in (State.DEAD, State.LEFT):
            raise RefusedError(Reason.GONE, "no longer a member")
        if self._swarm.is_unreachable(index):
            raise RefusedError(Reason.UNREACHABLE, "nobody answers where it says that it is")
        address = member.record.control if channel == "control" else member.record.data
        try:
            reply, chunks = await self._transport.request(
                address,
                request,
                timeout=self._plan.network.request_timeout,
                max_payload=max_payload,
                of=member.record.peer,
            )
        except UnreachableError as error:
            self._swarm.unreachable(index, address, error)
            raise
        self._swarm.answered(index, address)
        if isinstance(reply, Sketches | Model | NamedArrays):
            self.barrier.note_finished(member.record, reply.round - 1)
        return reply, chunks

    async def _persist(
        self, index: int, kind: str, ask: Callable[[], Awaitable[Item]], *, newest: bool = False
    ) -> Item | None:
        """Return the result of `ask`, repeated as long as the mode allows; then None.

        In lockstep a live peer gets the round's `round_timeout`; in other modes, for the `newest`
        snapshot, or if it is overdue, one `request_timeout`. Neither ends while a model is under
        way. An invalid answer ends the repetition.
        """
        now = asyncio.get_running_loop().time()
        end = now + self._plan.network.request_timeout
        patient = self._staleness == 0 and not newest and (index, kind) not in self.barrier.overdue
        if patient:
            end = max(end, self._deadline)
        try:
            async with time_limit(end - now, self._is_moving) if patient else nullcontext():
                item = await self._ask_until(end, index, ask, newest=newest)
        except TimeoutError:
            if patient:
                self.barrier.give_up(index, kind)
            return None
        if item is not None:
            self.barrier.overdue -= {(index, kind), (index, "await")}
        return item

    async def _ask_until(
        self, end: float, index: int, ask: Callable[[], Awaitable[Item]], *, newest: bool
    ) -> Item | None:
        """Return the result of `ask`; None when repeating is useless. Raises TimeoutError at `end`
        (event loop time)."""
        lockstep = self._staleness == 0 and not newest
        was_late, misdirected = False, 0
        while asyncio.get_running_loop().time() < end or self._is_moving():
            pause = 0.2
            try:
                return await ask()
            except ProtocolError as error:
                forged = isinstance(error, ForgedError)
                offence = Offence.FORGED if forged else Offence.MALFORMED
                self._swarm.misbehaved(index, str(error), offence)
                return None
            except RefusedError as refusal:
                self.was_gone |= refusal.reason == Reason.GONE
                if refusal.reason not in (Reason.NOT_YET, Reason.BUSY):
                    return None
                is_cut = self._transfers.has_moved(math.inf, index)
                if not (lockstep or newest or is_cut) and self._staleness is None:
                    return None
            except UnreachableError as error:
                if not lockstep:
                    return None
                if isinstance(error, MisdirectedError):
                    # As long as a model, and at once: membership gets a moment to find out.
                    misdirected += 1
                    if misdirected > MISDIRECTIONS:
                        return None
                    pause = 2.0
            if not was_late:
                self.tally.late += 1
                was_late = True
            await self._swarm.changed(pause)
        raise TimeoutError

    def _check_round(self, got: int, wanted: int, *, newest: bool = False) -> None:
        """Raise ProtocolError for a snapshot of an impossible round, or, unless the `newest` was
        asked for, of one that the plan's staleness excludes."""
        if got > self._plan.horizon:
            raise ProtocolError(f"a snapshot of round {got} of {self._plan.horizon}")
        if self._staleness is not None and not newest:
            latest = wanted if self._staleness == 0 else got
            if not wanted - self._staleness <= got <= latest:
                raise ProtocolError(f"a snapshot of round {got}, not {wanted}")

    async def _check_evidence(self, index: int, model: Vector, t: int, probed: Probed) -> None:
        """Raise ProtocolError when a peer's model [e] of round t does not fit its evidence.

        Nobody is blamed for a relayed entry: the peer itself is asked again, and its answer counts.
        """
        try:
            if t < probed.round:
                raise ProtocolError(f"a model of round {t}, older than its sketch")
            if t == probed.round:
                await self._check_sketch(model, probed)
        except ProtocolError:
            if not probed.relayed:
                raise
            entry = (await self._look_up(index, t, []) or {}).get(index)
            if entry is None:
                raise RefusedError(Reason.GONE, "its entry of the directory") from None
            if entry.round == t:
                await self._check_sketch(model, Probed.of(entry))

    async def _check_sketch(self, model: Vector, probed: Probed) -> None:
        """Raise ForgedError when a pulled model [e] contradicts the sketch of h that came before.

        g has no such check: only its owner knows w^{t-1}.
        """
        if model.size <= INLINE:
            differs = self._differs(model, probed)
        else:
            differs = await asyncio.to_thread(self._differs, model, probed)
        if differs:
            raise ForgedError("the model contradicts its sketch")

    @cached_property
    def _sketch_of_start(self) -> Vector:
        return self._sketch.apply(self._start)

    def _differs(self, model: Vector, probed: Probed) -> bool:
        trained = model[: self._trainable]
        # The model's h carries the wire's rounding error; the sketch does not.
        rounding = {"float32": 1e-5, "float16": 1e-3, "bfloat16": 8e-3}[
            self._plan.network.precision
        ]
        tolerance = 4 * rounding * self._initial_norm
        if not probed.short:  # an honest peer passes this quicker check, but it convicts nobody
            rough = self._sketch.roughly(trained) - self._sketch_of_start
            if norm(rough, probed.sketches.h) <= tolerance:
                return False
        h = self._sketch.apply(trained, self._start)
        difference = norm(h, probed.sketches.h)
        if probed.short:
            difference -= 2 * norm(h, expand(shorten(h)))
        if difference <= tolerance:
            return False
        scale = self._initial_norm + norm(trained, self._start)
        return difference > 4 * rounding * scale + 1e-6
