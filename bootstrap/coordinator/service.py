"""The central coordinator, live: FedAvg, IFCA and CFL over the wire.

Contract. Peers report again and again (`Report`): the task that they have finished, and that they
want the next. The answer (`Assignment`) waits a little for a task. Vectors are fetched, never
pushed: peers fetch the models of a version here, and the coordinator fetches a peer's result from
it, checks it, and counts any fault as that peer's. The tasks come from
`bootstrap.methods.exchanges`.

Who takes part, who is waited for and till when is decided by `bootstrap.coordinator.decisions`. Who
answers what it must not, again and again, is left out for a while: neither asked nor waited for. A
round is finished once it is on the disk; only then do peers hear of it, so no peer is ever ahead of
a coordinator that was started again with its state. One that has lost its state refuses peers that
are ahead, and says so. In a rolling plan it then catches up with them.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from bootstrap.coordinator.ahead import PeersAhead
from bootstrap.coordinator.decisions import Client, Decisions, OpenExchange, RoundResult
from bootstrap.coordinator.latecomers import Latecomers
from bootstrap.coordinator.rows import RoundRows
from bootstrap.coordinator.store import CoordinatorStore, Layout, Saved
from bootstrap.coordinator.stragglers import Stragglers
from bootstrap.coordinator.summaries import Summaries
from bootstrap.methods.exchanges import (
    Answers,
    Exchange,
    Exchanges,
    Method,
    Outcome,
    Round,
    advance,
    new_method,
)
from peer.base.condition import Condition
from peer.base.quorum import Quorum
from peer.base.tasks import wait_at_most
from peer.errors import ProtocolError, RefusedError, UnreachableError
from peer.learning.learner import Vector
from peer.metrics.formatting import round_of
from peer.network.security.limits import Allowance
from peer.network.security.offences import Offence
from peer.network.swarm.reputation import Reputation
from peer.network.transport.transport import Transport
from peer.network.wire.address import deserted
from peer.network.wire.coding import split
from peer.network.wire.counters import Fault
from peer.network.wire.fields import Buffer, PeerRecord, Reason, Task, Work
from peer.network.wire.messages import Assignment, Fetch, Parcel, Report, Response
from peer.network.wire.vectors import WIDTH
from peer.plan import Plan
from peer.plan.quorum import quorum_of_round
from peer.rounds.assignment import ClusterAssignment
from peer.rounds.feedback import base_of_result
from peer.rounds.live.exchange import PULLS_AT_ONCE
from peer.rounds.live.pace import Pace
from peer.rounds.live.parcels import Expected, Offer, Parcels
from peer.rounds.live.snapshots import RESTING_PATIENCE
from peer.rounds.summary_messages import from_wire, to_wire

log = logging.getLogger(__name__)

MAX_VALUES = 2**28
"""Values of the largest model that is coordinated: 1 GiB, and a multiple of it is held."""
RETURN = 20.0
"""Seconds that a restarted coordinator waits for those that were there before."""
AHEAD = 20.0
"""Seconds for which nothing is started anew after a report of a peer that is ahead."""
SILENCE = 2.0
"""Seconds without a report after which one that is waited for is looked at: does it live?"""
LOOKED_AT = 16
"""Peers that are looked at a second."""


@dataclass(frozen=True)
class _Contact:
    """Where a peer answers, and when its last report came."""

    record: PeerRecord
    heard: float


class Coordinator:
    """Coordinates the peers of `plan` while `run` runs; `report` and `fetch` answer them.

    Args:
        transport: asks peers; its data socket is where models are fetched.
        present: returns the id of the present peer of an index, None without one.
        lost: called with the index of a peer that is gone.
        hangs: tells whether the peer of an index has said that its training seems to hang.
        state: directory for the state across restarts and for the run's rows; None keeps nothing.

    Raises StateError when the directory's content is damaged.
    """

    def __init__(
        self,
        plan: Plan,
        *,
        transport: Transport,
        present: Callable[[int], str | None],
        lost: Callable[[int], None],
        hangs: Callable[[int], bool],
        state: Path | None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.plan = plan
        self._transport = transport
        self._present = present
        self._lost = lost
        self._clock = clock
        self._reputation = Reputation(transport, plan.network.ban_score, clock)
        self._contacts: dict[int, _Contact] = {}
        self._decisions = Decisions(plan, is_barred=self._is_barred)
        self._stragglers = Stragglers(self._decisions, hangs)
        self._summaries = Summaries(plan)
        self._layout: Layout | None = None
        self._expected: tuple[int, ...] = ()
        self._assignment = b""
        self._offers: dict[int, Offer] = {}
        self._parcels = Parcels(plan, Condition())
        self._pulls = asyncio.Semaphore(PULLS_AT_ONCE)
        self._late_pulls = asyncio.Semaphore(1)
        self._ahead = PeersAhead()
        self._pace = Pace(plan)
        self._latecomers = Latecomers(plan, self._pace, present, lambda: self.finished)
        self._changed = asyncio.Event()
        self._turn = 0
        self.summed_up = False
        """Whether the last round was closed by those who were there, and their summary written."""
        self._store = None if state is None else CoordinatorStore(state, plan)
        self._rows = None if state is None else RoundRows(state, plan)
        self._resume()

    @property
    def finished(self) -> int:
        """The last finished round."""
        return self._decisions.finished

    @property
    def method(self) -> Method | None:
        """The method, once the federation has begun."""
        return self._decisions.method

    def _resume(self) -> None:
        saved = None if self._store is None else self._store.load()
        if saved is None:
            return
        self._settle_on(saved.layout)
        decisions, self._expected = self._decisions, saved.present
        decisions.method, decisions.owners = saved.method, saved.owners
        self._tell(decisions.closing_of(saved.assignment, (), self._clock()))
        self._publish()
        if self._rows is not None:
            self._rows.resume(self.finished, saved.assignment)
        log.info("resuming after round %s", round_of(self.plan, self.finished))

    # What peers ask.

    async def report(self, request: Report) -> Response:
        """Take in a peer's report and return its task. Raises RefusedError."""
        record, status = request.update.record, request.update.status
        self._agree(request)
        if status.finished > self.finished:
            self._ahead.hear(record.index, status.finished, self._clock())
            self._pace.hurry_to_renewal(self.finished + 1)
            self._notify()
            remedy = "start it with the --state it had, or everybody with a new one"
            self._transport.blame(
                Fault.CONTENT, "behind",
                f"peer {record.index} has finished round {status.finished}, this coordinator knows "
                f"of {self.finished}: its state was lost or is an old one; "
                f"{'it will catch up' if self.plan.rolls else remedy}",
            )  # fmt: skip
            raise RefusedError(Reason.BEHIND, f"round {self.finished} was the last finished here")
        self._latecomers.hurry_for(record, status.finished)
        self._contacts[record.index] = _Contact(record, self._clock())
        client = Client(record.peer, request.samples, status.finished)
        self._decisions.report(record.index, client)
        try:
            self._summaries.take(record.index, status.finished, from_wire(request))
        except ProtocolError as error:
            self._transport.blame(Fault.CONTENT, "summary", f"peer {record.index}: {error}")
        self._take_answer(record, request)
        self._stragglers.hear(record.index, request.done, self._clock())
        if self._rows is not None:
            self._rows.add(status.finished, record.index, status.accuracy, status.score)
        self._notify()
        await self._wait_for_task(record, request.wait)
        task = self._task_of(record)
        self._stragglers.give(record.index, task, self._clock())
        chunks: Sequence[Buffer] = ()
        pooled = None
        if task is not None and task.work is Work.CLOSE:
            chunks, pooled = tuple(split(self._assignment)), self._summaries.pooled(task.round)
        port = self._transport.ports[-1]
        return Assignment(data_port=port, task=task, **to_wire(pooled)), chunks

    async def fetch(self, request: Fetch) -> Response:
        """Return a model. Raises RefusedError."""
        if (begun := self._parcels.begun(request)) is not None:
            return self._parcels.answer(request, begun)
        version, models = self._decisions.version, self._decisions.models
        if request.round != version:
            raise RefusedError(Reason.GONE, f"the models here are those of round {version}")
        if request.number not in models:
            raise RefusedError(Reason.BAD_REQUEST, f"there is no model {request.number}")
        model = models[request.number]
        if model is None:
            return Parcel(round=request.round, number=request.number, size=0), ()
        if request.number not in self._offers:
            assert self.method is not None
            sent = self.method.rounded.as_sent(request.number, model)
            self._offers[request.number] = Offer(self.plan, sent)
        return self._parcels.answer(request, self._offers[request.number])

    def _agree(self, request: Report) -> None:
        """Compare a peer's model and secret with the others'. Raises RefusedError.

        The first report decides; while nothing is computed from it and no peer that agrees with it
        is present, another report may decide again.
        """
        record = request.update.record
        said = Layout(
            model=record.model,
            size=request.size,
            trainable=request.trainable,
            fingerprint=request.fingerprint,
        )
        if said.model_copy(update={"model": ""}) == self._layout:
            self._layout = said
        if said == self._layout:
            return
        if said.size > MAX_VALUES or said.trainable > said.size:
            raise RefusedError(Reason.MODEL_MISMATCH, f"a model of {said.size} values")
        if bool(said.fingerprint) != self.plan.permutes:
            raise RefusedError(Reason.PERMUTATION_MISMATCH, "the plan says who permutes")
        if self._layout is None or (self.method is None and not self._there(but=record.index)):
            self._settle_on(said)
            self._contacts.clear()
            self._decisions.clients.clear()
            self._decisions.set_present(())
            return
        if said.fingerprint != self._layout.fingerprint:
            raise RefusedError(
                Reason.PERMUTATION_MISMATCH, "the others permute by another secret than this peer"
            )
        raise RefusedError(
            Reason.MODEL_MISMATCH,
            f"the federation's hash is {self._layout.model}, of {self._layout.size} values",
        )

    def _settle_on(self, layout: Layout) -> None:
        """Take a model for everybody's, and let each of them fetch all models of a version."""
        self._layout = layout
        size = self.plan.c * layout.size * WIDTH[self.plan.network.precision]
        self._transport.allow(Allowance.of_snapshots(size, 1))

    def _task_of(self, record: PeerRecord) -> Task | None:
        """Return what a peer is to do now, unless another has reported under its index since."""
        contact = self._contacts.get(record.index)
        if contact is None or contact.record.peer != record.peer:
            return None
        return self._stragglers.task_of(record.index)

    def _take_answer(self, record: PeerRecord, request: Report) -> None:
        """Take in what a peer says that it has done, if that is what it was to do."""
        opened, index, task = self._decisions.opened, record.index, request.done
        if task is not None and self._stragglers.expects(index, task):
            opened = self._stragglers.late
        elif opened is None or task is None or not self._decisions.expects(index, task):
            return
        if request.failed:
            self._answer(opened, index, None)
        elif task.work is Work.TRAIN:
            opened.collecting.add(index)
            self._collectors.create_task(
                self._collect(opened, record, task), name=f"collect-{index}"
            )
        elif request.choice in self._decisions.models:
            self._answer(opened, index, request.choice)
        else:
            # Without keys others can report in its name.
            offence = Offence.MALFORMED if self._transport.proves_senders else None
            self._reputation.misbehaved(record, f"chose {request.choice}", offence)
            self._answer(opened, index, None)

    def _answer(self, opened: OpenExchange, index: int, answer: Vector | int | None) -> None:
        if opened is self._stragglers.late:
            opened.answers[index] = answer
            if answer is not None:
                self._latecomers.hurry_one_round()
        else:
            self._decisions.answer(opened, index, answer)
        self._notify()

    async def _collect(self, opened: OpenExchange, record: PeerRecord, task: Task) -> None:
        """Fetch what a peer made; when it cannot be reached, its next report is another chance."""
        try:
            vector = await self._pull(record, task)
        except ProtocolError as error:
            self._reputation.misbehaved(record, str(error), Offence.MALFORMED)
            self._answer(opened, record.index, None)
        except (UnreachableError, RefusedError) as error:
            log.debug("peer %d: %s", record.index, error)
        else:
            self._answer(opened, record.index, vector)
        finally:
            opened.collecting.discard(record.index)
            self._notify()

    async def _pull(self, record: PeerRecord, task: Task) -> Vector:
        """Return what a peer made of a task [e], checked. Raises what a request does."""
        assert self._layout is not None
        assert task.model is not None
        network, layout, base = self.plan.network, self._layout, None
        if self.plan.central.quantisation:
            model = self._decisions.models.get(task.model)
            base = None if model is None else base_of_result(self.plan, model)
        expected = Expected(layout.size, layout.trainable, network.norm_limit, base)

        async def ask(request: Fetch, most: int) -> tuple[Parcel, list[memoryview]]:
            seconds = network.request_timeout
            return await self._transport.request(
                record.data, request, timeout=seconds, max_payload=most, of=record.peer
            )

        # The overdue do not keep those who deliver waiting.
        late = self._decisions.is_overdue(record.index)
        async with self._late_pulls if late else self._pulls:
            request = Fetch(round=task.round, number=task.model)
            vector = await self._parcels.fetch(record.index, ask, request, expected)
        if vector is None:
            raise ProtocolError("not the vector that was asked for")
        return vector

    # The rounds.

    async def run(self) -> None:
        """Run every round that is left, then receive newcomers, until cancelled."""
        async with asyncio.TaskGroup() as self._collectors:
            self._collectors.create_task(self._look_after(), name="look-after")
            await self._begin()
            self._pace.hurry(1)
            while self.finished < self.plan.last:
                await self._pace.rest(self.finished + 1)
                await self._round()
            await self._closed_by_all()
            while True:
                await self._receive()

    async def _begin(self) -> None:
        """Wait until the federation is there, and settle on its method."""
        if self.method is not None:
            began = self._clock()
            quorum = Quorum(0, full=len(self._expected), patience=RETURN)
            while not quorum.is_met(
                len({*self._expected} & {*self._there()}), self._clock() - began
            ):
                await self._change(0.5)
            return
        noted = -math.inf
        # Those who are ahead of a lost state keep what they have: it may be found again.
        quorum = Quorum(self.plan.quorum, patience=AHEAD)
        while self._layout is None or not (
            quorum.is_met(len(self._there()), self._clock() - self._ahead.heard_at) or self._front()
        ):
            if self._clock() >= noted + 15:
                log.info(
                    "waiting for the start: %d of %d present", len(self._there()), quorum.least
                )
                noted = self._clock()
            await self._change(1.0)
        layout = self._layout
        self._decisions.method = new_method(self.plan, layout.size, layout.trainable)
        await self._save(ClusterAssignment({}))
        self._publish()

    def _front(self) -> int:
        """Return the round that most peers have finished, if that is one to skip to; else 0."""
        if not self.plan.rolls:  # too few rounds may be left to make up for old models
            return 0
        front = self._ahead.front(self.finished, self._there(), self._clock())
        return front if front < self.plan.last else 0

    async def _skip_to(self, t: int) -> None:
        """Go on after round t with the models of an old state, and soon learn what they lack."""
        assert self.method is not None
        log.warning("this state is older than the peers'; going on after their round %d", t)
        self.method.version = min(self.plan.periods.end_of(t), self.plan.last - 1)
        self._publish()
        await self._save(ClusterAssignment({}))
        self._tell(self._decisions.closing_of(ClusterAssignment({}), (), self._clock()))
        self._pace.hurry(self.finished + 1)
        await asyncio.sleep(RETURN / 2)  # those who were refused ask again

    async def _round(self) -> None:
        """Run the next round with those who are there, if any of them answers."""
        while True:
            if front := self._front():
                await self._skip_to(front)
            self._count_present()
            if quorum_of_round(self.plan, self.finished + 1).is_met(len(self._decisions.present)):
                break
            await self._change(RETURN)
        records = {i: self._contacts[i].record for i in self._decisions.present}
        self._latecomers.note_round(self.finished + 1, records)
        with self._transport.activity.working():
            outcome = await self._drive(self._decisions.begin_round())
        if outcome is None:
            await self._change(0.2)
        else:
            await self._finish(outcome)

    async def _drive(self, exchanges: Round | Exchanges) -> Outcome | None:
        """Carry the exchanges of a round to peers and back; return the outcome."""
        answers: Answers | None = None
        while True:
            # Averages and cosines of large models take a while: peers are answered meanwhile.
            exchange, outcome = await asyncio.to_thread(advance, exchanges, answers)
            self._publish()
            if exchange is None:
                return outcome
            answers = await self._carry(exchange)

    async def _carry(self, exchange: Exchange) -> Answers:
        """Give peers their tasks, and return what they answered, by index."""
        began = self._clock()
        opened = self._decisions.open(exchange, began)
        t = self.finished + 1
        # A single round for a newcomer is in addition to the pace, so nobody loses by waiting.
        is_hurried = self._pace.is_hurried(t if t <= self.plan.rounds else t + 1)
        self._stragglers.open(opened, began, is_hurried=is_hurried)
        self._notify()
        self._count_present()
        while self._awaits_transfer() or not (
            self._stragglers.have_had_their_time(opened, self._clock())
            or self._decisions.exchange_is_over(self._clock())
        ):
            since = self._clock()
            await self._change(max(0.05, min(1.0, opened.deadline - since)))
            self._count_present()
            if self._awaits_transfer():  # its peer still needs the time to train
                self._stragglers.postpone(opened, self._clock() - since)
        answers, late = self._decisions.close()
        waited = min(self.plan.network.round_timeout, round(self._clock() - began, 1))
        for index in late:
            self._transport.blame(
                Fault.OVERDUE, ("overdue", self._contacts[index].record.peer),
                f"peer {index} did not deliver in {waited:g} s",
            )  # fmt: skip
        return answers

    def _awaits_transfer(self) -> bool:
        """Tell whether a model is under way from or to a peer that is waited for."""
        waited_for = self._decisions.waited_for
        return any(self._parcels.is_moving(i, self._contacts[i].record.peer) for i in waited_for)

    async def _finish(self, outcome: Outcome) -> None:
        """Put a round on the disk, and then let peers know of it."""
        closing = self._decisions.finish(outcome, self._clock())
        # The rows first: a round whose attempts were not written is run again after a crash.
        if self._rows is not None:
            self._rows.begin(closing.t, closing.assignment, outcome.attempts)
        await self._save(closing.assignment)
        for attempt in outcome.attempts:
            if attempt.children is not None:
                log.info(
                    "round %d: cluster %d of %d peers is split into %d and %d",
                    attempt.t, attempt.node, len(attempt.members), *attempt.children,
                )  # fmt: skip
        self._tell(closing)
        self._notify()

    async def _save(self, assignment: ClusterAssignment) -> None:
        """Keep the method as it is after a round that ended with this assignment."""
        if self._store is None:
            return
        assert self._layout is not None
        assert self.method is not None
        # Containers stop one after the other, and a round may end in between.
        recent = {i for i, own in self._contacts.items() if own.heard > self._clock() - RETURN}
        owners, there = dict(self._decisions.owners), tuple(sorted({*self._there(), *recent}))
        saved = Saved(self._layout, self.method, owners, assignment, there)
        await asyncio.to_thread(self._store.save, saved)

    def _tell(self, closing: RoundResult) -> None:
        self._decisions.tell(closing)
        self._assignment = closing.assignment.encode(self.plan.places)

    async def _closed_by_all(self) -> None:
        """Wait until those who are there have closed the last round, and sum up."""
        self._count_present()
        while not self._decisions.last_round_is_closed(self._clock()):
            await self._change(1.0)
            self._count_present()
        if self._rows is not None:
            self._rows.sum_up(self._transport.counters)
        self.summed_up = True
        log.info("round %d was the last; serving late peers", self.finished)

    async def _receive(self) -> None:
        """Find the models of those who come, or return, after the last round."""
        await self._change(1.0)
        self._count_present()
        if new := self._decisions.newcomers():
            await self._drive(self._decisions.receive(new))
            await self._finish(self._decisions.received(new))

    # Helpers.

    def _publish(self) -> None:
        """Let peers fetch the models of now."""
        if self._decisions.publish():
            self._offers = {}
            self._parcels.forget()

    def _is_barred(self, index: int) -> bool:
        return self._reputation.left_out(self._contacts[index].record)

    def _there(self, *, but: int | None = None) -> list[int]:
        """Return the sorted indices of present peers that report, all `but` one and those that are
        left out for offences."""
        return sorted(
            index
            for index, contact in self._contacts.items()
            if index != but
            and self._present(index) == contact.record.peer
            and not self._is_barred(index)
        )

    def _count_present(self) -> None:
        """Tell the decisions who is there."""
        self._decisions.set_present(self._there())

    async def _look_after(self) -> None:
        """Find out soon when one that is waited for has ended: nobody listens there then."""
        while True:
            await self._transport.activity.pause(1.0, resting=60.0)
            oldest = self._clock() - SILENCE
            self._count_present()
            waited_for = sorted(self._decisions.waited_for)
            silent = [i for i in waited_for if self._contacts[i].heard < oldest]
            # By turns: those who are only slow must not hide the dead.
            start = self._turn % max(1, len(silent))
            chosen = [*silent[start:], *silent[:start]][:LOOKED_AT]
            self._turn += len(chosen)
            await asyncio.gather(*map(self._look_at, chosen))

    async def _look_at(self, index: int) -> None:
        contact = self._contacts[index]
        gone = await deserted(contact.record.control, self.plan.network.probe_timeout)
        if gone and self._contacts.get(index) is contact:
            self._lost(index)
            self._notify()

    async def _wait_for_task(self, record: PeerRecord, seconds: float) -> None:
        """Wait until there is something for a peer to do, `seconds` at most."""
        room = self._transport.waiting_room
        if self._task_of(record) is not None or seconds <= 0 or not room.has_seat(record.peer):
            return
        with room.seat(record.peer), suppress(TimeoutError):
            async with asyncio.timeout(min(seconds, RESTING_PATIENCE)):
                while self._task_of(record) is None:
                    await self._changed.wait()

    async def _change(self, seconds: float) -> None:
        await wait_at_most(self._changed, seconds)

    def _notify(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()
