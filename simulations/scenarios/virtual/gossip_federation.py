"""The virtual federation of gossip: live peers' rounds and exchanges in virtual time.

It answers the requests of `peer.rounds.program` as events, with the waits and time-outs of
`peer.rounds.live.exchange`. [choice] A finished peer serves until the end; progress of others is
known without delay; repeating a diverged training takes no extra time; nobody is left out for an
offence.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Literal

from peer.learning.blend.access import summary_of
from peer.learning.learner import Vector
from peer.learning.training.budget import spent_by
from peer.matching.abilities import runs_algorithm
from peer.matching.base import MatcherSettings
from peer.matching.graphs import Neighbourhood
from peer.matching.registry import create_matcher
from peer.network.wire.named_arrays import size_of
from peer.plan import Plan
from peer.rounds import program, rules
from peer.rounds.addends import Mean, Of
from peer.rounds.blending import BLENDING
from peer.rounds.live.exchange import PULLS_AT_ONCE
from peer.rounds.local_work import LocalWork
from peer.storage.checkpoint import PeerState
from simulations.populations.snapshots import Rules
from simulations.scenarios.event_loop import EventLoop
from simulations.scenarios.round_graphs import ScenarioGraphs
from simulations.scenarios.spec.scenario import Scenario
from simulations.scenarios.virtual.deferred_training import (
    DeferredTraining,
    Training,
    VirtualSnapshot,
)
from simulations.scenarios.virtual.federation import Member, VirtualFederation
from simulations.scenarios.virtual.network_view import Delays, NetworkView

Kind = Literal["probe", "pull", "pull-both", "pull-newest", "confer", "consult", "message"]
"""Sketches; a model; a model with g; whatever model there is; an account; the summary for a
blend; the message of an algorithm."""
_SMALL = ("probe", "confer", "consult")


@dataclass(eq=False, slots=True)
class PendingExchange:
    """One request of peer `i` to peer `j` for round `t`, and its reply.

    `open` until it is answered or given up. `lost`: request or reply was lost; in lockstep peer `i`
    repeats it when the two reach each other again. `slot`: it counts as a pull in flight.
    """

    i: int
    j: int
    t: int
    kind: Kind
    open: bool = True
    lost: bool = False
    slot: bool = False


class Progress:
    """How far the peers are that run: the least number of finished rounds, in constant time."""

    def __init__(self) -> None:
        self._finished: dict[int, int] = {}
        self._counts: Counter[int] = Counter()
        self.least = 0

    def __len__(self) -> int:
        return len(self._finished)

    def note(self, i: int, finished: int) -> None:
        """Peer i runs, and has finished so many rounds."""
        self.drop(i)
        self._finished[i] = finished
        self._counts[finished] += 1
        self.least = min(self.least, finished)
        self._raise()

    def drop(self, i: int) -> None:
        """Peer i does not run any more."""
        if i in self._finished:
            self._counts[self._finished.pop(i)] -= 1
            self._raise()

    def _raise(self) -> None:
        while self._finished and not self._counts[self.least]:
            self.least += 1


@dataclass(eq=False, kw_only=True)
class VirtualPeer(Member):
    """One peer: the program that it runs, the `request` that it waits for, and what others have
    sent it in this round (`heard`)."""

    work: LocalWork
    steps: program.Program | None = None
    request: Any = None
    t: int = 0
    published: int = 0
    first: int = 1
    summed: int = 0
    training: Training | None = None
    snapshots: dict[int, VirtualSnapshot] = field(default_factory=dict)
    waiting: list[PendingExchange] = field(default_factory=list)
    asked: dict[int, PendingExchange] = field(default_factory=dict)
    queued: deque[PendingExchange] = field(default_factory=deque)
    pulls: int = 0
    heard: dict[int, VirtualSnapshot] = field(default_factory=dict)

    @property
    def reached(self) -> int:
        """The round that the peer tells others it is at."""
        return max(self.published, self.finished)


class GossipFederation(VirtualFederation[VirtualPeer]):
    """Peers among themselves."""

    def __init__(
        self, scenario: Scenario, learning: DeferredTraining, *, evaluate_every: int = 1
    ) -> None:
        plan, w_0 = scenario.plan, learning.initial
        world = NetworkView(
            EventLoop(), scenario.graphs, absent=scenario.absent, delays=Delays.of_swarm(plan)
        )
        graphs = ScenarioGraphs(scenario, world.edges)
        self._neighbourhoods = [Neighbourhood(graphs, i) for i in range(plan.n)]
        peers = [
            VirtualPeer(
                index=i,
                model=w_0,
                attack=own.attack,
                work=_work(plan, learning, self._neighbourhoods[i]),
            )
            for i, own in enumerate(scenario.devices)
        ]
        super().__init__(
            scenario, learning, world=world, peers=peers, evaluate_every=evaluate_every
        )
        self.world.on_believed = self._drop_the_dead
        self.world.on_reachable = self._ask_again
        self.evidence = self.peers[0].work.matcher.evidence
        manifest = learning.manifest
        self._rules = Rules.of(self.plan, manifest, learning.initial, self.evidence)
        self._payload = rules.Payload.of(
            self.plan, self.evidence, manifest.size, manifest.trainable
        )
        staleness = self.plan.network.staleness
        self._staleness = None if staleness == "async" else staleness
        self._alone = program.is_unbound(self.plan, self.peers[0].work.matcher)
        self._lockstep = self.plan.lockstep
        self._progress = Progress()
        self._held: list[VirtualPeer] = []
        self._adding: dict[int, VirtualPeer] = {}
        self._mean: Mean | None = None
        self._front = 0

    def _open(self) -> None:
        present = [peer for peer in self.peers if self.world.alive[peer.index]]
        for peer in present:
            self._progress.note(peer.index, 0)
        for peer in present:
            self._begin(peer, 1)

    def _over(self) -> bool:
        return not self._progress and not self._script.awaits

    def _state_of(self, peer: VirtualPeer) -> PeerState:
        return peer.work.saved()

    # The requests of the programs

    def _begin(self, peer: VirtualPeer, t: int) -> None:
        self._script.reach(t)
        if not self._script.meet(peer.index, t):
            return
        peer.t, peer.began, peer.missing = t, self.clock.now, 0
        self._after_fit(peer.index, peer.work.state.t, t, partial(self._run_round, peer, t))

    def _run_round(self, peer: VirtualPeer, t: int) -> None:
        known = self.world.known(peer.index, t)
        if self.scenario.rewires or len(self.scenario.graphs) > 1:
            self._neighbourhoods[peer.index].enter(t)
        matcher = peer.work.matcher
        takers = self.world.takers(peer.index, t) if runs_algorithm(matcher) else None
        peer.steps = program.round_of(
            self.plan, peer.index, matcher, t, known, finisher=BLENDING, takers=takers
        )
        self._answer(peer)

    def _keep_up(self, peer: VirtualPeer, t: int) -> None:
        peer.steps = program.keep_up(self.plan, peer.index, peer.work.matcher, t, self._front)
        self._answer(peer)

    def _answer(self, peer: VirtualPeer, answer: object = None) -> None:
        """Answer a peer's request, and begin what it asks next."""
        assert peer.steps is not None
        i, peer.request = peer.index, peer.work.advance(peer.steps, answer)
        match peer.request:
            case program.Train(t):
                peer.training = self.backlog.train(i, t, peer.work.state.model, peer.work)
                seconds = self._training_seconds(peer)
                self.clock.after(seconds, self._trained, peer, self._life(peer))
            case program.Publish(t) if self._lockstep and not self._alone and self._outruns(peer):
                self._held.append(peer)
                timeout = self.plan.network.round_timeout
                self.clock.after(timeout, self._go_on, peer, self._life(peer), t)
            case program.Publish():
                self._publish(peer)
            case program.Confer(_, peers):
                self._ask(peer, peers, "confer")
            case program.Compare(_, candidates):
                kind: Kind = "pull-both" if rules.compares_updates(self.evidence) else "pull"
                self._ask(peer, candidates, kind if self._rules.sketch is None else "probe")
            case program.Pull(_, neighbours):
                if self._rules.sketch is not None:
                    peer.heard = {}  # no models came with the sketches
                self._ask(peer, [j for j in neighbours if j not in peer.heard], "pull")
            case program.Receive(_, senders):
                self._ask(peer, senders, "message")
            case program.Consult(_, peers):
                self._ask(peer, peers, "consult")
            case program.AddUp() as request:
                self._adding[i] = peer
                self.clock.after(self.plan.network.round_timeout, self._add_up, peer, request, True)
                self._add_up(peer, request)
            case program.Evaluate() as end:
                self._finish(peer, end)
            case _:
                self._catch_up(peer)

    def _catch_up(self, peer: VirtualPeer) -> None:
        """Begin what `program.keep_up` asks."""
        i = peer.index
        match peer.request:
            case program.AskProgress():
                last = self.plan.rounds
                now = peer.finished + 1 if len(self.scenario.graphs) > 1 else last
                known = self.world.informants(i, now, last)
                self._answer(peer, (known, [self.peers[j].reached for j in known]))
            case program.PullNewest(front, sources):
                peer.t = front
                self._skip_to(peer, front + 1)
                if not self.plan.by_sums:
                    self._ask(peer, sources, "pull-newest")
                else:  # [choice] the last mean comes at once
                    found = {j: self._mean.values for j in sources if self._mean is not None}
                    self._answer(peer, (found, ()))
            case program.Join(t):
                self._skip_to(peer, t)
                self.world.takes_part_from(i, t)
                self._answer(peer)
            case program.Begin(t, notes):
                peer.notes |= notes
                self._begin(peer, t)

    def _heard_all(self, peer: VirtualPeer) -> None:
        """Everyone has answered who could: answer the request that waits for them."""
        heard = peer.heard
        match peer.request:
            case program.Confer(t):
                _ = peer.snapshots[t].account  # computes its own training, if nothing else has
                peer.heard = {}
                self._answer(peer, {j: own for j in sorted(heard) if (own := heard[j].account)})
            case program.Compare(t) if heard:
                asked = {j: snapshot.content for j, snapshot in heard.items()}
                content = peer.snapshots[t].content
                self._answer(peer, content.similarities(asked, peer.work.learner, t))
            case program.Compare():
                self._answer(peer, {})
            case program.Pull(t, neighbours):
                _ = peer.snapshots[t].content  # computes its own training, if nothing else has
                models, peer.heard = _arrived(heard, neighbours), {}
                samples = {j: heard[j].samples for j in models}
                self._answer(peer, peer.work.pulled(t, models, samples))
            case program.Receive(t):
                _ = peer.snapshots[t].messages  # it sends, even if nobody has asked yet
                peer.heard, i = {}, peer.index
                sent = {j: snapshot.messages for j, snapshot in heard.items()}
                self._answer(peer, {j: sent[j][i] for j in sent if i in sent[j]})
            case program.Consult():
                peer.heard = {}
                self.backlog.clear()  # a summary comes of a training
                told = {j: summary_of(self.peers[j].work.learner) for j in heard}
                self._answer(peer, peer.work.consulted(told))
            case program.PullNewest():
                peer.heard = {}
                self._answer(peer, (_arrived(heard, sorted(heard)), ()))

    def _trained(self, peer: VirtualPeer, life: int) -> None:
        if life == self._life(peer):
            peer.trained = self.clock.now
            self._answer(peer, peer.training)

    def _outruns(self, peer: VirtualPeer) -> bool:
        """Tell whether somebody has not finished the round whose snapshot would fall off."""
        oldest = peer.t - self.plan.network.history
        if oldest < 1:
            return False
        if self._progress.least >= oldest and len(self._progress) == self.plan.n:
            return False
        takers = self.world.takers(peer.index, oldest)
        return any(self.peers[j].finished < oldest for j in takers)

    def _go_on(self, peer: VirtualPeer, life: int, t: int) -> None:
        """A held peer has waited long enough."""
        if peer in self._held and (life, t) == (self._life(peer), peer.t):
            self._held.remove(peer)
            self._publish(peer)

    def _let_go(self) -> None:
        """Let those go on whom nobody holds up any more."""
        for peer in self._held.copy():
            if peer in self._held and not self._outruns(peer):
                self._held.remove(peer)
                self._publish(peer)
        for peer in [*self._adding.values()]:
            self._add_up(peer, peer.request)

    def _add_up(self, peer: VirtualPeer, request: program.AddUp, is_overdue: bool = False) -> None:
        """Take a mean among those that wait for it, unless another peer is still to come."""
        if peer.index not in self._adding or peer.request is not request:
            return
        group = [peer]
        for other in (self.peers[j] for j in self.world.known(peer.index, request.t)):
            if other.index in self._adding and other.request == request:
                group.append(other)
            elif other.finished < request.t and other.summed < request.number and not is_overdue:
                return
        self.backlog.clear()
        parts, lives = {}, [(own, self._life(own)) for own in group]
        for own in sorted(group, key=lambda own: own.index):
            own.summed, parts[own.index] = request.number, own.work.part(request.of)
            if own.attack is not None and request.of is Of.NETWORKS:
                forged = own.snapshots[request.t].content.model
                parts[own.index] = parts[own.index]._replace(values=forged)
            del self._adding[own.index]

        def take(mean: Mean | None) -> None:
            self._mean = mean if mean and request.of is Of.NETWORKS else self._mean
            for own, life in lives:
                if life == self._life(own) and own.steps is not None:
                    self._answer(own, mean)

        self.sums.add_up(request.number, parts, take)

    def _publish(self, peer: VirtualPeer) -> None:
        """Store the snapshot, and serve the peers that wait for it."""
        assert peer.training is not None
        samples = peer.work.learner.samples
        own = VirtualSnapshot(peer.training, samples, peer.attack, self._rules, self.backlog)
        peer.training = None
        if self.plan.epsilon:  # no exchange follows that would compute the training
            self.backlog.clear()
        kept = 1 if not self._lockstep else self.plan.network.history
        peer.snapshots[peer.t] = own
        # Who runs asks for rounds after its last finished one; older snapshots cost memory alone.
        useless = self._progress.least if self._lockstep else 0
        for t in [t for t in peer.snapshots if t <= max(useless, peer.t - kept)]:
            del peer.snapshots[t]
        peer.published = peer.t
        self._front = max(self._front, peer.t)
        served, peer.waiting = peer.waiting, []
        for exchange in served:
            self._serve(peer, exchange)
        if self._lockstep:
            self.clock.after(
                self.plan.network.round_timeout, self._expire, peer, self._life(peer), peer.t
            )
        self._answer(peer)

    def _finish(self, peer: VirtualPeer, end: program.Evaluate) -> None:
        """Write the rows, and begin the next round."""
        work = peer.work
        peer.model, peer.finished, peer.epsilon = work.state.exported, end.t, spent_by(work.learner)
        peer.diverged_in = end.t if end.diverged else peer.diverged_in
        self._progress.note(peer.index, end.t)
        self._record(
            peer,
            end.t,
            neighbours=end.neighbours,
            bag=work.matcher.bag,
            notes=end.notes,
            weights=work.applied,
        )
        self._let_go()
        if peer.t >= self.plan.rounds:
            self._progress.drop(peer.index)
        elif self._staleness is None:
            self._begin(peer, peer.t + 1)
        else:
            self._keep_up(peer, peer.t + 1)

    # Exchanges

    def _ask(self, peer: VirtualPeer, others: Iterable[int], kind: Kind) -> None:
        """Ask all `others` at once; go on when each has answered or was given up."""
        made = [PendingExchange(peer.index, j, peer.t, kind) for j in others]
        peer.asked = {exchange.j: exchange for exchange in made}
        if not made:
            self._heard_all(peer)
            return
        if not self._lockstep or kind == "pull-newest":
            timeout = self.plan.network.request_timeout
            self.clock.after(timeout, self._give_up_all, made)
        for exchange in made:
            if kind in _SMALL or peer.pulls < PULLS_AT_ONCE:
                self._request(peer, exchange)
            else:
                peer.queued.append(exchange)

    def _request(self, peer: VirtualPeer, exchange: PendingExchange) -> None:
        if not self.world.believes(exchange.i, exchange.j):
            self._give_up(exchange)
            return
        if exchange.kind not in _SMALL and not exchange.slot:
            exchange.slot = True
            peer.pulls += 1
        if not self.world.reaches(exchange.i, exchange.j):
            exchange.lost = True
            return
        lives = self._lives(exchange)
        self.wire.tell(exchange.i, exchange.j, self._requested, exchange, lives)

    def _lives(self, exchange: PendingExchange) -> tuple[int, int]:
        """[choice] What is under way is lost when either process ends: connections end with it."""
        lives = self.world.incarnation
        return lives[exchange.i], lives[exchange.j]

    def _through(self, exchange: PendingExchange, lives: tuple[int, int]) -> bool:
        """Tell whether what was under way arrives, and note it if not."""
        arrives = self.world.reaches(exchange.i, exchange.j) and lives == self._lives(exchange)
        exchange.lost = not arrives
        return arrives

    def _requested(self, exchange: PendingExchange, lives: tuple[int, int]) -> None:
        if exchange.open and self._through(exchange, lives):
            self._serve(self.peers[exchange.j], exchange)

    def _serve(self, server: VirtualPeer, exchange: PendingExchange) -> None:
        """Answer with the snapshot that satisfies a request, refuse it, or let it wait for one."""
        if not exchange.open:
            return
        if not self.world.reaches(exchange.i, exchange.j):
            exchange.lost = True
            return
        if self._must_wait(server, exchange):
            server.waiting.append(exchange)
            self._free_slot(self.peers[exchange.i], exchange)
            return
        exact = self._lockstep and exchange.kind != "pull-newest"
        snapshot = server.snapshots.get(exchange.t if exact else server.published)
        lives = self._lives(exchange)
        if snapshot is None:
            self.wire.tell(exchange.j, exchange.i, self._refused, exchange, lives)
            return
        size = self._size(exchange, snapshot)
        server.sent += size
        self.wire.carry(
            exchange.j, exchange.i, size, self._delivered, exchange, snapshot, size, lives
        )

    def _must_wait(self, server: VirtualPeer, exchange: PendingExchange) -> bool:
        """Tell whether the snapshot asked for is still to come."""
        if exchange.kind == "pull-newest":
            return server.published < 1
        if self._staleness is None:
            return False  # what is there now is what they get
        if self._lockstep and exchange.t < server.first:
            return False
        return server.published < max(1, exchange.t - self._staleness)

    def _size(self, exchange: PendingExchange, snapshot: VirtualSnapshot) -> int:
        """Return the payload bytes of a reply, as live peers send it."""
        kind, j, t = exchange.kind, exchange.j, snapshot.training.t
        if kind == "message":
            return size_of(snapshot.messages.get(exchange.i))
        if kind == "confer":
            return snapshot.account.size if snapshot.account else 0
        if kind == "consult":
            return 0
        if self.plan.sends_changes and (rounded := snapshot.rounded) is not None:
            sender, receiver = (self.peers[i].work.bases for i in (j, exchange.i))
            snapshot.packed = snapshot.packed or sender.publish(t, rounded)
            return receiver.simulated_pulls(t, {j: (sender, snapshot.packed)})[j]
        evidence = self._payload.evidence if kind in ("probe", "pull-both") else 0
        return evidence if kind in _SMALL else evidence + (snapshot.size or self._payload.model)

    def _delivered(
        self,
        exchange: PendingExchange,
        snapshot: VirtualSnapshot,
        size: int,
        lives: tuple[int, int],
    ) -> None:
        peer = self.peers[exchange.i]
        if not self._through(exchange, lives):
            self.lost += size
            return
        peer.received += size
        if not exchange.open:
            return
        peer.heard[exchange.j] = snapshot
        self._close(peer, exchange)

    def _refused(self, exchange: PendingExchange, lives: tuple[int, int]) -> None:
        if exchange.open and self._through(exchange, lives):
            self._give_up(exchange)

    def _give_up(self, exchange: PendingExchange) -> None:
        peer = self.peers[exchange.i]
        peer.missing += 1
        self._close(peer, exchange)

    def _give_up_all(self, exchanges: Sequence[PendingExchange]) -> None:
        for exchange in exchanges:
            if exchange.open:
                self._give_up(exchange)

    def _expire(self, peer: VirtualPeer, life: int, t: int) -> None:
        """A round's exchanges have taken too long, even for lockstep."""
        if life == self._life(peer) and t == peer.t:
            self._give_up_all([*peer.asked.values()])

    def _close(self, peer: VirtualPeer, exchange: PendingExchange) -> None:
        exchange.open = False
        del peer.asked[exchange.j]
        self._free_slot(peer, exchange)
        if not peer.asked:
            self._heard_all(peer)

    def _free_slot(self, peer: VirtualPeer, exchange: PendingExchange) -> None:
        if exchange.slot:
            exchange.slot = False
            peer.pulls -= 1
        while peer.queued and peer.pulls < PULLS_AT_ONCE:
            queued = peer.queued.popleft()
            if queued.open:
                self._request(peer, queued)

    # Others come and go

    def _drop_the_dead(self) -> None:
        """Beliefs have changed: nobody waits for those that are called dead."""
        for peer in self.peers:
            gone = [x for x in peer.asked.values() if not self.world.believes(x.i, x.j)]
            self._give_up_all(gone)
        self._let_go()

    def _ask_again(self) -> None:
        """In lockstep the living are asked until they answer."""
        if not self._lockstep:
            return
        for peer in self.peers:
            for exchange in [*peer.asked.values()]:
                if exchange.lost and self.world.reaches(exchange.i, exchange.j):
                    exchange.lost = False
                    self._request(peer, exchange)

    def _stop(self, peer: VirtualPeer) -> None:
        for exchange in peer.asked.values():
            exchange.open = False
        for exchange in peer.waiting:
            exchange.lost = True
        peer.asked, peer.waiting, peer.pulls = {}, [], 0
        peer.queued.clear()
        peer.snapshots, peer.published, peer.training, peer.heard = {}, 0, None, {}
        peer.steps = peer.request = None
        self._adding.pop(peer.index, None)
        peer.finished = peer.saved.t if peer.saved is not None else 0
        self._progress.drop(peer.index)
        if peer in self._held:
            self._held.remove(peer)

    def return_peer(self, i: int, t: int) -> None:
        """[choice] The peer goes on in round t with the model that it had. By `program.keep_up` it
        would make up for a short absence, and so miss other rounds on each graph."""
        self.peers[i].finished = t - 1
        self.world.takes_part_from(i, t)
        self.start_peer(i)

    def _start(self, peer: VirtualPeer) -> None:
        i = peer.index
        peer.work = _work(self.plan, self.learning, self._neighbourhoods[i])
        if peer.saved is not None:
            peer.work.restore(peer.saved)
        peer.first = peer.finished + 1
        over = peer.finished >= self.plan.rounds
        if not over:
            self._progress.note(peer.index, peer.finished)
        self.world.come(peer.index)
        if not over:
            self._keep_up(peer, peer.finished + 1)

    def become(self, i: int, *, cluster: int | None = None, attack: str | None = None) -> None:
        """A peer's data become those of another cluster, or it begins to lie."""
        super().become(i, cluster=cluster, attack=attack)
        self.peers[i].work.learner = self.learning.learners[i]

    def _skip_to(self, peer: VirtualPeer, t: int) -> None:
        """The peer has nothing to give before round t: those who wait for that are told."""
        peer.first, peer.finished = t, t - 1
        self._progress.note(peer.index, t - 1)
        waiting, peer.waiting = peer.waiting, []
        for exchange in waiting:
            self._serve(peer, exchange)
        self._let_go()


def _work(plan: Plan, learning: DeferredTraining, neighbourhood: Neighbourhood) -> LocalWork:
    i = neighbourhood.index
    matcher = create_matcher(plan.method, MatcherSettings.from_plan(plan, i).within(neighbourhood))
    return LocalWork(plan, i, matcher, learning.learners[i], finisher=BLENDING)


def _arrived(heard: dict[int, VirtualSnapshot], wanted: Iterable[int]) -> dict[int, Vector]:
    """Return the models [e] of `wanted` that were heard, and that a receiver takes."""
    return {j: w for j in wanted if j in heard and (w := heard[j].content.model) is not None}
