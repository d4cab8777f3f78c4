"""The population of a central method: peers and a coordinator in one process.

It drives the round generators of `bootstrap.methods` without losses. Its clients are
learners, one after another, or the engine.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from bootstrap.methods import fedavg
from bootstrap.methods.cfl.server import Attempt
from bootstrap.methods.exchanges import Answers, Exchange, drive, new_method
from peer.errors import UserError
from peer.learning.blend.access import summary_of
from peer.learning.blend.summary import ErrorSummary, pool
from peer.learning.idle import tensors_for_file
from peer.learning.learner import (
    Learner,
    LocalState,
    Scores,
    Vector,
    columns_of,
    enter_round,
    local_state,
    restore,
)
from peer.learning.training.budget import spent_by
from peer.learning.watching import learning_of
from peer.metrics.rows import TrueClusters, precision_and_recall_of_counts
from peer.network.wire.fields import Task, Work
from peer.network.wire.vectors import WIDTH
from peer.plan import Plan
from peer.rounds.assignment import ClusterAssignment
from peer.rounds.blending import BLENDING
from peer.rounds.coordinated_task import Translation, best_model
from peer.rounds.feedback import ErrorFeedback
from peer.rounds.finisher import pools
from peer.rounds.permutation import Permutation
from simulations.populations.attacks import Models, Threat
from simulations.populations.lockstep import Population, Row, Saved
from simulations.populations.race import hold_race, notes_of_recipe
from simulations.populations.saved_methods import restored_method, saved_method
from simulations.populations.snapshots import arrive, offered
from simulations.populations.sums import among, renew_sums

if TYPE_CHECKING:
    from simulations.engine.pool import Engine

LISTED = 1000
"""[choice] Peers up to which rows name everybody with the same model: of n peers that are up to n^2
indices a round. Rows of larger populations name the model alone, and count the peers."""


class LearnerClients:
    """Trains and judges models at all n peers, by their `learners` [n], one after another.

    `manifest` is the layout of the model, `initial` is w_0 [e], and `samples` [n] are the peers'
    numbers of training samples.
    """

    def __init__(self, learners: Sequence[Learner]) -> None:
        self.learners = learners
        self.manifest = learners[0].manifest
        self.initial = learners[0].initial()
        self.samples = [learner.samples for learner in learners]

    def fit(self, models: Models, peers: Sequence[int], t: int) -> Models:
        """Return `models`[i] after local training, valid for `peers` until the next training."""
        trained = list(models)
        for i in peers:
            trained[i] = self.learners[i].fit(models[i], t)
            self.samples[i] = self.learners[i].samples  # a Flower app tells them only now
        return trained

    def losses(self, models: Sequence[Vector], peers: Sequence[int], t: int) -> list[list[float]]:
        """Return, for each of `peers`, the loss of each model on its own training data."""
        return [self.learners[i].train_losses(list(models), t) for i in peers]

    def evaluate(self, models: Models) -> list[Scores]:
        """Return every peer's scores of `models`[i] on its own test set."""
        return [
            learner.evaluate(model) for learner, model in zip(self.learners, models, strict=True)
        ]


class EngineClients(LearnerClients):
    """The learners of an engine, which works for all peers at once, from its w_0 on."""

    def __init__(self, engine: Engine) -> None:
        from simulations.engine.learner import learners_of

        engine.begin()
        super().__init__(learners_of(engine))
        self._engine = engine

    def fit(self, models: Models, peers: Sequence[int], t: int) -> Models:
        """Train `peers`, side by side; what the others trained before stays where it was."""
        self._engine.reset(models)
        self._engine.train(t, peers)
        return list(self._engine.trained)

    def losses(self, models: Sequence[Vector], peers: Sequence[int], t: int) -> list[list[float]]:
        """Return the losses [peers][models], by stacked products where the engine has them."""
        c = len(models)
        if not (self._engine.stacked and self._engine.workers):
            return super().losses(models, peers, t)
        # The engine judges what peers have trained: the first c rows of that are free here, for
        # every round's training comes after its losses.
        self._engine.trained[:c] = models
        found = self._engine.losses(t, [(i, j) for i in peers for j in range(c)])
        return [found[start : start + c] for start in range(0, len(found), c)]

    def evaluate(self, models: Models) -> list[Scores]:
        """Return every peer's scores of its model."""
        self._engine.reset(models)
        return self._engine.evaluate()


class CentralPopulation(Population):
    """The peers of `plan` and their coordinator, by the central method `method`.

    The rounds are those of `bootstrap.methods.exchanges`, as a live coordinator runs them;
    each exchange is answered at once. `t` is the last finished round. A peer is evaluated with the
    model of its place, which it would use. With a `secret`, peers permute what they send, as live
    ones do where the plan says so. `threat` says who attacks, and how; the clients have its
    poisoned data already.
    """

    def __init__(
        self,
        plan: Plan,
        method: str,
        clients: LearnerClients,
        *,
        secret: bytes | None = None,
        threat: Threat | None = None,
    ) -> None:
        """Raises UserError when there are more models than peers, or the secret is too short."""
        self.plan = plan.model_copy(update={"method": method})
        self.clients = clients
        self._threat = threat
        self._exported: Models = []
        if self.plan.c > plan.n:
            raise UserError(
                f"{self.plan.c} models are too many for {plan.n} peers", "set central.clusters"
            )
        manifest = self.manifest = clients.manifest
        self._p = None if secret is None else Permutation(secret, plan.digest, manifest)
        self._translation = Translation(self.plan, manifest, clients.initial)
        self.method = new_method(self.plan, manifest.size, manifest.trainable)
        self._clusters = TrueClusters(map(plan.cluster_of, range(plan.n)))
        self._weights: dict[int, int] | None = None
        if plan.matching.weighting == "samples":
            self._weights = dict(enumerate(clients.samples))
        self._diverged: set[int] = set()
        self._draws = 0
        self._feedback = [ErrorFeedback(self.plan, manifest.trainable) for _ in range(plan.n)]
        self._whole = manifest.size * WIDTH[plan.network.precision]
        self._bytes_sent: Counter[int] = Counter()
        self._bytes_received: Counter[int] = Counter()

    @property
    def exported(self) -> Models:
        """The model [e] that each peer evaluates and exports, after a round."""
        return self._exported

    @property
    def identities(self) -> list[int]:
        """The number of every peer's model, of cfl its node; 0 before it has one."""
        return [self.method.places.get(i, 0) for i in range(self.plan.n)]

    @property
    def models(self) -> Models:
        """The model of every peer's place, as it arrives there."""
        models = {number: self.model(number) for number in set(self.identities)}
        return [models[number] for number in self.identities]

    def model(self, number: int) -> Vector:
        """Return a current model [e] as it arrives at peers: of cfl w_0 + u_v, else an initial one
        until it is trained."""
        known = self.method.models()[number]
        received = None if known is None else offered(known, self.plan, self.manifest.trainable)
        return self._translation.model(number, self.method.draw, received, self._p)

    def tensors(self, i: int, model: Vector) -> LocalState:
        """Return all tensors of a `model` [e] of peer i by name."""
        return tensors_for_file(
            self.clients.learners[i], model, with_state=self.plan.final.with_state
        )

    def saved(self) -> Saved:
        """Return the coordinator's state, and what each peer keeps beside its model."""
        return {
            "method": saved_method(self.method),
            "weights": self._weights,
            "errors": [feedback.error for feedback in self._feedback],
            "learners": [*map(local_state, self.clients.learners)],
        }

    def restore(self, t: int, saved: Saved) -> None:
        """Go on after round t."""
        self.t = t
        self.method = restored_method(self.plan, self.manifest.trainable, t, saved["method"])
        self._weights = saved["weights"]
        for feedback, error in zip(self._feedback, saved["errors"], strict=True):
            feedback.error = error
        for learner, state in zip(self.clients.learners, saved["learners"], strict=True):
            restore(learner, state)

    def step(self, *, evaluate: bool = True) -> list[Row]:
        """Run the next round and return every peer's row, by index."""
        self.t += 1
        plan, everyone = self.plan, range(self.plan.n)
        hold_race(plan, among(self.clients.learners))
        renew_sums(plan, self.t, among(self.clients.learners), self._threat)
        self._bytes_sent.clear()
        self._bytes_received.clear()
        self._diverged.clear()
        taking_part = fedavg.participants(everyone, plan.central.fraction, plan.seed, self.t)
        rounds = self.method.round(self.t, list(everyone), taking_part, self._weights)
        outcome = drive(rounds, self._answer)
        assert outcome is not None, "somebody takes part in every round"
        pooled = self._pooled() if pools(plan, self.t) else None
        own = zip(self.clients.learners, self.models, strict=True)
        self._exported = [BLENDING.final_model(plan, self.t, *pair, pooled) for pair in own]
        for learner in self.clients.learners:
            enter_round(learner, self.t)
        scores = self.clients.evaluate(self.exported) if evaluate else [None] * plan.n
        assignment = ClusterAssignment(dict(self.method.places), outcome.trained)
        attempts = {attempt.members[0]: attempt for attempt in outcome.attempts}
        return [self._row(i, assignment, attempts.get(i), scores[i]) for i in everyone]

    def _pooled(self) -> ErrorSummary | None:
        summaries = [*map(summary_of, self.clients.learners)]
        if self._threat is not None:
            summaries = self._threat.summaries(self.plan, summaries)
        return pool(summaries)

    def _answer(self, exchange: Exchange) -> Answers:
        """Return what every peer makes of its task."""
        peers = list(exchange.tasks)
        match exchange.work:
            case Work.TRAIN:
                return self._train(exchange.tasks)
            case Work.DRAW:
                self._draws += 1
                draw = exchange.tasks[peers[0]].draw
                models = [self._translation.drawn(j, draw) for j in range(self.plan.c)]
            case _:
                models = [self.model(j) for j in range(self.plan.c)]
        losses = self.clients.losses(models, peers, self.t)
        return dict(zip(peers, map(best_model, losses), strict=True))

    def _train(self, tasks: Mapping[int, Task]) -> dict[int, Vector | None]:
        """Return what arrives of the peers' trainings; None of one that diverged or is refused."""
        before = self.models
        trained = list(self.clients.fit(before, list(tasks), self.t))
        if self._threat is not None:
            forged = self._threat.forge(self.plan, self.t, before, trained, present=list(tasks))
            for i, model in forged.items():
                trained[i] = model
        known = self.method.models()
        for i, task in tasks.items():
            for number in range(self.plan.c) if self.plan.c > 1 else [task.model or 0]:
                self._bytes_received[i] += self._bytes_of(number, known[number])
        if self._weights is not None:
            self._weights.update({i: self.clients.samples[i] for i in tasks})
        return {i: self._arriving(i, before[i], trained[i]) for i in tasks}

    def _bytes_of(self, number: int, model: Vector | None) -> int:
        """Return the bytes of a coordinator's model for a peer that has its last version."""
        if model is None:
            return self._whole
        return self.method.rounded.as_sent(number, model).bytes_for(self._whole)

    def _arriving(self, i: int, before: Vector, trained: Vector) -> Vector | None:
        sent = self._translation.rounded(self._feedback[i], self.t, before, trained, self._p)
        if sent is None:
            self._diverged.add(i)
            return None
        self._bytes_sent[i] += sent.bytes_for(self._whole)
        return arrive(sent.vector, self.plan, trainable=self.manifest.trainable)

    def _row(
        self, i: int, assignment: ClusterAssignment, attempt: Attempt | None, scores: Scores | None
    ) -> Row:
        """Return the row of peer i after a round; its bag is whoever has the same model.

        The attempt to split a cluster is told in the row of the first who took part.
        """
        method, c = self.plan.method, self.plan.c
        bag: frozenset[int] = frozenset()
        neighbours: list[int] = []
        if self.plan.n <= LISTED:
            bag, neighbours = assignment.bag(i), assignment.neighbours(i, method)
        members = assignment.members(i, self._clusters)
        drawn = c > 1 and self.t == 1  # the last draw is what the round begins with
        notes = assignment.notes(i, self.plan)
        notes |= notes_of_recipe(self.plan, self.t, among(self.clients.learners), i)
        if attempt is not None:
            notes["attempt"] = attempt.to_json()
        return {
            "t": self.t,
            "index": i,
            "cluster": self.plan.true_cluster(i),
            **columns_of(scores),
            "learning": learning_of(self.clients.learners[i], self.plan, self.exported[i], self.t),
            "bag": sorted(bag),
            "bag_size": members.total() - 1,
            "neighbours": neighbours,
            **precision_and_recall_of_counts(members, i, self._clusters),
            "payload_received": c * self._draws * self._whole if drawn else self._bytes_received[i],
            "payload_sent": self._bytes_sent[i],
            "diverged": i in self._diverged,
            "epsilon": spent_by(self.clients.learners[i]),
            "notes": notes,
        }
