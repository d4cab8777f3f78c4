"""The live driver of `peer.rounds.program`: it answers the requests over the network.

Rounds begin when the quorum is present, or with catching up with a federation that has begun. After
the last round the peer serves the others until they have finished, too. Between two rounds it keeps
the plan's pace, and takes up changed data.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Iterable, Iterator
from dataclasses import replace
from functools import partial
from typing import Any

from peer.base.condition import Cause
from peer.base.quorum import Quorum
from peer.base.tasks import background
from peer.errors import AloneError, StateError, UserError
from peer.learning.learner import Vector, enter_round
from peer.learning.watching import learning_of
from peer.matching.abilities import Arrays, runs_algorithm, seeks_groups
from peer.matching.base import Evidence, MatcherSettings, PulledModels
from peer.matching.graphs import Neighbourhood
from peer.matching.panm.similarity import GradientEvidence
from peer.matching.registry import create_matcher
from peer.network.security.offences import Offence
from peer.network.swarm.rings import FEW
from peer.network.wire.changes import Packed
from peer.network.wire.fields import Status
from peer.network.wire.quantisation import Rounded, vector_of
from peer.rounds import program, rules
from peer.rounds.addends import Mean
from peer.rounds.finisher import Finisher
from peer.rounds.hooks import Hooks
from peer.rounds.live.attendance import ACQUAINTANCE, has_company, watch_attendance
from peer.rounds.live.company import Company, Rest
from peer.rounds.live.context import LiveRounds, PeerContext
from peer.rounds.live.exchange import Probed, SnapshotExchange
from peer.rounds.live.laggards import Laggards
from peer.rounds.live.lateness import Stage, in_the_rounds
from peer.rounds.live.model_notices import note_step
from peer.rounds.live.pace import Pace
from peer.rounds.live.pulls import Received
from peer.rounds.live.race import LiveRace
from peer.rounds.live.snapshots import Snapshot, SnapshotStore
from peer.rounds.local_work import LocalWork
from peer.rounds.result import Result
from peer.storage.checkpoint import Checkpoint
from peer.storage.recorder import Stopwatch
from peer.storage.sparing import with_model_in_use

log = logging.getLogger(__name__)

WAITING_UNTOLD = 2.0
"""Seconds of waiting for the others that nothing is said of."""


class GossipRounds(LiveRounds):
    """The rounds of a peer among other peers."""

    def __init__(
        self, context: PeerContext, finisher: Finisher, hooks: Hooks | None = None
    ) -> None:
        super().__init__(context, finisher)
        plan, learner = self.plan, self.learner
        self.pace = Pace(plan)
        settings = MatcherSettings.from_plan(plan, self.index)
        graphs = hooks.graphs if hooks else None
        self._neighbourhood = None if graphs is None else Neighbourhood(graphs, self.index)
        self._matcher = create_matcher(plan.method, settings.within(self._neighbourhood))
        self._is_experiment = hooks is not None
        self._work = LocalWork(
            plan, self.index, self._matcher, learner, finisher=finisher, initial=context.initial
        )
        if context.carried is not None:
            self._work.state.model = self._work.state.own = context.carried
        self._quorum = plan.quorum if hooks is None else hooks.quorum
        self._absences = () if hooks is None else hooks.absences
        self._forge = None if hooks is None else hooks.forge
        self.snapshots = SnapshotStore(plan.network.history)
        self.exchange = SnapshotExchange(
            plan=plan,
            transport=context.transport,
            swarm=context.swarm,
            snapshots=self.snapshots,
            initial=self._work.initial,
            trainable=learner.manifest.trainable,
            samples=learner.samples,
            folder=context.state.path,
            credentials=context.credentials,
            finisher=finisher,
            condition=context.state.condition,
            bases=self._work.bases,
        )
        if not (self._is_experiment or self._alone):  # a script decides who is present
            self.exchange.company = Company(context, self.exchange.barrier)
        self._laggards = Laggards(
            context, self._lateness, self.exchange.barrier, self.pace.is_hurried
        )
        self._race = LiveRace(context, self._in_worker)
        self._notes: dict[str, Any] = {}
        self._trained_for = 0.0  # seconds, in this round
        self._was_too_late = False  # for the others' models or mean, in its last round

    @property
    def status(self) -> Status:
        """This peer's status."""
        return self.snapshots.status

    @property
    def _exported(self) -> Vector:
        return self._work.state.exported

    def serve(self) -> None:
        """Answer the other peers from now on."""
        self.exchange.serve(self.pace.asked_for)
        self._race.serve()

    def restore(self, checkpoint: Checkpoint) -> None:
        """Take up a checkpoint before the run. Raises StateError for one that is of no use."""
        self._recorder.resume(checkpoint)
        self.service.resume(checkpoint.t)
        try:
            self._work.restore(with_model_in_use(checkpoint, self.plan, self.state.path))
        except ValueError as error:
            raise StateError(f"the checkpoint in {self.state.path} is of no use: {error}") from None
        self._race.resume(self.learner)
        self._show_tests()
        self._note_standing()
        if self.plan.rounds <= checkpoint.t < self.plan.last:
            self._work.reopen()
        if checkpoint.t < self.plan.last:
            log.info("resuming after round %d", checkpoint.t)

    async def run(self) -> Result:
        """Run from the first or next round to the plan's last, then serve the others.

        Raises AloneError if they are gone for good.
        """
        await self._resume_training()
        async with background() as start:
            start(watch_attendance(self._context, self.service, self.pace.look), "attendance")
            start(self._lateness.watch(self._step_aside_if_late), "lateness")
            start(self._laggards.watch(), "laggards")
            try:
                await self._run_rounds(await self._begin())
            except AloneError:
                await self._keep_last_model(self._work.saved)
                raise
        await self._finish()
        return self._outcome(self.status.finished, self._exported, self._matcher.bag)

    async def _step_aside_if_late(self) -> None:
        """Do nothing: without a pace, the others wait for a slow device."""

    def _hurry_to_first_model(self, t: int) -> None:
        front = rules.typical(status.finished for status in self._living())
        if self._alone:  # it only has to come as far as they are
            self.pace.hurry_to_renewal(max(t, front))
        else:
            self.pace.hurry(max(t, front + 1) if front >= self.plan.rounds else t)

    async def _run_rounds(self, t: int) -> None:
        if not self.state.has_usable:
            self._hurry_to_first_model(t)
        await self.pace.rest(t, partial(self._is_begun, t))
        if not has_company(self._context, t):
            t = await self._next_round(t)
        while t <= self.plan.last:
            t = await self._take_part(t)
            if t <= self.plan.last:
                await self.pace.rest(t, partial(self._is_begun, t))
            t = await self._next_round(t)

    async def _take_part(self, t: int) -> int:
        """Run round t with the newest data, and return the round that follows."""
        with self._context.transport.activity.working():
            self._lateness.begin(t, Stage.TRAINING, is_awaited=not self.snapshots.is_aside)
            self.learner = self._work.learner = await self._refreshed(self.learner)
            await self.service.before(self._work.state.t, t)
            await self._round(t)
            self._lateness.end()
        return t + 1

    async def _next_round(self, t: int) -> int:
        """Wait for the company that round t needs, and return the round to run with it."""
        if self.exchange.company is not None:
            is_out_of_touch = self._was_too_late or not has_company(self._context, t)
            await self.exchange.company.wait(Rest(self.plan, t))
            if is_out_of_touch:  # its rumours of the others' rounds are old, and answers mend them
                await self._progress()
        if self.plan.network.staleness == "async":  # those may be any number of rounds apart
            return t
        first = await self._keep_up(t)
        self.pace.skip(t, first)
        return first

    async def _begin(self) -> int:
        """Wait until the federation has begun, and return the round to run next."""
        finished = self._work.state.t
        for missed in self._absences:
            if finished + 1 in missed:
                finished = missed[-1]
        restarted = finished > 0
        if restarted:
            self.snapshots.first = finished + 1
            self.service.skip_to(finished + 1)
            await self._advance(Status(finished=finished))
        if finished >= self.plan.last:
            self._scores = await self._in_worker(self.learner.evaluate, self._exported)
            return finished + 1
        await self._gather_quorum(restarted=restarted)
        self.state.condition.clear(Cause.AWAITS_START)
        await self._race.run(self.learner, self.service, finished + 1)
        return await self._keep_up(finished + 1)

    def _living(self) -> list[Status]:
        """Return the status of every live peer, or in a crowd of a sample."""
        return self._statuses(self._sample(self.swarm.known(self.plan.horizon)))

    def _sample(self, indices: list[int]) -> list[int]:
        if self.status.published or not self.swarm.is_crowd:
            return self.swarm.sample(indices)
        # Newcomers that came together watch each other. They have just heard how far all are.
        by_round = sorted(indices, key=lambda j: self._statuses([j])[0].reached)
        step = 1 + len(indices) // FEW
        return by_round[step // 2 :: step]

    def _is_begun(self, t: int) -> bool:
        """Tell whether another peer has begun round t or a later one, and needs this one for it."""
        waits = self.plan.network.staleness != "async" and not self._alone
        return waits and any(status.reached >= t for status in self._living())

    def _statuses(self, indices: Iterable[int]) -> list[Status]:
        members = map(self.swarm.member, indices)
        return [member.status for member in members if member is not None]

    async def _gather_quorum(self, *, restarted: bool) -> None:
        """Return once the federation has begun.

        It begins when the quorum is present. It has begun when any peer has published a snapshot
        since that peer started: rounds before its start prove nothing, as all peers may have
        restarted at once. Only peers that answered at their addresses count. A late peer first
        learns of all members, so that it chooses among the same peers as they do. A restarted peer
        soon stops waiting here, and rests as in any round. Raises UserError at a new peer when they
        have finished and gone.
        """
        now = asyncio.get_running_loop().time
        started = now()
        told_at = started + WAITING_UNTOLD
        begun_at = math.inf
        # Without n, min_peers is for the first start: some of those may have left since.
        needed = 2 if restarted and not self.plan.n else self._quorum
        alone_after = 3 * self.plan.network.request_timeout if restarted else math.inf
        while True:
            met = self.swarm.met(self.plan.horizon, needed)
            answered = self._statuses(set(met).intersection(self.swarm.membership.watched()))
            if begun_at == math.inf and any(own.published or own.done for own in answered):
                if self.swarm.is_crowd:  # no single message names all of its members
                    await self.swarm.rendezvous.learn_of_all()
                begun_at = now()
            if self._may_begin(needed, len(met) + 1, now() - started, now() - begun_at):
                return
            if self._is_over() and self._alone:
                return
            if self._is_over() and not restarted:
                raise UserError(
                    f"the federation {self.plan.name} has finished: its peers are done and gone",
                    'raise its rounds, or set them to "open", and start the others again',
                )
            if now() >= started + alone_after:
                log.warning("no other peer of this federation found")
                return
            if now() >= told_at:
                present = self.swarm.known(self.plan.horizon) if self.swarm.is_crowd else met
                text = f"waiting for the start: {len(present) + 1} of {needed} present"
                self.state.condition.note(Cause.AWAITS_START, text)
                log.info("%s", text)
                told_at = now() + 15
            await self.swarm.changed(1.0)

    def _may_begin(self, needed: int, met: int, waited: float, since_begun: float) -> bool:
        """Tell whether this peer begins with the devices that it has `met`, itself included. It has
        `waited` so many seconds, and has known that others have begun for `since_begun` of them."""
        # Without n, the first to answer may be newcomers, too, while others have long begun.
        everyone = 1 if self.plan.n else len(self.swarm.known(self.plan.horizon)) + 1
        if not Quorum(1, everyone, ACQUAINTANCE).is_met(met, waited):
            return False
        heard_of = len(self.swarm.members()) + 1
        is_late = since_begun >= 0 and Quorum(1, needed, ACQUAINTANCE).is_met(heard_of, since_begun)
        return is_late or Quorum(needed).is_met(met)

    def _is_over(self) -> bool:
        """Tell whether the others have finished and gone."""
        return not self._living() and any(member.status.done for member in self.swarm.members())

    async def _keep_up(self, t: int) -> int:
        """Answer `program.keep_up`, and return the round to run next."""
        rumour = rules.typical(map(self._front_by, self._living()))
        steps = program.keep_up(
            self.plan, self.index, self._matcher, t, rumour, is_outrun=self._is_outrun
        )
        answer: object = None
        while True:
            match await self._in_worker(self._work.advance, steps, answer):
                case program.AskProgress():
                    reached = [*map(self._front_by, await self._progress())]
                    answer = self._sources(t, self.swarm.trusted(self.plan.horizon)), reached
                case program.PullNewest(front, sources) if self.plan.by_sums:
                    await self._skip_to(front + 1)
                    found = await self.service.newest(sources, self._work.learner.manifest)
                    # Those that have begun the next round may need this peer for its mean.
                    answer = found, [*map(self._front_by, await self._progress())]
                case program.PullNewest(front, sources):
                    await self._skip_to(front + 1)
                    self.snapshots.is_catching_up = True
                    async with asyncio.TaskGroup() as group:
                        progress = group.create_task(self._reached(), name="ask-progress")
                        pull = partial(self.exchange.pull, t=front, newest=True)
                        received = await self.exchange.gather(sources, pull)
                    answer = await self._in_worker(self._vectors, received), progress.result()
                case program.Join(first):
                    self.snapshots.is_catching_up = False
                    await self._skip_to(first)
                    self.swarm.set_first_round(first)
                    self._lateness.begin(first, Stage.TRAINING)
                    log.info("caught up with the federation: next is round %d", first)
                case program.Begin(first, notes):
                    if first > t and not notes and not runs_algorithm(self._matcher):
                        log.warning("no peer sent a model; starting from the initial model")
                    self._notes = notes
                    return first

    @staticmethod
    def _vectors(received: dict[int, Received]) -> dict[int, Vector]:
        return {j: vector_of(item.model) for j, item in received.items()}

    @property
    def _is_outrun(self) -> bool:
        """Whether a round that the others have finished is lost to this peer. Masked means are not
        stored, and peers that do not wait for it drop each snapshot just before it asks."""
        return self.plan.averages or self._was_too_late

    def _front_by(self, status: Status) -> int:
        """Return the round of another peer that `rules.has_fallen_behind` takes."""
        return status.finished if self._is_outrun else status.reached

    async def _reached(self) -> list[int]:
        return [status.reached for status in await self._progress()]

    async def _progress(self) -> list[Status]:
        """Ask the peers in the rounds, or a sample of a crowd, and return their status."""
        asked = self._sample(list(in_the_rounds(self.plan, self.swarm, whole=True)))
        return await self.exchange.barrier.progress(asked)

    async def _skip_to(self, t: int) -> None:
        """Declare that this peer has no snapshots of rounds before `t`: nobody waits for them."""
        self.snapshots.first = t
        self.service.skip_to(t)
        await self._advance(self.snapshots.status.model_copy(update={"finished": t - 1}))

    async def _round(self, t: int) -> None:
        """Answer `program.round_of`. It runs in the worker thread: a matcher may ask for losses."""
        clock = Stopwatch()
        steps = self._program(t)
        if left_out := self.swarm.left_out():
            self._notes["left_out"] = left_out
        answer: object = None
        request: object = None
        while True:
            request = await self._advanced(steps, request, answer)
            match request:
                case program.Train():
                    answer, rounded = await self._train(t)
                    clock.lap("train")
                    self._trained_for = clock.laps["train"]
                    self._lateness.begin(t, Stage.CLOSING, is_awaited=not self.snapshots.is_aside)
                case program.Publish() if self.plan.traits.family == "sums":
                    await self._advance(self.status.model_copy(update={"published": t}))
                case program.AddUp():
                    answer = await self._add_up(request)
                case program.Publish():
                    snapshot, own = await self._publish(t, rounded)
                    rounded = None  # its memory is needed for the others' models
                case program.Confer(_, peers):
                    answer = await self.exchange.gather(peers, partial(self.exchange.confer, t=t))
                case program.Compare(_, candidates):
                    answer, probed, models = await self._hear(snapshot, candidates, own)
                case program.Pull(_, neighbours):
                    answer = await self._pull(t, neighbours, probed, models)
                    models.clear()
                    clock.lap("match")
                case program.Receive(_, senders):
                    answer = await self._receive(t, senders)
                    clock.lap("match")
                case program.Consult(_, peers):
                    told = await self.exchange.gather(peers, partial(self.exchange.consult, t=t))
                    answer = self._work.consulted({j: own[0] for j, own in told.items() if own})
                case program.Evaluate() as end:
                    clock.lap("aggregate")
                    return await self._close_round(end, clock)

    def _program(self, t: int) -> program.Program:
        """Return the program of round t, among the peers that are present now."""
        plan = self.finisher.plan_of(self.learner, self.plan)
        present = takers = self._known_in(t)
        if self._neighbourhood is not None:
            self._neighbourhood.enter(t)
            takers = self._neighbourhood.targets(t, present)
        known = self._sources(t, present)
        return program.round_of(
            plan, self.index, self._matcher, t, known, finisher=self.finisher, takers=takers
        )

    async def _advanced(self, steps: program.Program, request: object, answer: object) -> object:
        """Give a round the answer to its last request, and return its next one."""
        if program.is_followed_at_once(request, self._matcher):
            return self._work.advance(steps, answer)
        return await self._in_worker(self._work.advance, steps, answer)

    def _known_in(self, t: int) -> list[int]:
        """Return the peers among which round t chooses."""
        self._laggards.take_back()
        return [index for index in self.swarm.trusted(t) if index not in self.swarm.passed_over]

    def _sources(self, t: int, present: list[int]) -> list[int]:
        """Return those of the `present` peers from which this one may take in round t."""
        return present if self._neighbourhood is None else self._neighbourhood.sources(t, present)

    async def _add_up(self, request: program.AddUp) -> Mean | None:
        part = await self._in_worker(self._work.part, request.of)
        return await self.service.add_up(request, part)

    async def _train(self, t: int) -> tuple[rules.Divergence, Rounded | None]:
        training, rounded = await self._in_worker(self._work.train, t)
        note_step(self.state.condition, self.learner, t)
        self.exchange.samples = self.learner.samples  # a Flower app tells them only now
        if self.plan.privacy.enabled:
            await self._in_worker(self._recorder.keep_spent)
        await self._keep_training()
        if training.went_back:
            self._recorder.warn_of_divergence(t, "this peer's own last model was trained instead")
        elif training.diverged:
            self._recorder.warn_of_divergence(t, "this peer offers the others no model")
        return training, rounded

    async def _publish(
        self, t: int, rounded: Rounded | None
    ) -> tuple[Snapshot, GradientEvidence | None]:
        """Return what this peer has published of its training, and its own evidence."""
        is_needed = not (self._alone or self.snapshots.is_aside)
        if self.plan.lockstep and is_needed and t > self.plan.network.history:
            # The oldest snapshot must not be dropped while another peer still needs it.
            await self.exchange.barrier.wait_for_stragglers(t - self.plan.network.history)
        self.exchange.begin_round()
        snapshot, own = await self._in_worker(self._snapshot, t, rounded)
        await self.snapshots.publish(snapshot)
        if not self.plan.defence.measures:
            # Nobody asks for w^{t-1} any more: it makes room for the others' models.
            self._work.state.model = self._work.state.own
        self.swarm.set_status(self.snapshots.status)
        return snapshot, own

    def _snapshot(
        self, t: int, rounded: Rounded | None
    ) -> tuple[Snapshot, GradientEvidence | None]:
        summary = self.finisher.experience(self.learner)
        if runs_algorithm(self._matcher):
            empty, messages = memoryview(b""), self._work.messages()
            return Snapshot(t, empty, empty, None, summary=summary, messages=messages), None
        before, shown = self._work.state.model, self._work.state.own
        if self._forge is not None and (forged := self._forge(t, before, shown)) is not shown:
            shown, rounded = self._work.as_sent(t, before, forged)
        snapshot, own = self.exchange.snapshot(t, before, shown, self._matcher.evidence, rounded)
        if isinstance(snapshot.model, Packed) and shown is self._work.state.own:
            self._work.packed = snapshot.model
        snapshot = replace(snapshot, offers_model=self._work.offers_model)
        return replace(snapshot, summary=summary, account=self._work.account), own

    async def _pull(
        self, t: int, neighbours: list[int], probed: dict[int, Probed], heard: dict[int, Received]
    ) -> PulledModels:
        """Pull the models of the neighbours that did not come with their evidence."""
        found = heard | await self._gather_models(
            t,
            [j for j in neighbours if j not in heard],
            lambda j: self.exchange.pull(j, t, probed=probed.get(j)),
        )
        models = {j: found[j].model for j in neighbours if j in found}
        return self._work.pulled(t, models, {j: found[j].samples for j in models})

    async def _gather_models(
        self, t: int, peers: list[int], pull: Callable[[int], Awaitable[Received | None]]
    ) -> dict[int, Received]:
        async with background() as start:
            meanwhile = start(self._use_the_wait(t, self._trained_for), "meanwhile")
            models = await self.exchange.gather(peers, pull)
            await meanwhile
        return models

    async def _receive(self, t: int, senders: list[int]) -> dict[int, Arrays]:
        """Return the messages for an algorithm, without those that it cannot read."""
        assert runs_algorithm(self._matcher)
        received = await self.exchange.receive(senders, t)
        if self._is_experiment:  # all peers run the same code, so any failure is a fault of it
            return received
        unreadable = await self._in_worker(self._matcher.unreadable, self.plan, received)
        for j, error in unreadable.items():
            log.warning("the message of peer %d is dropped: %s", j, error)
            self.swarm.misbehaved(j, "a message that the algorithm cannot read", Offence.MALFORMED)
        return {j: message for j, message in received.items() if j not in unreadable}

    async def _close_round(self, end: program.Evaluate, clock: Stopwatch) -> None:
        """Evaluate, write the row and the checkpoint, and tell the others."""
        enter_round(self.learner, end.t)
        self._scores = await self._in_worker(self.learner.evaluate, self._exported)
        learning = await self._in_worker(
            learning_of, self.learner, self.plan, self._exported, end.t
        )
        clock.lap("evaluate")
        # The row first: a round whose row was not written is run again after a crash.
        self._recorder.record(
            end.t,
            scores=self._scores,
            learning=learning,
            neighbours=end.neighbours,
            bag=self._bag_in(end.t),
            clock=clock,
            diverged=end.diverged,
            notes=end.notes | self._notes,
            overall=end.overall,
            weights=self._work.applied if self._is_experiment else None,
            **vars(self.exchange.tally),
        )
        self._was_too_late = not end.neighbours and (self.plan.averages or self.exchange.was_gone)
        self._show_tests()
        self._note_standing()
        self._notes = {}
        await self._commit(self._work.saved)
        if self.plan.periods.ends(end.t) and end.t < self.plan.last:
            await self._in_worker(self._recorder.write_model, self.learner, self._exported)
            self._work.reopen()
        self.swarm.close_spare_connections(self._matcher.bag)
        finished = max(end.t, self.status.finished)  # a made-up round is one that it has skipped
        await self._advance(self._recorder.status(finished, self._scores, published=end.t))

    def _show_tests(self) -> None:
        """Tell whom this peer has left on purpose, since a bag also lacks those who are absent."""
        if seeks_groups(self._matcher):
            self.state.condition.apart = tuple(sorted(self._matcher.apart))
            self.state.condition.differ = self._matcher.differ

    def _bag_in(self, t: int) -> frozenset[int]:
        """Return the bag for the row of round t. A matcher keeps the places of absent peers; after
        round T they may be gone for good, and a verdict must not name them as partners."""
        bag = self._matcher.bag
        return (
            bag if t <= self.plan.rounds else bag.intersection(self.swarm.known(self.plan.horizon))
        )

    @property
    def _alone(self) -> bool:
        """Whether the rounds have no exchange at all."""
        return program.is_unbound(self.plan, self._matcher)

    async def _hear(
        self, snapshot: Snapshot, candidates: list[int], own: GradientEvidence | None
    ) -> tuple[dict[int, float], dict[int, Probed], dict[int, Received]]:
        """Return similarities, probes and models of the candidates that answered."""
        exchange, evidence, t = self.exchange, self._matcher.evidence, snapshot.t
        compare = partial(rules.similarities, self.plan, evidence, own, initial=self._work.initial)
        match evidence:
            case Evidence.GRADIENT | Evidence.DIRECTION if rules.sketches(self.plan, evidence):
                if evidence is Evidence.DIRECTION:
                    probed = await exchange.read_directory(candidates, snapshot)
                else:
                    probed = await exchange.gather(candidates, lambda j: exchange.probe(j, t))
                told = [(j, item.sketches) for j, item in probed.items()]
                return await self._in_worker(compare, told), probed, {}
            case Evidence.GRADIENT:
                models = await self._gather_models(
                    t, candidates, lambda j: exchange.pull(j, t, gradient=True)
                )
                similar = await self._in_worker(compare, self._exact_evidence(models))
                return similar, {}, models
            case Evidence.LOSS:
                models = await self._gather_models(t, candidates, lambda j: exchange.pull(j, t))
                similar = await self._in_worker(
                    rules.similarities_by_loss,
                    await self._in_worker(self._vectors, models),
                    lambda vectors: self.learner.train_losses(vectors, t),
                )
                return similar, {}, models
        return {}, {}, {}

    def _exact_evidence(
        self, models: dict[int, Received]
    ) -> Iterator[tuple[int, GradientEvidence]]:
        """Yield g and h of each peer heard, one at a time: each is as large as a model."""
        for j, item in models.items():
            if item.gradient is not None:
                yield j, GradientEvidence(item.gradient, self.exchange.drift(vector_of(item.model)))

    async def _advance(self, status: Status) -> None:
        await self.snapshots.advance(status)
        self.swarm.set_status(status)

    async def _finish(self) -> None:
        """Write the final model and summary, and serve until the others have finished."""
        published, last = self.snapshots.status.published, self.plan.last
        await self._advance(self._recorder.status(last, self._scores, published=published))
        await self._in_worker(self._recorder.write_model, self.learner, self._exported)
        self._recorder.write_account()
        linger = self.plan.network.linger
        barrier, company = self.exchange.barrier, self.exchange.company
        have_finished = await barrier.wait_for_end(linger)
        if have_finished and company is not None and await company.has_one_returned(linger):
            have_finished = await barrier.wait_for_end(linger)
        if not have_finished:
            log.info("other peers have not finished after %g s; leaving", linger)
        self._recorder.write_account()
