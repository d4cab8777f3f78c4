"""The base of virtual federations: nodes, event loop, links, real training, rows, script.

Its two kinds say who asks whom, and when: `gossip_federation` and `coordinated_federation`.
[choice] In both, averaging, evaluation and the final step take no time.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, TypeVar

from peer.learning.blend.access import gives_rows
from peer.learning.learner import Vector, columns_of, restore
from peer.learning.training.tailoring import samples_of_round
from peer.metrics.rows import MetricRow, Seconds, TopologyRow, precision_and_recall
from peer.plan import Plan
from peer.storage.checkpoint import PeerState
from simulations.populations.race import hold_race, notes_of_recipe
from simulations.populations.sums import among
from simulations.scenarios.script_runner import ScriptRunner
from simulations.scenarios.spec.scenario import Scenario
from simulations.scenarios.virtual.consensus import Consensus
from simulations.scenarios.virtual.deferred_training import Backlog, DeferredTraining, Judgement
from simulations.scenarios.virtual.link_model import LinkModel
from simulations.scenarios.virtual.network_view import NetworkView

if TYPE_CHECKING:
    from simulations.scenarios.virtual.common_fits import VirtualFits
    from simulations.scenarios.virtual.masked_sums import VirtualSums


@dataclass(eq=False, kw_only=True)
class Member:
    """A peer as script and rows see it: the model [e] that it exports, last finished round, payload
    bytes sent and received, epsilon spent, and the last round in which its training diverged.
    `saved` is what it has on its disk, where anybody will ask for that."""

    index: int
    model: Vector
    attack: str | None
    slowness: float = 1.0
    finished: int = 0
    missing: int = 0
    began: float = 0.0
    trained: float = 0.0
    sent: int = 0
    received: int = 0
    epsilon: float | None = None
    diverged_in: int = 0
    notes: dict[str, Any] = field(default_factory=dict)
    saved: PeerState | None = None


Peer = TypeVar("Peer", bound=Member)


class Finished(NamedTuple):
    """A round that a peer has finished: its rows, the first but for the scores."""

    metric: MetricRow
    topology: TopologyRow
    judgement: Judgement | None

    @property
    def ready(self) -> bool:
        """Whether the scores are there, or none are due."""
        return self.judgement is None or self.judgement.scores is not None

    def rows(self) -> tuple[MetricRow, TopologyRow]:
        """Return the rows, scores and all."""
        scores = self.judgement.scores if self.judgement is not None else None
        if scores is None:
            return self.metric, self.topology
        update = columns_of(scores)
        if self.judgement is not None and (common := self.judgement.common) is not None:
            update["on_common_test"] = {**common.metrics, "loss": columns_of(common)["loss"]}
        return self.metric.model_copy(update=update), self.topology


class VirtualFederation(ABC, Generic[Peer]):
    """The peers of a scenario, over its network and through its script.

    `clock.now` is the virtual time. `lost` counts payload bytes that were sent and never arrive.
    """

    def __init__(
        self,
        scenario: Scenario,
        learning: DeferredTraining,
        *,
        world: NetworkView,
        peers: list[Peer],
        evaluate_every: int,
    ) -> None:
        self.scenario = scenario
        self.plan: Plan = scenario.plan
        self.learning = learning
        self.world = world
        self.conditions = scenario.conditions()
        self.peers = peers
        self.clock = world.clock
        self.wire = LinkModel(self.clock, self.conditions, world.n, self.plan.seed)
        self.backlog = Backlog(learning)
        self.lost = 0
        self.consensus = Consensus()
        self._churned = {away.peer for away in scenario.absences}
        self._evaluate_every = evaluate_every
        self._before_absence = {away.first - 1 for away in scenario.absences}
        self._clusters = [*scenario.people.clusters]
        self._rows: deque[Finished] = deque()
        self._script = ScriptRunner(scenario, self, self.clock)
        if self.plan.has_noise:
            for peer in peers:
                peer.epsilon = 0.0

    @property
    def models(self) -> list[Vector]:
        """The exported model of every peer, each [e]."""
        return [peer.model for peer in self.peers]

    @cached_property
    def sums(self) -> VirtualSums:
        """The masked sums, which few plans have."""
        from simulations.scenarios.virtual.masked_sums import VirtualSums

        return VirtualSums(self.world, self.wire, self.peers)

    @cached_property
    def _fits(self) -> VirtualFits:
        from simulations.scenarios.virtual.common_fits import VirtualFits

        return VirtualFits(self.plan, self.world, self.sums, self.backlog, self.peers)

    def _after_fit(self, i: int, after: int, t: int, then: Callable[[], None]) -> None:
        """Call `then` once peer i has the common models that are due in round t, unless it ends.
        Its last round was `after`."""
        if self.plan.renews_sums(after, t) and gives_rows(self.learning.learners[i]):
            self._fits.renew(i, then)
        else:
            then()

    def run(self) -> Iterator[tuple[MetricRow, TopologyRow]]:
        """Yield the rows of every round that a peer finishes, in the order of their ends."""
        founders = set(range(self.plan.n)) - self.scenario.absent
        hold_race(self.plan, among(self.learning.learners), founders)
        for peer in self.peers:
            self._save(peer)
        self._script.begin()
        self._open()
        while not self._over() and self.clock.step():
            while self._rows and self._rows[0].ready:
                yield self._rows.popleft().rows()
        self.backlog.clear()
        while self._rows:
            yield self._rows.popleft().rows()

    @abstractmethod
    def _open(self) -> None:
        """Let those who are there at the beginning begin."""

    @abstractmethod
    def _over(self) -> bool:
        """Tell whether all who are there are done and nobody is to come."""

    @abstractmethod
    def _state_of(self, peer: Peer) -> PeerState:
        """Return what a peer's checkpoint would hold now."""

    def _save(self, peer: Peer) -> None:
        if self.learning.manifest.personal:
            self.backlog.clear()  # its model is judged before the personal tensors change again
        if self._script.restarts or self.learning.manifest.personal or not self.backlog.defers:
            peer.saved = self._state_of(peer)

    @abstractmethod
    def _stop(self, peer: Peer) -> None:
        """Drop what a peer's process held; it has its last finished round, and no more."""

    @abstractmethod
    def _start(self, peer: Peer) -> None:
        """Start a peer's process, for the first time or after its last finished round."""

    # What the script does, see `simulations.scenarios.script_runner.Stage`.

    def has(self, i: int) -> bool:
        """Tell whether the process of peer i runs."""
        return self.world.alive[i]

    def part(self, sides: Sequence[int]) -> None:
        """Nodes of different sides [n + 1] no longer reach each other."""
        self.world.part(sides[: self.world.n])

    def heal(self) -> None:
        """All who are there reach each other again."""
        self.world.heal()

    def degrade(
        self, peers: Sequence[int], *, latency: float, bandwidth: float, loss: float | None
    ) -> None:
        """Links get worse."""
        self.conditions.degrade(peers, latency=latency, bandwidth=bandwidth, loss=loss)

    def change_edge(self, edge: tuple[int, int], stated: Mapping[str, float]) -> None:
        """An edge gets another latency, bandwidth or loss."""
        self.conditions.change(edge, stated)

    def rewire(self, edge: tuple[int, int], *, is_linked: bool, since: int) -> None:
        """An edge between two peers is there, or is not, from round `since` on."""
        self.world.rewire(edge, is_linked=is_linked, since=since)

    def return_peer(self, i: int, t: int) -> None:  # noqa: ARG002
        """Start a peer's process after an absence. A coordinator tells it the round."""
        self.start_peer(i)

    def stop_peer(self, i: int, *, farewell: bool) -> None:
        """End a peer's process."""
        if self.has(i):
            self._stop(self.peers[i])
            (self.world.leave if farewell else self.world.vanish)(i)
            self.wire.forget(i)
        if (saved := self.peers[i].saved) is not None and saved.local:
            self.backlog.clear()  # a training that was cut off is spent, and then forgotten
            restore(self.learning.learners[i], saved.local)

    def start_peer(self, i: int) -> None:
        """Start a peer's process, unless it runs."""
        if not self.has(i):
            self._start(self.peers[i])

    def slow(self, i: int, factor: float) -> None:
        """Training takes so many times as long as the scenario says."""
        self.peers[i].slowness = factor

    def become(self, i: int, *, cluster: int | None = None, attack: str | None = None) -> None:
        """A peer's data become those of another cluster, or it begins to lie."""
        peer = self.peers[i]
        self.backlog.clear()  # what began before has been with the old data
        if cluster is not None:
            self._clusters[peer.index] = cluster
        peer.attack = peer.attack if attack is None else attack
        self.learning.hold(peer.index, self._clusters[peer.index], peer.attack)

    def _life(self, peer: Peer) -> int:
        return self.world.incarnation[peer.index]

    def _training_seconds(self, peer: Peer) -> float:
        trainings = 1 + bool(self.plan.proximal) + (self.plan.blends or self.plan.has_verdict)
        samples = samples_of_round(self.plan, self.learning.learners[peer.index])
        return trainings * samples / self.scenario.devices[peer.index].speed * peer.slowness

    def _measure_distance(self, peer: Peer, t: int) -> None:
        if not self.consensus.has_begun(t):
            awaited = (
                own for own in self.peers if self.has(own.index) or own.index in self._churned
            )
            self.consensus.close(min((own.finished for own in awaited), default=0) - 1)
        self.consensus.add(t, peer.model[: self.learning.manifest.trainable])

    def _record(
        self,
        peer: Peer,
        t: int,
        *,
        neighbours: Sequence[int],
        bag: Collection[int],
        notes: dict[str, Any],
        weights: dict[int, float] | None = None,
    ) -> None:
        """Write the rows of round t, which the peer has finished now."""
        due = t % self._evaluate_every == 0 or t == self.plan.rounds
        if due:
            self._measure_distance(peer, t)
        due |= t in self._before_absence  # a peer's last score counts while it is away
        judgement = self.backlog.judge(peer.index, peer.model, t) if due else None
        index, now, clusters = peer.index, self.clock.now, self._clusters
        known = clusters[index] if self.plan.knows_clusters else None
        place = {"t": t, "index": index, "cluster": known}
        told = {"attack": peer.attack} if peer.attack is not None else {}
        told |= notes_of_recipe(self.plan, t, among(self.learning.learners), index)
        metric = MetricRow(
            **place,
            **precision_and_recall(self.plan.method, bag, neighbours, index, clusters),
            bag_size=len(bag),
            payload_sent=peer.sent,
            payload_received=peer.received,
            missing=peer.missing,
            diverged=peer.diverged_in == t,
            epsilon=peer.epsilon,
            seconds=Seconds(
                train=peer.trained - peer.began, match=now - peer.trained, round=now - peer.began
            ),
            time=now,
            notes=notes | peer.notes | told,
        )
        peer.notes = {}
        topology = TopologyRow(
            **place, neighbours=list(neighbours), bag=sorted(bag), weights=weights
        )
        self._rows.append(Finished(metric, topology, judgement))
        self._save(peer)
