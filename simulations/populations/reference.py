"""The reference population: all n peers of a plan in one process, one after another.

It follows the rules and draws of live peers in lockstep, without losses: network runs are compared
with it.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

from peer.errors import ProtocolError
from peer.learning.budget import spent_by
from peer.learning.learner import Learner, Vector, columns_of, digest, proximal
from peer.learning.trial import check_same_model
from peer.matching.base import Evidence, MatcherSettings
from peer.matching.indices import others
from peer.matching.registry import create_matcher
from peer.matching.similarity import GradientEvidence
from peer.matching.sketch import CountSketch
from peer.metrics import TrueClusters, precision_and_recall
from peer.network.vectors import Precision, decode_vector, encode_vector
from peer.plan import Plan
from peer.rng import Purpose, generator
from peer.rounds import rules
from peer.rounds.rules import Aggregated, Trained, train

if TYPE_CHECKING:
    from simulations.populations.attacks import Threat

Row = dict[str, Any]
"""One peer's line of the metrics: t, index, cluster, accuracy, loss, bag, neighbours, precision,
recall, payload_received (bytes of models and evidence), diverged, epsilon, notes. JSON-able."""


def make_learners(
    plan: Plan,
    *,
    data: str | None = None,
    model: str | None = None,
    threat: Threat | None = None,
    task: str | None = None,
) -> list[Learner]:
    """Return every peer's learner.

    `data`: a data set instead of the plan's. `model`: import path of the factory of a custom model.
    `threat` may poison the data of some. `task`: what --task says. Raises UserError.
    """
    from peer.learning.build import prepare

    poisons = {} if threat is None else threat.poisons(plan)
    learners = [
        prepare(plan, i, data=data, dealt=True, model=model, task=task, poison=poisons.get(i))[0]
        for i in range(plan.n)
    ]
    first = digest(learners[0])
    for i, learner in enumerate(learners):
        check_same_model(i, digest(learner), first)
    return learners


def arrive(vector: Vector, plan: Plan, precision: Precision | None = None) -> Vector | None:
    """Return a vector as it arrives, with the plan's precision unless told otherwise.

    None when the receiver would refuse it: not finite, or of a norm over the limit.
    """
    precision = precision or plan.network.precision
    try:
        return decode_vector(
            [encode_vector(vector, precision)], vector.size, precision, plan.network.norm_limit
        )
    except ProtocolError:
        return None


def offered(vector: Vector, plan: Plan) -> Vector:
    """Return a vector that nobody refuses, such as a coordinator's mean, as it arrives."""
    sent = arrive(vector, plan)
    return vector if sent is None else sent


class Steps(Protocol):
    """A population: `step` runs its next round and returns the rows, by index."""

    plan: Plan
    t: int

    def step(self, *, evaluate: bool = True) -> list[Row]:
        """Run the next round at every peer and return its rows, by index."""
        ...


def run_rounds(population: Steps, evaluate_every: int) -> Iterator[list[Row]]:
    """Yield the rows of every round that is left; see `ReferencePopulation.run`."""
    while population.t < population.plan.rounds:
        t = population.t + 1
        yield population.step(evaluate=t % evaluate_every == 0 or t == population.plan.rounds)


class ReferencePopulation:
    """The peers of `plan`, all matching by `method` (which need not be the plan's own).

    `models` holds w_i^t of every peer, each [e]; `t` is the last finished round. Learners that are
    given are this population's alone: they may have a state, as what is spent of epsilon.
    """

    def __init__(
        self,
        plan: Plan,
        method: str,
        *,
        learners: Sequence[Learner] | None = None,
        threat: Threat | None = None,
    ) -> None:
        """Build the peers, and their learners unless given.

        `threat` says who attacks, and how; learners that are given have its poisoned data already.
        Raises UserError for a method, model or data that cannot be used.
        """
        self.plan = plan
        self.method = method
        self.threat = threat
        self.matchers = [
            create_matcher(method, MatcherSettings.from_plan(plan, i)) for i in range(plan.n)
        ]
        self.evidence = self.matchers[0].evidence
        self.learners = make_learners(plan, threat=threat) if learners is None else learners
        if len(self.learners) != plan.n:
            raise ValueError(f"{len(self.learners)} learners for {plan.n} peers")
        self.manifest = self.learners[0].manifest
        self.initial = self.learners[0].initial()
        self.models = [self.initial] * plan.n
        self._own = self.models.copy()  # the last model that each trained itself
        self._previous: list[Vector | None] = [None] * plan.n  # w_i^{t-2} for outer momentum
        self._personal: list[Vector | None] = [None] * plan.n
        self._quantised: dict[int, int] = {}  # bytes of this round's models
        self._clusters = TrueClusters(map(plan.cluster_of, range(plan.n)))
        self.t = 0
        trainable = self.manifest.trainable
        self._payload = rules.Payload.of(plan, self.evidence, self.manifest.size, trainable)
        self.sketch: CountSketch | None = None
        if rules.sketches(plan, self.evidence):
            self.sketch = CountSketch(trainable, plan.sketch_buckets(trainable), plan.seed)

    @property
    def exported(self) -> list[Vector]:
        """The model [e] that each peer evaluates and exports: its personal one, or w_i^t."""
        return [w if v is None else v for w, v in zip(self.models, self._personal, strict=True)]

    def run(self, *, evaluate_every: int = 1) -> Iterator[list[Row]]:
        """Yield the rows of every round that is left, as each is finished.

        Accuracy and loss, of w_i^t on the peer's test set, are None except in every
        `evaluate_every`-th round and the last.
        """
        return run_rounds(self, evaluate_every)

    def step(self, *, evaluate: bool = True) -> list[Row]:
        """Run the next round at every peer and return its rows, by index."""
        self.t += 1
        trainings = [self._train(i) for i in range(self.plan.n)]
        self.models = [training.start for training in trainings]
        self._own = [training.model for training in trainings]
        snapshots = _Snapshots(self, self._own, self._forged())
        previous = self._previous
        if self.plan.outer_momentum:
            self._previous = [*self.models]
        rows = []
        for i, training in enumerate(trainings):
            neighbours, payload = self._match(i, snapshots)
            step = rules.outer_step(
                self.plan, self.t, training, previous[i], self.manifest.trainable
            )
            mixed = self._aggregate(i, training, neighbours, snapshots, step)
            self.models[i] = mixed.model
            if mixed.took_over:
                self._previous[i] = self._personal[i] = None
            self._personal[i] = rules.personal_model(
                self.plan, self._personal[i], mixed.model, partial(self._fit_near, i)
            )
            rows.append(self._row(i, training, mixed, payload))
        if evaluate:
            for row, learner, model in zip(rows, self.learners, self.exported, strict=True):
                row.update(columns_of(learner.evaluate(model)))
        return rows

    def _fit_near(self, i: int, model: Vector, anchor: Vector) -> Vector:
        return proximal(self.learners[i]).fit_near(model, anchor, self.t)

    def _train(self, i: int) -> Trained:
        """Return the local training of peer i, by the rule for those that diverge."""
        learner, t = self.learners[i], self.t
        done = train(lambda model: learner.fit(model, t), self.models[i], self._own[i], self.plan)
        return done._replace(model=self._as_sent(i, done.start, done.model))

    def _as_sent(self, i: int, before: Vector, model: Vector) -> Vector:
        """Return a model [e] of peer i, quantised if the plan says so, and note its bytes."""
        if not self.plan.quantisation:
            return model
        initial = self.initial[: self.manifest.trainable]
        sent = rules.quantised(self.plan, i, self.t, before=before, model=model, initial=initial)
        self._quantised[i] = len(sent.encoded)
        return sent.model

    def _forged(self) -> dict[int, Vector]:
        """Return the models [e] that attackers send instead of those that they have trained."""
        if self.threat is None:
            return {}
        forged = self.threat.forge(self.plan, self.t, self.models, self._own)
        return {
            i: self._as_sent(i, self.models[i], w)
            for i, w in forged.items()
            if w is not self._own[i]
        }

    def _match(self, i: int, snapshots: _Snapshots) -> tuple[list[int], int]:
        """Return N_i^t and the bytes of models and evidence that peer i received for it."""
        t, seed, matcher = self.t, self.plan.seed, self.matchers[i]
        known = others(self.plan.n, i)
        asked = matcher.candidates(t, known, generator(seed, Purpose.CANDIDATES, index=i, t=t))
        similarities = self._similarities(i, asked, snapshots)
        rng = generator(seed, Purpose.SETTLE, index=i, t=t)
        settled = matcher.settle(t, known, similarities, rng)
        neighbours = [j for j in settled if snapshots.model(j) is not None]
        return neighbours, self._payload.received(similarities, neighbours, self._quantised)

    def _similarities(
        self, i: int, asked: Sequence[int], snapshots: _Snapshots
    ) -> dict[int, float]:
        """Return s_ij of those asked whose evidence arrives."""
        if self.evidence is Evidence.LOSS:
            models = {j: model for j in asked if (model := snapshots.model(j)) is not None}
            learner, t = self.learners[i], self.t
            return rules.similarities_by_loss(models, lambda own: learner.train_losses(own, t))
        heard = ((j, evidence) for j in asked if (evidence := snapshots.evidence(j)) is not None)
        if not asked:
            return {}
        return rules.similarities(self.plan, self.evidence, snapshots.own_evidence(i), heard)

    def _aggregate(
        self,
        i: int,
        training: Trained,
        neighbours: Sequence[int],
        snapshots: _Snapshots,
        step: Vector | None,
    ) -> Aggregated:
        """Return w_i^t, and whose models are in it."""
        return rules.aggregate(
            self.plan,
            training,
            {j: model for j in neighbours if (model := snapshots.model(j)) is not None},
            matcher=self.matchers[i],
            index=i,
            t=self.t,
            trainable=self.manifest.trainable,
            samples=lambda j: self.learners[j].samples,
            train_losses=lambda models: self.learners[i].train_losses(models, self.t),
            held_losses=self.learners[i].held_losses,
            step=step,
        )

    def _row(self, i: int, training: Trained, mixed: Aggregated, payload: int) -> Row:
        bag = self.matchers[i].bag
        return {
            "t": self.t,
            "index": i,
            "cluster": self.plan.true_cluster(i),
            **columns_of(None),
            "bag": sorted(bag),
            "neighbours": mixed.used,
            **precision_and_recall(self.method, bag, mixed.used, i, self._clusters),
            "payload_received": payload,
            "diverged": training.diverged,
            "epsilon": spent_by(self.learners[i]),
            "notes": rules.notes_of(
                self.matchers[i].notes, mixed.refused, went_back=training.went_back
            ),
        }


class _Snapshots:
    """What the peers publish in one round, and what of it arrives at the others.

    A model or an evidence that the receiver would refuse (not finite, norm over the limit) is None.
    """

    def __init__(
        self, population: ReferencePopulation, trained: Sequence[Vector], forged: dict[int, Vector]
    ) -> None:
        self._plan = population.plan
        self._sketch = population.sketch
        self._trainable = population.manifest.trainable
        self._initial = population.initial
        self._before = population.models.copy()
        self._trained = trained
        self._threat = population.threat
        self._forged = forged
        self._models: dict[int, Vector | None] = {}
        self._sketches: dict[int, GradientEvidence | None] = {}
        self._own: dict[int, GradientEvidence] = {}

    def model(self, j: int) -> Vector | None:
        """Return w_j^{t-1/2} [e], or what peer j sends instead, as it arrives."""
        if j not in self._models:
            self._models[j] = arrive(self._forged.get(j, self._trained[j]), self._plan)
        return self._models[j]

    def own_evidence(self, i: int) -> GradientEvidence:
        """Return what peer i compares others with: g_i and h_i [trainable], or their sketches."""
        if i not in self._own:
            w = self._trained[i]
            self._own[i] = self._of(w - self._before[i], w - self._initial)
        return self._own[i]

    def _of(self, g: Vector, h: Vector) -> GradientEvidence:
        g, h = g[: self._trainable], h[: self._trainable]
        if self._sketch is not None:
            g, h = self._sketch.apply(g), self._sketch.apply(h)
        return GradientEvidence(g, h)

    def _told(self, j: int) -> GradientEvidence:
        """Return what peer j says of g_j and h_j: the truth about the model that it sends.

        An attacker that feigns tells of the update that it trained instead: nobody can check g.
        """
        told = self.own_evidence(j)
        if j in self._forged:
            w = self._forged[j]
            forged = self._of(w - self._before[j], w - self._initial)
            feigns = self._threat is not None and self._threat.feign
            told = GradientEvidence(told.g if feigns else forged.g, forged.h)
        return told

    def evidence(self, j: int) -> GradientEvidence | None:
        """Return the evidence of peer j as it arrives: both sketches, or g_j, and h_j from w_j."""
        if self._sketch is None:
            return self._arriving(j)  # as large as two models: it is not kept
        if j not in self._sketches:
            self._sketches[j] = self._arriving(j)
        return self._sketches[j]

    def _arriving(self, j: int) -> GradientEvidence | None:
        told = self._told(j)
        if self._sketch is not None:
            g, h = (arrive(part, self._plan, rules.SKETCH_PRECISION) for part in told)
        else:
            w = self.model(j)
            g = arrive(told.g, self._plan)
            h = None if w is None else (w - self._initial)[: self._trainable]
        return None if g is None or h is None else GradientEvidence(g, h)
