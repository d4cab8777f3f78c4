"""The virtual federation with a coordinator: FedAvg, IFCA and CFL in virtual time.

Peers and coordinator talk as `peer.rounds.live.coordinated` and `bootstrap.coordinator.service` do:
a peer reports and gets a task, fetches the models for it one after the other, does it and reports
again; the coordinator fetches the result. `bootstrap.coordinator.decisions` decides who takes part,
and how long others wait for whom, as in a bootstrap node.

[choice] A report is always on its way or waits for a task, without the pauses of live peers. No
request is given up while both ends reach each other. Round 1 begins when all present peers have
reported.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import lru_cache, partial
from typing import Any

import networkx as nx

from bootstrap.coordinator.decisions import Client, Decisions, OpenExchange, RoundResult
from bootstrap.coordinator.service import SILENCE
from bootstrap.coordinator.summaries import Summaries
from bootstrap.methods.exchanges import (
    Answers,
    Exchange,
    Exchanges,
    Outcome,
    Round,
    advance,
    new_method,
)
from bootstrap.registry.peers import LOST_AFTER
from peer.learning.blend.access import summary_of
from peer.learning.learner import Vector, local_state
from peer.learning.training.budget import spent_by
from peer.matching.base import Evidence
from peer.network.wire.fields import Task, Work
from peer.network.wire.vectors import WIDTH
from peer.rounds.blending import BLENDING
from peer.rounds.coordinated_task import TaskResult, Translation, best_model, models_of
from peer.rounds.feedback import ErrorFeedback, Sent, line_of
from peer.rounds.finisher import pools
from peer.rounds.live.coordinated import IDLE, QUICK, SLOWEST
from peer.rounds.live.exchange import PULLS_AT_ONCE
from peer.storage.checkpoint import PeerState
from simulations.populations.snapshots import Rules, arrive, offered
from simulations.scenarios.event_loop import EventLoop
from simulations.scenarios.spec.scenario import Scenario
from simulations.scenarios.virtual.deferred_training import (
    DeferredTraining,
    Training,
    VirtualSnapshot,
)
from simulations.scenarios.virtual.federation import Member, VirtualFederation
from simulations.scenarios.virtual.network_view import Delays, NetworkView

DELAYS = Delays(death=SILENCE, partition=LOST_AFTER, reunion=SLOWEST)
"""[choice] Seconds until a silent peer is checked, a separated one is absent, and it asks again."""
AGAIN = 0.2
"""Seconds until a round in which nobody answered is begun again."""


@dataclass(eq=False, kw_only=True)
class CoordinatedPeer(Member):
    """One peer.

    `waits`: its report waits at the coordinator for a task. `cut_off`: a message from or to it was
    lost. `held`: models of the version and draw `held_of`, by number; `closing` came with the last
    task. `bases` are the numbers of the models that it holds of the version before.
    """

    result: TaskResult[Sent] | None = None
    waits: bool = False
    cut_off: bool = False
    held: dict[int, Vector] = field(default_factory=dict)
    held_of: tuple[int, int] | None = None
    bases: frozenset[int] = frozenset()
    feedback: ErrorFeedback | None = None
    closing: RoundResult | None = None


@dataclass(eq=False)
class VectorPull:
    """A vector being fetched from a peer, in one of the `slots`, since `began`."""

    opened: OpenExchange
    peer: CoordinatedPeer
    result: TaskResult[Sent]
    slots: Slots
    began: float = 0.0


@dataclass(frozen=True, eq=False)
class Message:
    """What is under way between the coordinator and a peer in one of its lives."""

    peer: CoordinatedPeer
    life: int
    up: bool
    size: int
    act: Callable[[], None]
    lost: Callable[[], None] | None


class Slots:
    """So many pulls at a time, first come first served."""

    def __init__(self, free: int) -> None:
        self._free = free
        self._queue: deque[Callable[[], None]] = deque()

    def enter(self, act: Callable[[], None]) -> None:
        """Run `act` when there is a slot for it."""
        self._queue.append(act)
        self._fill()

    def leave(self) -> None:
        """Give a slot back."""
        self._free += 1
        self._fill()

    def _fill(self) -> None:
        while self._free and self._queue:
            self._free -= 1
            self._queue.popleft()()


class CoordinatedFederation(VirtualFederation[CoordinatedPeer]):
    """Peers that a coordinator leads, which is node n of the network.

    `served` and `collected` count the payload bytes that the coordinator has sent and received.
    """

    def __init__(
        self, scenario: Scenario, learning: DeferredTraining, *, evaluate_every: int = 1
    ) -> None:
        n = self.centre = scenario.plan.n
        graph = nx.Graph((i, n) for i in range(n))
        super().__init__(
            scenario,
            learning,
            world=NetworkView(EventLoop(), [graph], absent=scenario.absent, delays=DELAYS),
            peers=[
                CoordinatedPeer(index=i, model=learning.initial, attack=device.attack)
                for i, device in enumerate(scenario.devices)
            ],
            evaluate_every=evaluate_every,
        )
        self.world.on_believed = self._count_the_present
        self.world.on_reachable = self._find_again
        self.served = self.collected = 0
        self._rules = Rules.of(self.plan, learning.manifest, learning.initial, Evidence.NONE)
        self._model_bytes = learning.manifest.size * WIDTH[self.plan.network.precision]
        self._running: set[int] = set()
        manifest = learning.manifest
        self._decisions = Decisions(self.plan)
        self._summaries = Summaries(self.plan)
        self._decisions.method = new_method(self.plan, manifest.size, manifest.trainable)
        self._exchanges: Round | Exchanges | None = None
        self._then: Callable[[Outcome | None], None] = self._end_round
        self._trainings: dict[int, Training] = {}
        self._pulls, self._late_pulls = Slots(PULLS_AT_ONCE), Slots(1)
        self._offers: dict[tuple[int, int], Vector] = {}
        self._translation = Translation(self.plan, manifest, learning.initial)
        self._drawn = lru_cache(self.plan.c)(self._translation.drawn)  # once for all peers
        self._publish()

    def _open(self) -> None:
        for peer in self.peers:
            if self.world.alive[peer.index]:
                self._running.add(peer.index)
                self._report(peer, self._life(peer))

    def _over(self) -> bool:
        return not self._running and not self._script.awaits

    def _state_of(self, peer: CoordinatedPeer) -> PeerState:
        local = local_state(self.learning.learners[peer.index])
        return PeerState(peer.finished, peer.model, peer.model, {}, local=local)

    # Rounds, as the coordinator leads them

    def _begin_round(self) -> None:
        """Begin the next round with those who are there; if nobody is, when somebody comes."""
        if self._decisions.present:
            self._then, self._exchanges = self._end_round, self._decisions.begin_round()
            self._advance(None)

    def _end_round(self, outcome: Outcome | None) -> None:
        if outcome is None:
            self.clock.after(AGAIN, self._begin_round)
            return
        self._close_round(outcome)
        if self._decisions.finished < self.plan.rounds:
            self._begin_round()

    def _receive(self) -> None:
        """Find the models of those who come, or return, after the last round."""
        if not self._decisions.last_round_is_closed(self.clock.now):
            return
        if new := self._decisions.newcomers():
            self._then = lambda _: self._close_round(self._decisions.received(new))
            self._exchanges = self._decisions.receive(new)
            self._advance(None)

    def _advance(self, answers: Answers | None) -> None:
        """Give the rounds their answers, and carry what they ask next."""
        assert self._exchanges is not None
        exchange, outcome = advance(self._exchanges, answers)
        self._publish()
        if exchange is None:
            self._exchanges = None
            self._then(outcome)
        else:
            self._carry(exchange)

    def _publish(self) -> None:
        """Let peers fetch the models of now."""
        if self._decisions.publish():
            self._offers = {}

    def _carry(self, exchange: Exchange) -> None:
        """Give peers their tasks. Their trainings are computed together when the first result is
        needed: models and data (except for the script) do not change until then. Personal tensors
        do, so with them a training is noted only when its peer begins it. So is one that may have
        to wait for the models from sums."""
        self._trainings = {}
        can_note = self.backlog.defers and not self.learning.manifest.personal
        if exchange.work is Work.TRAIN and can_note:
            self._trainings = {
                i: self.backlog.train(i, task.round, self._offer(task, task.model))
                for i, task in exchange.tasks.items()
                if not self.plan.renews_sums(self.peers[i].finished, task.round)
            }
        opened = self._decisions.open(exchange, self.clock.now)
        self.clock.at(opened.deadline, self._check)
        self._give_all()
        self._check()

    def _check(self) -> None:
        """Go on when the exchange is over; when none goes on, see whether one can begin."""
        decisions = self._decisions
        if decisions.opened is None:
            self._check_between()
        elif decisions.exchange_is_over(self.clock.now):
            answers, _ = decisions.close()
            self._advance(answers)

    def _check_between(self) -> None:
        decisions = self._decisions
        if self._exchanges is not None:
            return
        if decisions.finished >= self.plan.rounds:
            self._receive()
        elif decisions.finished or all(
            i in decisions.present
            for i in range(self.plan.n)
            if self.world.believes(self.centre, i)
        ):
            self._begin_round()

    def _close_round(self, outcome: Outcome) -> None:
        """Let peers know of a finished round."""
        self._decisions.tell(self._decisions.finish(outcome, self.clock.now))
        self._give_all()

    def _count_the_present(self) -> None:
        """Beliefs have changed: nobody waits for those that are taken to be gone."""
        present = self._decisions.present
        for i in [i for i in present if not self.world.believes(self.centre, i)]:
            self._decisions.depart(i)
            peer = self.peers[i]
            peer.cut_off |= peer.waits
            peer.waits = False
        self._check()

    # Tasks, and what comes of them, at the coordinator

    def _heard(self, peer: CoordinatedPeer, finished: int, result: TaskResult[Sent] | None) -> None:
        """A report: take in what is done, and give the next task."""
        i = peer.index
        self._decisions.report(i, Client(str(i), self.learning.learners[i].samples, finished))
        self._decisions.arrive(i)
        peer.waits = True
        if result is not None:
            self._take(peer, result)
        self._give(peer)
        self._check()

    def _give_all(self) -> None:
        for i in sorted(self._decisions.present):
            self._give(self.peers[i])

    def _give(self, peer: CoordinatedPeer) -> None:
        """Give a peer that waits its task, if there is one."""
        if not peer.waits or (task := self._decisions.task_of(peer.index)) is None:
            return
        peer.waits = False
        # The assignment of all n peers comes with the end of a round.
        size = 8 * self.plan.n if task.work is Work.CLOSE else 0
        self._send(peer, self._assigned, task, self._decisions.closing, up=False, size=size)

    def _take(self, peer: CoordinatedPeer, result: TaskResult[Sent]) -> None:
        """Take in what a peer says that it has done, if that is what it was to do."""
        opened, i = self._decisions.opened, peer.index
        if opened is None or not self._decisions.expects(i, result.task):
            return
        if result.vector is None:
            self._decisions.answer(opened, i, result.choice)
            return
        opened.collecting.add(i)
        # The overdue do not keep those who deliver waiting.
        slots = self._late_pulls if self._decisions.is_overdue(i) else self._pulls
        slots.enter(partial(self._pull, VectorPull(opened, peer, result, slots)))

    def _pull(self, pull: VectorPull) -> None:
        pull.began = self.clock.now
        self._send(pull.peer, self._yield, pull, up=False, lost=partial(self._miss, pull))

    def _yield(self, peer: CoordinatedPeer, pull: VectorPull) -> None:
        """At the peer: give out what it made, if it is still that."""
        lost = partial(self._miss, pull)
        if peer.result is pull.result:
            assert pull.result.vector is not None
            size = pull.result.vector.bytes_for(self._model_bytes)
            self._send(peer, self._pulled, pull, up=True, size=size, lost=lost)
        else:
            self._send(peer, self._declined, pull, up=True, lost=lost)

    def _pulled(self, peer: CoordinatedPeer, pull: VectorPull) -> None:
        assert pull.result.vector is not None
        trainable = self.learning.manifest.trainable
        vector = arrive(pull.result.vector.vector, self.plan, trainable=trainable)
        self._decisions.answer(pull.opened, peer.index, vector)
        self._end_pull(pull)

    def _declined(self, _peer: CoordinatedPeer, pull: VectorPull) -> None:
        self._end_pull(pull)

    def _miss(self, pull: VectorPull) -> None:
        """A pull comes to nothing, which is noticed when the request has timed out."""
        end = max(self.clock.now, pull.began + self.plan.network.request_timeout)
        self.clock.at(end, self._end_pull, pull)

    def _end_pull(self, pull: VectorPull) -> None:
        pull.opened.collecting.discard(pull.peer.index)
        pull.slots.leave()
        if pull.peer.index in self._decisions.present:
            self._give(pull.peer)
        self._check()

    # What a peer does

    def _report(self, peer: CoordinatedPeer, life: int) -> None:
        if life == self._life(peer):
            self._send(peer, self._heard, peer.finished, peer.result, up=True)

    def _assigned(self, peer: CoordinatedPeer, task: Task, closing: RoundResult | None) -> None:
        """Fetch what a task needs, and do it; one that is done already is only told of again."""
        self._script.reach(task.round)
        if not self._script.meet(peer.index, task.round):
            return
        if peer.result is not None and peer.result.task == task:
            self.clock.after(IDLE, self._report, peer, self._life(peer))
            return
        if peer.held_of != (task.version, task.draw):
            is_next = peer.held_of == (task.version - 1, task.draw)
            peer.bases = frozenset(line_of(self.plan, j) for j in peer.held if is_next)
            peer.held_of, peer.held = (task.version, task.draw), {}
        peer.closing = closing
        self._fetch(peer, task)

    def _fetch(self, peer: CoordinatedPeer, task: Task) -> None:
        """Ask for the next model that a task needs and the peer does not hold."""
        # Every peer computes the initial models of a draw itself.
        needed = () if task.work is Work.DRAW else models_of(task, self.plan)
        missing = next((number for number in needed if number not in peer.held), None)
        if missing is None:
            self._after_fit(peer.index, peer.finished, task.round, partial(self._do, peer, task))
        else:
            self._send(peer, self._serve, task, missing, up=True)

    def _serve(self, peer: CoordinatedPeer, task: Task, number: int) -> None:
        """At the coordinator: send a model, nothing for an initial one; refuse an old one."""
        if task.version != self._decisions.version:
            self._send(peer, self._refused, up=False)
            return
        size = 0
        if (known := self._decisions.models[number]) is not None:
            assert self._decisions.method is not None
            sent = self._decisions.method.rounded.as_sent(number, known)
            has_base = line_of(self.plan, number) in peer.bases
            is_zero = self.plan.traits.sends_updates and not task.version
            size = 0 if is_zero else sent.bytes_for(self._model_bytes, has_base=has_base)
        model = self._offer(task, number)
        self._send(peer, self._fetched, task, number, model, up=False, size=size)

    def _refused(self, peer: CoordinatedPeer) -> None:
        self.clock.after(QUICK, self._report, peer, self._life(peer))

    def _fetched(self, peer: CoordinatedPeer, task: Task, number: int, model: Vector) -> None:
        peer.held[number] = model
        self._fetch(peer, task)

    def _do(self, peer: CoordinatedPeer, task: Task) -> None:
        match task.work:
            case Work.TRAIN:
                training = self._training(peer, task)
                seconds = self._training_seconds(peer)
                self.clock.after(seconds, self._trained, peer, self._life(peer), task, training)
            case Work.CLOSE:
                self._close(peer, task)
            case Work.DRAW:
                self._choose(peer, task, [self._drawn(j, task.draw) for j in range(self.plan.c)])
            case Work.CHOOSE:
                self._choose(peer, task, [peer.held[j] for j in range(self.plan.c)])

    def _choose(self, peer: CoordinatedPeer, task: Task, models: Sequence[Vector]) -> None:
        losses = self.learning.learners[peer.index].train_losses([*models], task.round)
        peer.result = TaskResult(task, choice=best_model(losses))
        self._report(peer, self._life(peer))

    def _training(self, peer: CoordinatedPeer, task: Task) -> Training:
        opened = self._decisions.opened
        if opened is not None and opened.exchange.tasks.get(peer.index) == task:
            noted = self._trainings.pop(peer.index, None)
            if noted is not None:
                return noted
        assert task.model is not None
        return self.backlog.train(peer.index, task.round, peer.held[task.model])

    def _trained(self, peer: CoordinatedPeer, life: int, task: Task, training: Training) -> None:
        """Keep what came of a training to be fetched; what diverged is not given out."""
        if life != self._life(peer):
            return
        peer.trained = self.clock.now
        samples = self.learning.learners[peer.index].samples
        snapshot = VirtualSnapshot(training, samples, peer.attack, self._rules, self.backlog)
        trained, peer.epsilon = snapshot.content.sent, training.epsilon
        peer.feedback = peer.feedback or ErrorFeedback(self.plan, self.learning.manifest.trainable)
        sent = self._translation.rounded(peer.feedback, task.round, training.before, trained)
        if self.plan.blends and task.round > self.plan.validated_until:
            summary = summary_of(self.learning.learners[peer.index])
            self._summaries.take(peer.index, peer.finished, summary)
        if sent is None:
            peer.diverged_in = task.round
        peer.result = TaskResult(task, vector=sent)
        self._report(peer, life)

    def _close(self, peer: CoordinatedPeer, task: Task) -> None:
        """Take over the model of this peer's cluster after a round, and write the rows."""
        closing = peer.closing
        assert closing is not None
        assert task.model is not None
        i, t, assignment = peer.index, task.round, closing.assignment
        if pools(self.plan, t):
            self.backlog.clear()  # earlier models are evaluated before the blend takes their place
        learner, pooled = self.learning.learners[i], self._summaries.pooled(t)
        peer.model = BLENDING.final_model(self.plan, t, learner, peer.held[task.model], pooled)
        if t == self.plan.rounds:
            peer.epsilon = spent_by(self.learning.learners[i])
        notes = assignment.notes(i, self.plan)
        for attempt in closing.attempts:
            if attempt.members[0] == i:
                notes["attempt"] = attempt.to_json()
        neighbours = assignment.neighbours(i, self.plan.method)
        peer.finished = t
        self._record(peer, t, neighbours=neighbours, bag=assignment.bag(i), notes=notes)
        peer.began = peer.trained = self.clock.now
        if t >= self.plan.rounds:
            self._running.discard(i)
        self._report(peer, self._life(peer))

    def _offer(self, task: Task, number: int | None) -> Vector:
        """Return a model [e] of a task's version and draw as peers have it."""
        assert number is not None
        if (number, task.draw) not in self._offers:
            known = self._decisions.models[number]
            received = (
                None
                if known is None
                else offered(known, self.plan, self.learning.manifest.trainable)
            )
            self._offers[number, task.draw] = self._translation.model(number, task.draw, received)
        return self._offers[number, task.draw]

    # Messages

    def _send(
        self,
        peer: CoordinatedPeer,
        act: Callable[..., None],
        *arguments: Any,
        up: bool,
        size: int = 0,
        lost: Callable[[], None] | None = None,
    ) -> None:
        """Run `act(peer, *arguments)` when a message of `size` payload bytes reaches the
        coordinator (`up`) or the peer, `lost()` if it never does. Without `lost` the peer is then
        cut off: it asks again once it reaches the coordinator."""
        message = Message(peer, self._life(peer), up, size, partial(act, peer, *arguments), lost)
        ends = (peer.index, self.centre) if up else (self.centre, peer.index)
        if not self.world.reaches(*ends):
            self._lose(message)
        elif not size:
            self.wire.tell(*ends, self._arrive, message)
        else:
            peer.sent += size * up
            self.served += size * (not up)
            self.wire.carry(*ends, size, self._arrive, message)

    def _arrive(self, message: Message) -> None:
        peer, size = message.peer, message.size
        # As among peers (`VirtualFederation`), what is under way is lost when a process ends.
        if message.life != self._life(peer) or not self.world.reaches(peer.index, self.centre):
            self.lost += size
            self._lose(message)
            return
        self.collected += size * message.up
        peer.received += size * (not message.up)
        message.act()

    def _lose(self, message: Message) -> None:
        if message.lost is not None:
            message.lost()
        elif message.life == self._life(message.peer):
            message.peer.cut_off = True

    # Others come and go

    def _find_again(self) -> None:
        """Some may reach the coordinator that could not: they find out when they next ask."""
        for peer in self.peers:
            if peer.cut_off:
                self.clock.after(DELAYS.reunion, self._reconnect, peer)

    def _reconnect(self, peer: CoordinatedPeer) -> None:
        if peer.cut_off and self.world.reaches(peer.index, self.centre):
            peer.cut_off = False
            self._report(peer, self._life(peer))

    def _stop(self, peer: CoordinatedPeer) -> None:
        peer.result, peer.held, peer.held_of, peer.closing = None, {}, None, None
        peer.feedback = None
        peer.waits = peer.cut_off = False
        self._running.discard(peer.index)

    def _start(self, peer: CoordinatedPeer) -> None:
        peer.began = peer.trained = self.clock.now
        if peer.finished < self.plan.rounds:
            self._running.add(peer.index)
        self.world.come(peer.index)
        self._report(peer, self._life(peer))

    def become(self, i: int, *, cluster: int | None = None, attack: str | None = None) -> None:
        """A peer's data become those of another cluster, or it begins to lie."""
        super().become(i, cluster=cluster, attack=attack)
        self._trainings.pop(i, None)  # noted with the old data
