"""The virtual federation of gossip: live peers' rounds and exchanges in virtual time.

A peer's round is that of `peer.rounds.gossip`: train, publish, probe the candidates, settle, pull,
average. Requests, waits, time-outs and catching up follow `peer.rounds.exchange` and
`peer.rounds.gossip`, as events. [choice] A finished peer serves until the end; progress of others
is known without delay; repeating a diverged training takes no extra time; nobody is left out for an
offence.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

from peer.learning.learner import Vector
from peer.matching.base import Evidence, Matcher, MatcherSettings
from peer.matching.local import Local
from peer.matching.registry import create_matcher
from peer.rng import Purpose, generator
from peer.rounds import rules
from peer.rounds.exchange import PULLS_AT_ONCE
from simulations.scenarios.spec.scenario import Scenario
from simulations.scenarios.virtual.deferred_training import (
    DeferredTraining,
    Rules,
    Training,
    VirtualSnapshot,
)
from simulations.scenarios.virtual.event_loop import EventLoop
from simulations.scenarios.virtual.federation import Member, VirtualFederation
from simulations.scenarios.virtual.network_view import Delays, NetworkView

Kind = Literal["probe", "pull", "pull-both", "pull-newest"]
"""Sketches; a model; a model with g; whatever model there is."""

Stage = Literal["away", "training", "held", "hearing", "pulling", "catching-up", "done"]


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


class SavedState(NamedTuple):
    """What a peer has on its disk: its last finished round t, w^t [e], the last model that it
    trained itself [e], w^{t-1} [e], its personal model [e], the matcher's state."""

    t: int
    model: Vector
    own: Vector
    previous: Vector | None
    personal: Vector | None
    matcher: dict[str, Any]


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
    """One peer: what it knows, the last model [e] that it trained itself, w^{t-2} [e] if there is
    one, and where in its round it is."""

    matcher: Matcher
    trained_itself: Vector
    previous: Vector | None = None
    stage: Stage = "away"
    t: int = 0
    published: int = 0
    first: int = 1
    known: list[int] = field(default_factory=list)
    candidates: list[int] = field(default_factory=list)
    settled: list[int] = field(default_factory=list)
    training: Training | None = None
    own: VirtualSnapshot | None = None
    snapshots: dict[int, VirtualSnapshot] = field(default_factory=dict)
    waiting: list[PendingExchange] = field(default_factory=list)
    asked: dict[int, PendingExchange] = field(default_factory=dict)
    queued: deque[PendingExchange] = field(default_factory=deque)
    pulls: int = 0
    heard: dict[int, VirtualSnapshot] = field(default_factory=dict)
    models: dict[int, VirtualSnapshot] = field(default_factory=dict)
    saved: SavedState | None = None
    resumes: bool = False

    @property
    def reached(self) -> int:
        """The round that the peer tells others it is at."""
        return max(self.published, self.finished)


class GossipFederation(VirtualFederation[VirtualPeer]):
    """Peers among themselves."""

    def __init__(
        self, scenario: Scenario, learning: DeferredTraining, *, evaluate_every: int = 1
    ) -> None:
        plan = scenario.plan
        peers = [
            VirtualPeer(
                index=i,
                model=learning.initial,
                trained_itself=learning.initial,
                attack=device.attack,
                matcher=_matcher(scenario, i),
            )
            for i, device in enumerate(scenario.devices)
        ]
        world = NetworkView(
            EventLoop(), scenario.graph, absent=scenario.absent, delays=Delays.of_swarm(plan)
        )
        super().__init__(
            scenario,
            learning,
            world=world,
            conditions=scenario.conditions(),
            peers=peers,
            evaluate_every=evaluate_every,
        )
        self.world.on_believed = self._drop_the_dead
        self.world.on_reachable = self._ask_again
        self.evidence = self.peers[0].matcher.evidence
        self._rules = Rules.of(self.plan, learning, self.evidence)
        manifest = learning.manifest
        self._payload = rules.Payload.of(
            self.plan, self.evidence, manifest.size, manifest.trainable
        )
        staleness = self.plan.network.staleness
        self._staleness = None if staleness == "async" else staleness
        self._alone = isinstance(self.peers[0].matcher, Local)
        self._lockstep = self.plan.lockstep
        self._progress = Progress()
        self._held: list[VirtualPeer] = []
        self._front = 0

    def _open(self) -> None:
        present = [peer for peer in self.peers if self.world.alive[peer.index]]
        for peer in present:
            self._progress.note(peer.index, 0)
        for peer in present:
            self._begin(peer, 1)

    def _over(self) -> bool:
        return not self._progress and not self._script.awaits

    # A round

    def _begin(self, peer: VirtualPeer, t: int) -> None:
        """Choose candidates and start training."""
        self._script.reach(t)
        if not self._script.meet(peer.index, t):
            return
        peer.t, peer.stage, peer.began, peer.missing = t, "training", self.clock.now, 0
        peer.known = self.world.known(peer.index, t)
        rng = generator(self.plan.seed, Purpose.CANDIDATES, index=peer.index, t=t)
        peer.candidates = peer.matcher.candidates(t, peer.known, rng)
        peer.training = self.backlog.train(peer.index, t, peer.model, peer.trained_itself)
        self.clock.after(self._training_seconds(peer), self._trained, peer, self._life(peer))

    def _trained(self, peer: VirtualPeer, life: int) -> None:
        """Publish, once no peer needs the snapshot that will be dropped."""
        if life != self._life(peer):
            return
        peer.trained = self.clock.now
        if self._lockstep and not self._alone and self._outruns(peer):
            peer.stage = "held"
            self._held.append(peer)
            self.clock.after(self.plan.network.round_timeout, self._go_on, peer, life, peer.t)
        else:
            self._publish(peer)

    def _outruns(self, peer: VirtualPeer) -> bool:
        """Tell whether somebody has not finished the round whose snapshot would fall off."""
        oldest = peer.t - self.plan.network.history
        if oldest < 1:
            return False
        if self._progress.least >= oldest and len(self._progress) == self.plan.n:
            return False
        known = self.world.known(peer.index, oldest)
        return any(self.peers[j].finished < oldest for j in known)

    def _go_on(self, peer: VirtualPeer, life: int, t: int) -> None:
        """A held peer has waited long enough."""
        if peer in self._held and (life, t) == (self._life(peer), peer.t):
            self._held.remove(peer)
            self._publish(peer)

    def _release(self) -> None:
        """Let those go on whom nobody holds up any more."""
        for peer in self._held.copy():
            if peer in self._held and not self._outruns(peer):
                self._held.remove(peer)
                self._publish(peer)

    def _publish(self, peer: VirtualPeer) -> None:
        """Store the snapshot, serve the peers that wait for it, and ask the candidates."""
        assert peer.training is not None
        samples = self.learning.samples[peer.index]
        own = VirtualSnapshot(peer.training, samples, peer.attack, self._rules, self.backlog)
        peer.own, peer.training = own, None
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
        peer.heard, peer.models = {}, {}
        if self._lockstep:
            self.clock.after(
                self.plan.network.round_timeout, self._expire, peer, self._life(peer), peer.t
            )
        kind: Kind = "pull-both" if rules.compares_updates(self.evidence) else "pull"
        if self._rules.sketch is not None:
            kind = "probe"
        self._ask(peer, "hearing", peer.candidates, kind)

    def _settle(self, peer: VirtualPeer) -> None:
        """Everyone was heard who could be: choose the neighbours, and pull what is missing."""
        similarities = self._similarities(peer)
        rng = generator(self.plan.seed, Purpose.SETTLE, index=peer.index, t=peer.t)
        peer.settled = peer.matcher.settle(peer.t, peer.known, similarities, rng)
        if self._rules.sketch is None:
            peer.models = peer.heard.copy()
        self._ask(peer, "pulling", [j for j in peer.settled if j not in peer.models], "pull")

    def _similarities(self, peer: VirtualPeer) -> dict[int, float]:
        """Return s_ij of those whose evidence came and can be used."""
        heard = sorted(peer.heard.items())
        if self.evidence is Evidence.LOSS:
            models = {j: model for j, own in heard if (model := own.model) is not None}
            i, t = peer.index, peer.t
            return rules.similarities_by_loss(
                models, lambda vectors: self.learning.losses(i, vectors, t)
            )
        if not heard:
            return {}
        assert peer.own is not None
        found = ((j, evidence) for j, own in heard if (evidence := own.evidence) is not None)
        return rules.similarities(self.plan, self.evidence, peer.own.own, found)

    def _finish(self, peer: VirtualPeer) -> None:
        """Average, write the rows, and begin the next round."""
        assert peer.own is not None
        used = [j for j in peer.settled if j in peer.models and peer.models[j].model is not None]
        others = {j: model for j in used if (model := peer.models[j].model) is not None}
        mine, models, i, t = peer.own, peer.models, peer.index, peer.t
        own, training = mine.honest, mine.training
        trained = rules.Trained(training.before, own, training.diverged, training.went_back)
        trainable = self.learning.manifest.trainable
        mixed = rules.aggregate(
            self.plan,
            trained,
            others,
            matcher=peer.matcher,
            index=i,
            t=t,
            trainable=trainable,
            samples=lambda j: (mine if j == i else models[j]).samples,
            train_losses=lambda vectors: self.learning.losses(i, vectors, t),
            held_losses=lambda vectors: self.learning.losses(i, vectors, t, held=True),
            step=rules.outer_step(self.plan, peer.t, trained, peer.previous, trainable),
        )
        model = mixed.model
        peer.previous = training.before if self.plan.outer_momentum else None
        if mixed.took_over:
            peer.previous = peer.personal = None
        peer.personal = rules.personal_model(
            self.plan, peer.personal, model, lambda v, anchor: self.learning.fit(i, v, t, anchor)
        )
        peer.model, peer.trained_itself, peer.epsilon = model, own, training.epsilon
        peer.diverged_in = peer.t if training.diverged else peer.diverged_in
        peer.finished = peer.t
        peer.heard, peer.models = {}, {}
        if self._script.restarts:
            peer.saved = SavedState(
                peer.t, model, own, peer.previous, peer.personal, peer.matcher.state()
            )
        self._progress.note(peer.index, peer.t)
        notes = rules.notes_of(peer.matcher.notes, mixed.refused, went_back=training.went_back)
        self._record(peer, peer.t, neighbours=mixed.used, bag=peer.matcher.bag, notes=notes)
        self._release()
        if peer.t >= self.plan.rounds:
            self._done(peer)
        elif self._staleness is None:
            self._begin(peer, peer.t + 1)
        else:
            self._keep_up(peer, peer.t + 1)

    def _done(self, peer: VirtualPeer) -> None:
        peer.stage = "done"
        self._progress.drop(peer.index)

    # Exchanges

    def _ask(self, peer: VirtualPeer, stage: Stage, others: Iterable[int], kind: Kind) -> None:
        """Ask all `others` at once; go on when each has answered or was given up."""
        peer.stage = stage
        made = [PendingExchange(peer.index, j, peer.t, kind) for j in others]
        peer.asked = {exchange.j: exchange for exchange in made}
        if not made:
            self._heard_all(peer)
            return
        if not self._lockstep or kind == "pull-newest":
            timeout = self.plan.network.request_timeout
            self.clock.after(timeout, self._give_up_all, made)
        for exchange in made:
            if kind == "probe" or peer.pulls < PULLS_AT_ONCE:
                self._request(peer, exchange)
            else:
                peer.queued.append(exchange)

    def _request(self, peer: VirtualPeer, exchange: PendingExchange) -> None:
        if not self.world.believes(exchange.i, exchange.j):
            self._give_up(exchange)
            return
        if exchange.kind != "probe" and not exchange.slot:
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
        size = self._size(exchange.kind, snapshot)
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

    def _size(self, kind: Kind, snapshot: VirtualSnapshot) -> int:
        """Return the payload bytes of a reply, as live peers send it."""
        evidence = self._payload.evidence if kind in ("probe", "pull-both") else 0
        return evidence if kind == "probe" else evidence + (snapshot.size or self._payload.model)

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
        (peer.models if peer.stage == "pulling" else peer.heard)[exchange.j] = snapshot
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

    def _heard_all(self, peer: VirtualPeer) -> None:
        match peer.stage:
            case "hearing":
                self._settle(peer)
            case "pulling":
                self._finish(peer)
            case "catching-up":
                self._caught_up(peer)

    # Others come and go

    def _drop_the_dead(self) -> None:
        """Beliefs have changed: nobody waits for those that are called dead."""
        for peer in self.peers:
            gone = [x for x in peer.asked.values() if not self.world.believes(x.i, x.j)]
            self._give_up_all(gone)
        self._release()

    def _ask_again(self) -> None:
        """In lockstep the living are asked until they answer."""
        if not self._lockstep:
            return
        for peer in self.peers:
            for exchange in [*peer.asked.values()]:
                if exchange.lost and self.world.reaches(exchange.i, exchange.j):
                    exchange.lost = False
                    self._request(peer, exchange)

    def stop(self, peer: VirtualPeer, *, farewell: bool) -> None:
        if not self.world.alive[peer.index]:
            return
        for exchange in peer.asked.values():
            exchange.open = False
        for exchange in peer.waiting:
            exchange.lost = True
        peer.asked, peer.waiting, peer.pulls = {}, [], 0
        peer.queued.clear()
        peer.snapshots, peer.published, peer.own, peer.training = {}, 0, None, None
        peer.heard, peer.models = {}, {}
        peer.stage = "away"
        peer.finished = peer.saved.t if peer.saved is not None else 0
        self._progress.drop(peer.index)
        if peer in self._held:
            self._held.remove(peer)
        (self.world.leave if farewell else self.world.vanish)(peer.index)
        self.wire.forget(peer.index)

    def start(self, peer: VirtualPeer) -> None:
        if self.world.alive[peer.index]:
            return
        peer.matcher = _matcher(self.scenario, peer.index)
        peer.model = peer.trained_itself = self.learning.initial
        peer.previous = peer.personal = None
        if peer.saved is not None:
            peer.model, peer.trained_itself = peer.saved.model, peer.saved.own
            peer.previous, peer.personal = peer.saved.previous, peer.saved.personal
            peer.matcher.restore(peer.saved.matcher)
        peer.first = peer.finished + 1
        over = peer.finished >= self.plan.rounds
        if not over:
            self._progress.note(peer.index, peer.finished)
        self.world.come(peer.index)
        if over:
            self._done(peer)
        else:
            self._keep_up(peer, peer.finished + 1)

    def _keep_up(self, peer: VirtualPeer, t: int) -> None:
        """Begin round t, or a later one if the peer has fallen behind."""
        if not self._alone and rules.has_fallen_behind(self.plan, t, self._front):
            known = self.world.known(peer.index, self.plan.rounds)
            front = rules.confirmed(self.peers[j].reached for j in known)
            if rules.has_fallen_behind(self.plan, t, front):
                self._catch_up(peer, rules.round_to_join(self.plan, front) - 1)
                return
        self._begin(peer, t)

    def _catch_up(self, peer: VirtualPeer, front: int) -> None:
        """Pull the newest models of the bag, or of l peers drawn at random, to go on from."""
        peer.t, peer.heard = front, {}
        peer.resumes = peer.finished > 0
        self._skip_to(peer, front + 1)
        known = self.world.known(peer.index, self.plan.rounds)
        catch_up_sources = rules.catch_up_sources(
            self.plan, peer.index, front, known, peer.matcher.bag
        )
        self._ask(peer, "catching-up", catch_up_sources, "pull-newest")

    def _caught_up(self, peer: VirtualPeer) -> None:
        """Go on from the most suitable model, in the round after the others' round when asked."""
        t = rules.round_to_join(self.plan, peer.t)
        models = {peer.index: peer.model} if peer.resumes else {}
        models |= {j: w for j, own in sorted(peer.heard.items()) if (w := own.model) is not None}
        self._skip_to(peer, t)
        self.world.takes_part_from(peer.index, t)
        if models:
            chosen = rules.choose_catch_up_model(
                self.plan,
                peer.index,
                t,
                models,
                lambda own: self.learning.losses(peer.index, own, t),
            )
            peer.model, peer.previous = models[chosen], None
            peer.notes = {"caught_up_with": chosen}
        self._begin(peer, t)

    def _skip_to(self, peer: VirtualPeer, t: int) -> None:
        """The peer has nothing to give before round t: those who wait for that are told."""
        peer.first, peer.finished = t, t - 1
        self._progress.note(peer.index, t - 1)
        waiting, peer.waiting = peer.waiting, []
        for exchange in waiting:
            self._serve(peer, exchange)
        self._release()


def _matcher(scenario: Scenario, i: int) -> Matcher:
    settings = MatcherSettings.from_plan(scenario.plan, i, scenario.degrees(i))
    return create_matcher(scenario.plan.method, settings)
