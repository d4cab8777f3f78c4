"""The rounds of one peer that a central coordinator leads: FedAvg, IFCA and CFL.

The peer asks for a task, does it, reports it, and asks again; the coordinator fetches the result.
The peer never starts a round by itself, and rests while it gets no task. It does no task
twice, even if a restarted coordinator asks for it again.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable
from functools import partial

import numpy as np

from peer.base.condition import Cause
from peer.base.rng import Purpose, generator
from peer.base.tasks import Start, background
from peer.errors import (
    AloneError,
    ModelMismatchError,
    NotAdmittedError,
    ProtocolError,
    RefusedError,
    StateError,
    UnreachableError,
    UserError,
)
from peer.learning.fading import model_to_train
from peer.learning.learner import Scores, Vector, enter_round, local_state, restore
from peer.learning.watching import learning_of
from peer.network.security.limits import Allowance
from peer.network.wire.address import HostPort, key_of, parse_address, shown_address, with_key
from peer.network.wire.counters import Fault
from peer.network.wire.fields import Reason, Status, Task, Work
from peer.network.wire.messages import Fetch, Parcel, Report, Response
from peer.network.wire.vectors import WIDTH
from peer.plan.tables.common import MAX_PEERS
from peer.rounds.assignment import ClusterAssignment
from peer.rounds.coordinated_task import TaskResult, Translation, best_model, models_of
from peer.rounds.feedback import ErrorFeedback, line_of
from peer.rounds.finisher import Experience, Finisher
from peer.rounds.live.attendance import watch_attendance
from peer.rounds.live.company import Rest
from peer.rounds.live.context import LiveRounds, PeerContext
from peer.rounds.live.lateness import Stage, in_the_rounds
from peer.rounds.live.model_notices import note_step
from peer.rounds.live.parcels import Expected, Offer, Parcels
from peer.rounds.live.race import LiveRace
from peer.rounds.live.snapshots import PATIENCE, RESTING_PATIENCE
from peer.rounds.permutation import Permutation
from peer.rounds.result import Result
from peer.rounds.waiting import missed_renewal
from peer.storage.checkpoint import Checkpoint, PeerState
from peer.storage.recorder import Stopwatch
from peer.storage.sparing import with_model_in_use
from peer.wording import flag

log = logging.getLogger(__name__)

PERMUTED_BY = "permuted_by"
"""Key of a checkpoint whose P derives from this digest, and not from that of its plan. A tree of
permuted updates can only go on with the P that it was begun with."""

QUICK, SLOWEST, GROWTH = 0.1, 5.0, 1.6
"""Seconds between attempts at a silent coordinator: the first, the most, and the growth."""
IDLE = 0.3
"""Seconds until a peer that was told at once that there is nothing to do asks again."""


class Coordinated(LiveRounds):
    """The rounds of a peer that a coordinator leads.

    `coordinator` is its address, tcp://HOST:PORT, and `coordinator_peer` its id in a federation
    with keys: nobody else gets this peer's updates. Where the plan permutes, `permutation_by`
    returns the P of a digest.
    """

    def __init__(
        self,
        context: PeerContext,
        finisher: Finisher,
        *,
        coordinator: str,
        coordinator_peer: str | None,
        permutation_by: Callable[[str], Permutation] | None,
    ) -> None:
        super().__init__(context, finisher)
        plan = self.plan
        self.status = Status()
        self._transport, self._budget = context.transport, context.budget
        self._coordinator = coordinator
        self._coordinator_peer = coordinator_peer
        self._data = self._coordinator_id = ""
        self._permutation_by, self._permuted_by = permutation_by, plan.digest
        self._p = permutation_by(plan.digest) if permutation_by else None
        self._initial = context.initial
        self._translation = Translation(plan, self.learner.manifest, self._initial)
        size = self._initial.size * WIDTH[plan.network.precision]
        self._transport.allow(Allowance.of_snapshots(size, 1))
        self._model = self._initial
        self._assignment = ClusterAssignment({})
        self._pooled: Experience = None
        self._result: TaskResult[Offer] | None = None
        self._parcels = Parcels(plan, context.state.condition)
        self._feedback = ErrorFeedback(plan, self.learner.manifest.trainable)
        self._bases: dict[int, Vector] = {}  # what the coordinator has last sent, by `line_of`
        self._models: dict[int, Vector] = {}
        self._models_of: tuple[int, int] | None = None
        self._clock = Stopwatch()
        self._trained_for = 0.0  # seconds, in the last training
        self._diverged_in = 0
        self._has_just_renewed = False
        self._accepted = self._lost = False
        self._race = LiveRace(context, self._in_worker)
        self._pause = QUICK
        self._rng = generator(plan.seed, Purpose.TOPOLOGY, index=self.index)

    def serve(self) -> None:
        """Answer the coordinator from now on."""
        self._transport.router.add(Fetch, self._answer_fetch)
        self._race.serve()

    def _answer_fetch(self, request: Fetch) -> Response:
        if self._coordinator_peer not in (None, request.sender):
            raise RefusedError(Reason.BAD_REQUEST, "only the coordinator may fetch")
        result = self._result
        if (
            result is None
            or result.vector is None
            or (result.task.round, result.task.model) != (request.round, request.number)
        ):
            raise RefusedError(Reason.GONE, f"nothing of round {request.round}")
        return self._parcels.answer(request, result.vector)

    async def run(self) -> Result:
        """Do the coordinator's tasks until the plan's last round is closed.

        Raises AloneError if it, or all other peers, are gone for good.
        """
        await self._resume_training()
        patience = self.plan.network.linger
        if self.status.finished >= self.plan.last:
            self._scores = await self._in_worker(self.learner.evaluate, self._model)
            self._advance(self.status.finished, self._scores)
            patience = min(patience, self.plan.network.request_timeout)
        async with background() as start:
            start(watch_attendance(self._context, self.service, lambda: None), "attendance")
            start(self._lateness.watch(), "lateness")
            try:
                while self.status.finished < self.plan.last:
                    await self._try(await self._awaited_task(), start)
            except AloneError:
                await self._keep_last_model(partial(self._state_with, self.status.finished))
                raise
        await self._finish(patience)
        return self._outcome(self.status.finished, self._model, self._assignment.bag(self.index))

    async def _try(self, task: Task, start: Start) -> None:
        try:
            with self._transport.activity.working():
                await self._race.run(self.learner, self.service, task.round)
                await self._do(task)
            if task.work is Work.TRAIN:  # the worker has nothing to do until the round closes
                start(self._use_the_wait(task.round, self._trained_for), "meanwhile")
        except ProtocolError as error:
            await self._blame(error)
        except RefusedError as refusal:  # of another version by now
            log.debug("the coordinator refuses: %s", refusal)
            await self._rest()
        except UnreachableError as error:
            await self._miss(error)
        finally:
            self._lateness.end()

    def restore(self, checkpoint: Checkpoint) -> None:
        """Take up a checkpoint before the run. Raises StateError for one that is of no use."""
        assignment = checkpoint.matcher.get("standing")
        try:
            content = bytes.fromhex(assignment if isinstance(assignment, str) else "")
            self._assignment = ClusterAssignment.decode([content], self.plan.places)
            restore(self.learner, with_model_in_use(checkpoint, self.plan, self.state.path).local)
        except (ValueError, ProtocolError):
            raise StateError(f"the checkpoint in {self.state.path} is of no use") from None
        if self._permutation_by and (digest := checkpoint.matcher.get(PERMUTED_BY)):
            self._permuted_by = str(digest)
            self._p = self._permutation_by(self._permuted_by)
        self._recorder.resume(checkpoint)
        self.service.resume(checkpoint.t)
        self._model = checkpoint.exported
        self._race.resume(self.learner)
        self._note_standing()
        self._advance(checkpoint.t, None)
        if checkpoint.t < self.plan.last:
            self.finisher.reopen(self.learner)
            log.info("resuming after round %d", checkpoint.t)

    def _advance(self, t: int, scores: Scores | None) -> None:
        published = max(t, self.swarm.own.status.published)
        self.status = self._recorder.status(t, scores, published=published)
        self.swarm.set_status(self.status)

    # Asking.

    async def _awaited_task(self) -> Task:
        """Return the next task. Only the wait for the federation's start has no end."""
        rest = Rest(self.plan, self.status.finished + 1)
        while (task := await self._next_task()) is None:
            if self.status.finished or self._result is not None:
                rest.check()
        return task

    async def _next_task(self) -> Task | None:
        """Report, and return the next task that is not done yet; None when there is none.

        Raises UserError when this peer is not wanted.
        """
        loop = asyncio.get_running_loop()
        asked = loop.time()
        wait = min(PATIENCE, self.plan.network.request_timeout / 2)
        if self._lost:
            wait = min(wait, IDLE)  # status tells of a pause until the answer has come
        elif self._transport.activity.is_resting:
            wait = RESTING_PATIENCE
        try:
            task = await self._report(wait)
        except UnreachableError as error:
            await self._miss(error)
            return None
        except ProtocolError as error:
            await self._blame(error)
            return None
        except RefusedError as refusal:
            await self._refused(refusal)
            return None
        if self._lost:
            log.info("the coordinator %s is back", shown_address(self._coordinator))
        self._accepted, self._lost, self._pause = True, False, QUICK
        self.state.condition.clear(Cause.AWAITS_COORDINATOR)
        is_new = self._result is None and not self.status.finished
        if task is None and is_new and not self._have_others_begun():
            self.state.condition.note(
                Cause.AWAITS_START, "waiting for the coordinator's first task"
            )
        else:
            self.state.condition.clear(Cause.AWAITS_START)
        if task is None or (self._result is not None and task == self._result.task):
            if loop.time() < asked + IDLE:
                # It was not let wait, as when its seats at the coordinator are taken.
                resting = PATIENCE if task is None else IDLE
                await self._transport.activity.pause(IDLE, resting)
            return None
        return task

    def _have_others_begun(self) -> bool:
        """Tell whether the rounds are running, so that a newcomer only waits for the next one."""
        return any(
            status.reached for status in in_the_rounds(self.plan, self.swarm, whole=True).values()
        )

    async def _report(self, wait: float) -> Task | None:
        """Report to the coordinator and return its task. Raises like a request."""
        result, manifest = self._result, self.learner.manifest
        reply, chunks = await self._transport.request(
            self._coordinator,
            Report(
                update=self.swarm.own,
                size=manifest.size,
                trainable=manifest.trainable,
                samples=self.learner.samples,
                fingerprint=self._p.fingerprint if self._p is not None else "",
                done=result.task if result is not None else None,
                choice=result.choice if result is not None else None,
                failed=result is not None and result.choice is None and result.vector is None,
                wait=wait,
                **self.finisher.to_wire(self.finisher.experience(self.learner)),
            ),
            timeout=self.plan.network.request_timeout + (wait if wait > PATIENCE else 0),
            max_payload=8 * self.plan.places,
        )
        data = HostPort(parse_address(self._coordinator).host, reply.data_port)
        self._data = with_key(data.url, key_of(self._coordinator))
        self._coordinator_id = reply.sender
        if reply.task is not None:
            self._check(reply.task)
            if reply.task.work is Work.CLOSE:
                assignment = ClusterAssignment.decode(chunks, self.plan.places)
                if assignment.places.get(self.index) != reply.task.model:
                    raise ProtocolError("an assignment that contradicts the task")
                self._assignment, self._pooled = assignment, self.finisher.from_wire(reply)
        return reply.task

    def _check(self, task: Task) -> None:
        """Raise ProtocolError for a task that no honest coordinator gives."""
        models = 2 * MAX_PEERS if self.plan.traits.sends_updates else self.plan.c
        choosing = task.work in (Work.DRAW, Work.CHOOSE)
        if not self.status.finished < task.round <= self.plan.last or task.version > task.round:
            raise ProtocolError(f"a task of round {task.round} and version {task.version}")
        if choosing != (task.model is None) or (choosing and self.plan.c == 1):
            raise ProtocolError(f"a task to {task.work} that names model {task.model}")
        if task.model is not None and task.model >= models:
            raise ProtocolError(f"model {task.model} of {models}")
        if task.work is Work.CLOSE and task.version != task.round:
            raise ProtocolError("a round that is closed before it is finished")
        if task.draw > self.plan.central.redraws:
            raise ProtocolError(f"draw {task.draw}")

    async def _miss(self, error: UnreachableError) -> None:
        if not self._lost:
            level = logging.ERROR if isinstance(error, NotAdmittedError) else logging.WARNING
            where = shown_address(self._coordinator)
            log.log(level, "the coordinator %s is lost (%s); waiting", where, error)
        self._lost = True
        self.state.condition.note(Cause.AWAITS_COORDINATOR, "the coordinator does not answer")
        await self._rest()

    async def _blame(self, error: ProtocolError) -> None:
        """Count a useless message of the coordinator, and ask again later."""
        self._transport.blame(Fault.CONTENT, "coordinator", f"the coordinator: {error}")
        await self._rest()

    async def _refused(self, refusal: RefusedError) -> None:
        """Wait after a refusal. Raises UserError when a person must act."""
        if refusal.reason == Reason.PERMUTATION_MISMATCH and not self._accepted:
            raise UserError(
                f"the coordinator refuses this peer's secret: {refusal.detail}",
                "give every peer the same secret: " + flag("secret_file", "FILE"),
            )
        if refusal.reason == Reason.MODEL_MISMATCH and not self._accepted:
            if await self.swarm.mismatches.gives_way(refusal, self._coordinator):
                await self._rest()
                return
            raise ModelMismatchError(
                f"the coordinator refuses this peer's model: {refusal.detail}",
                "model, input shape and number of classes must be the same at every peer",
            )
        if refusal.reason == Reason.BEHIND:
            remedy = "it will catch up" if self.plan.rolls else "start it with the --state it had"
            detail = (
                f"the coordinator does not know of round {self.status.finished}, which this peer "
                f"has finished ({refusal.detail}): {remedy}; waiting"
            )
        else:
            detail = f"the coordinator refuses: {refusal}; waiting"
        if refusal.reason not in (Reason.BUSY, Reason.NOT_YET):
            self._transport.blame(Fault.CONTENT, ("refusal", refusal.reason), detail)
            self.state.condition.note(Cause.AWAITS_COORDINATOR, detail)
        await self._rest()

    async def _rest(self) -> None:
        """Sleep before the next request to the coordinator, longer after every failure."""
        await asyncio.sleep(self._pause * self._rng.uniform(0.5, 1.5))
        self._pause = min(SLOWEST, self._pause * GROWTH)

    # Doing.

    async def _do(self, task: Task) -> None:
        """Do a task. Raises UnreachableError, RefusedError or ProtocolError when it cannot be."""
        match task.work:
            case Work.DRAW | Work.CHOOSE:
                self._lateness.begin(task.round, Stage.CHOOSING)
                models = [await self._model_of(task, j) for j in models_of(task, self.plan)]
                losses = await self._in_worker(self.learner.train_losses, models, task.round)
                self._result = TaskResult(task, choice=best_model(losses))
            case Work.TRAIN:
                self._lateness.begin(task.round, Stage.TRAINING)
                self._result = TaskResult(task, vector=await self._train(task))
                # By this a slower peer sees that the round waits for it.
                self.swarm.set_status(self.status.model_copy(update={"published": task.round}))
            case Work.CLOSE:
                await self._close(task)
        has_closed = task.work is Work.CLOSE
        self._has_just_renewed = has_closed and self.plan.periods.ends(self.status.finished)

    async def _train(self, task: Task) -> Offer | None:
        """Return the vector for the coordinator, None if training diverged or epsilon is spent."""
        before = await self._model_of(task, task.model)
        self.learner = await self._refreshed(self.learner)
        await self.service.before(self.status.finished, task.round)
        start = model_to_train(self.plan, task.round, self.learner, before, self._initial)
        if task.version == 0 and self._context.carried is not None:
            start = self._context.carried
        began = time.monotonic()
        trained: Vector = await self._in_worker(self.learner.fit, start, task.round)
        self._trained_for = time.monotonic() - began
        self._clock.lap("train")
        note_step(self.state.condition, self.learner, task.round)
        await self._in_worker(self._recorder.keep_spent)
        await self._keep_training()
        if self._budget is not None and self._budget.exhausted:
            return None
        sent: Offer | None = await self._in_worker(self._offer, task.round, before, trained)
        if sent is None:
            self._diverged_in = task.round
            self._recorder.warn_of_divergence(task.round, "it is left out")
        return sent

    def _offer(self, t: int, before: Vector, trained: Vector) -> Offer | None:
        """Return the update from one model [e] to another as it is sent; None if it diverged."""
        sent = self._translation.rounded(self._feedback, t, before, trained, self._p)
        return None if sent is None else Offer(self.plan, sent)

    async def _close(self, task: Task) -> None:
        """Take over the model of this peer's cluster after a round, and write the round down.

        Under a pace, it first makes up a renewal that it has missed. It then gets the task again.
        """
        t = task.round
        if self.plan.pace and not self._has_just_renewed:  # or it might never train again
            t = missed_renewal(self.plan, self.status.finished, t) or t
        self._lateness.begin(t, Stage.CLOSING, is_awaited=t == task.round)
        model = await self._model_of(task, task.model)
        await self.service.before(self.status.finished, t)
        plan = self.finisher.plan_of(self.learner, self.plan)
        self._model = await self._in_worker(
            self.finisher.final_model, plan, t, self.learner, model, self._pooled
        )
        self._clock.lap("match")
        enter_round(self.learner, t)
        self._scores = await self._in_worker(self.learner.evaluate, self._model)
        learning = await self._in_worker(learning_of, self.learner, self.plan, self._model, t)
        self._clock.lap("evaluate")
        assignment, method = self._assignment, self.plan.method
        self._recorder.record(
            t,
            scores=self._scores,
            learning=learning,
            neighbours=assignment.neighbours(self.index, method),
            bag=assignment.bag(self.index),
            clock=self._clock,
            diverged=self._diverged_in == t,
            notes=assignment.notes(self.index, self.plan),
        )
        self._note_standing()
        state = self._state_with(t, model)
        await self._commit(lambda: state)
        if self.plan.periods.ends(t) and t < self.plan.last:
            await self._in_worker(self._recorder.write_model, self.learner, self._model)
            self.finisher.reopen(self.learner)
        self._advance(t, self._scores)
        self._clock = Stopwatch()

    def _state_with(self, t: int, model: Vector | None = None) -> PeerState:
        """Return the state after round t, whose `model` [e] is the exported one if not given."""
        model = self._model if model is None else model
        kept = {"standing": self._assignment.encode(self.plan.places).hex()}
        if self._permuted_by != self.plan.digest:
            kept[PERMUTED_BY] = self._permuted_by
        personal = None if self._model is model else self._model  # what the final steps have made
        return PeerState(t, model, model, kept, local=local_state(self.learner), personal=personal)

    async def _finish(self, patience: float) -> None:
        """Write the peer's result, and tell the coordinator if it answers within the seconds."""
        await self._in_worker(self._recorder.write_model, self.learner, self._model)
        self._recorder.write_account()
        try:
            async with asyncio.timeout(patience):
                while True:
                    try:
                        await self._report(0.0)
                    except (UnreachableError, ProtocolError):
                        await self._rest()
                    else:
                        break
        except (TimeoutError, RefusedError):
            log.info("the coordinator did not confirm the end; leaving")
        self._recorder.write_account()

    # Models.

    async def _model_of(self, task: Task, number: int | None) -> Vector:
        """Return a model [e] of the task's version, fetched once. Raises like `_fetch`."""
        assert number is not None
        if task.work is Work.DRAW:
            drawn: Vector = await self._in_worker(self._translation.drawn, number, task.draw)
            return drawn
        if self._models_of != (task.version, task.draw):
            self._models_of, self._models = (task.version, task.draw), {}
        if number not in self._models:
            with self._lateness.busy():  # to the coordinator, a stalled link is a slow peer
                received = await self._fetch(task.version, number)
            self._models[number] = await self._in_worker(
                self._translation.model, number, task.draw, received, self._p
            )
        return self._models[number]

    async def _fetch(self, version: int, number: int) -> Vector | None:
        """Return a vector [e] of the coordinator's; None for a model that is still the initial
        one. Raises UnreachableError, RefusedError or ProtocolError."""
        network, manifest = self.plan.network, self.learner.manifest

        async def ask(request: Fetch, most: int) -> tuple[Parcel, list[memoryview]]:
            seconds = network.request_timeout
            return await self._transport.request(
                self._data, request, timeout=seconds, max_payload=most, of=self._coordinator_id
            )

        # An update of CFL is the sum of one mean a round, each below the limit.
        limit = network.norm_limit * max(1, version)
        line = line_of(self.plan, number)
        expected = Expected(manifest.size, manifest.trainable, limit, self._bases.get(line))
        received: Vector | None
        if self.plan.traits.sends_updates and not version:  # there has been no update yet
            received = np.zeros_like(self._initial)
        else:
            request = Fetch(round=version, number=number)
            received = await self._parcels.fetch(self.index, ask, request, expected)
        if received is not None and self.plan.central.quantisation:
            self._bases[line] = received
        return received
