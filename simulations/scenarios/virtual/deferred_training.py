"""Real training of virtual peers, computed as late as possible and many at once.

What a training yields does not depend on when in the run it is computed: its model, round and data
are settled when it begins in virtual time. So trainings are noted when they begin, and all that
have been noted are computed together, many models at once, when the first of them is needed.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Protocol, Self, TypeVar

from peer.learning.learner import Manifest, Scores, Vector
from peer.matching.base import Evidence, MatcherSettings
from peer.matching.registry import create_matcher
from peer.matching.similarity import GradientEvidence
from peer.matching.sketch import CountSketch
from peer.plan import Plan
from peer.rounds.rules import SKETCH_PRECISION, quantised, sketches, train
from simulations.engine.pool import Engine
from simulations.engine.shares import Holding
from simulations.populations.reference import arrive
from simulations.running.run import ComputeOptions
from simulations.scenarios.spec.devices import forged, poison_of
from simulations.scenarios.spec.scenario import Scenario


@dataclass(eq=False)
class Training:
    """One local training: peer, round, w^{t-1} [e]; then w^{t-1/2} [e], and the sketches of g and h
    where whoever trained made them.

    `own` [e] is the last model that the peer trained itself, None with a coordinator: where it was
    gone back to, it is `before`. `epsilon` is what the peer has spent with this training.
    `size`: the bytes of w^{t-1/2}, if it is quantised.
    """

    index: int
    t: int
    before: Vector
    own: Vector | None = None
    after: Vector | None = None
    sketches: GradientEvidence | None = None
    diverged: bool = False
    went_back: bool = False
    epsilon: float | None = None
    size: int | None = None


@dataclass(eq=False)
class Judgement:
    """The scores of a model w_i^t [e] on the test set that its peer has then."""

    index: int
    model: Vector
    scores: Scores | None = None


Item = TypeVar("Item", Training, Judgement)


class DeferredTraining(Protocol):
    """Whoever trains and judges the peers' models."""

    @property
    def manifest(self) -> Manifest:
        """The layout of the model."""
        ...

    @property
    def initial(self) -> Vector:
        """w_0 [e]."""
        ...

    @property
    def samples(self) -> Sequence[int]:
        """Number of training samples of every peer [n], now."""
        ...

    def train(self, trainings: Sequence[Training]) -> None:
        """Fill in what the trainings, of distinct peers, lead to."""
        ...

    def fit(self, i: int, model: Vector, t: int, anchor: Vector | None = None) -> Vector:
        """Return what peer i makes of `model` [e] in round t, near `anchor` [e] if there is one."""
        ...

    def epsilon(self, i: int) -> float | None:
        """Return what peer i has spent of epsilon, None without privacy."""
        ...

    def judge(self, judgements: Sequence[Judgement]) -> None:
        """Fill in the scores of models of distinct peers."""
        ...

    def losses(
        self, i: int, models: Sequence[Vector], t: int, *, held: bool = False
    ) -> list[float]:
        """Return F_i of each model on round t's draw of peer i's training samples; `held`: on those
        that it holds out for the gate."""
        ...

    def hold(self, i: int, cluster: int, attack: str | None) -> None:
        """From now on peer i has its data as that cluster, and that attack, transform them."""
        ...


class EngineLearning:
    """The engine: all that is to be trained at once, on every core. Close it, or use a `with`."""

    def __init__(
        self, scenario: Scenario, compute: ComputeOptions, *, workers: int | None = None
    ) -> None:
        """Start the engine (see there for its arguments). Raises UserError."""
        plan = scenario.plan
        devices = scenario.devices
        states = [(i, plan.cluster_of(i), own.attack) for i, own in enumerate(devices)]
        states += scenario.states
        self._places = {state: place for place, state in enumerate(states)}
        holdings = [
            Holding(i, c, devices[i].data, poison_of(attack, plan, i)) for i, c, attack in states
        ]
        self._engine = Engine(
            plan,
            data=compute.data,
            model=compute.model,
            task=compute.task,
            workers=workers,
            exact=compute.exact,
            precision=compute.precision,
            holdings=holdings,
        )
        evidence = Evidence.NONE
        if not plan.traits.is_central:
            evidence = create_matcher(plan.method, MatcherSettings.from_plan(plan, 0)).evidence
        # Quantisation comes after the training, and changes the sketches.
        self._sketched = sketches(plan, evidence) and not plan.quantisation
        self.manifest = self._engine.manifest
        self.initial = self._engine.initial.copy()

    @property
    def samples(self) -> Sequence[int]:
        """Number of training samples of every peer [n], now."""
        return self._engine.samples

    def train(self, trainings: Sequence[Training]) -> None:
        """Those of one round together: they share a learning rate."""
        engine = self._engine
        for own in trainings:
            engine.models[own.index] = own.before
        rounds: dict[int, list[int]] = {}
        for own in trainings:
            rounds.setdefault(own.t, []).append(own.index)
        for t, peers in sorted(rounds.items()):
            engine.train(t, peers)
        if self._sketched:
            engine.sketch([own.index for own in trainings])
        for own in trainings:
            own.after = engine.trained[own.index].copy()
            if self._sketched:
                g, h = engine.sketches[own.index].copy()
                own.sketches = GradientEvidence(g, h)

    def fit(self, i: int, model: Vector, t: int, anchor: Vector | None = None) -> Vector:
        """By whoever has the data of peer i."""
        return self._engine.fit_alone(i, model, t, anchor)

    def epsilon(self, i: int) -> float | None:
        """As the engine has it."""
        return self._engine.epsilon_of(i)

    def judge(self, judgements: Sequence[Judgement]) -> None:
        """All together."""
        for own in judgements:
            self._engine.exported[own.index] = own.model
        scores = self._engine.evaluate([own.index for own in judgements])
        for own in judgements:
            own.scores = scores[own.index]

    def losses(
        self, i: int, models: Sequence[Vector], t: int, *, held: bool = False
    ) -> list[float]:
        """By the stack where there is one."""
        return self._engine.losses_of(i, models, t, held=held)

    def hold(self, i: int, cluster: int, attack: str | None) -> None:
        """The engine has had all that may come from the beginning."""
        self._engine.hold(i, self._places[i, cluster, attack])

    def close(self) -> None:
        """End the engine."""
        self._engine.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


@dataclass
class Backlog:
    """Trainings and judgements that were begun and are not computed yet.

    `batches` counts how often there was something to compute, `trained` how many trainings.
    """

    learning: DeferredTraining
    plan: Plan
    batches: int = 0
    trained: int = 0
    _trainings: list[Training] = field(default_factory=list)
    _judgements: list[Judgement] = field(default_factory=list)

    def train(self, i: int, t: int, model: Vector, own: Vector | None = None) -> Training:
        """Note that peer i begins the training of round t from `model`; from `own` where that
        diverges, if there is one. Neither must change."""
        training = Training(i, t, model, own)
        self._trainings.append(training)
        return training

    def judge(self, i: int, model: Vector) -> Judgement:
        """Note that `model`, which must not change, is judged with the data that peer i has now."""
        judgement = Judgement(i, model)
        self._judgements.append(judgement)
        return judgement

    def clear(self) -> None:
        """Compute everything that is noted."""
        trainings, self._trainings = self._trainings, []
        judgements, self._judgements = self._judgements, []
        for judged in _distinct(judgements):
            self.learning.judge(judged)
        for trained in _distinct(trainings):
            self.learning.train(trained)
            for training in trained:
                self._settle(training)
        self.batches += bool(trainings)
        self.trained += len(trainings)

    def _settle(self, training: Training) -> None:
        """Follow the rule for trainings that diverge, and note what is spent."""
        i, t, first = training.index, training.t, training.after
        assert first is not None
        if training.own is not None:
            result = train(
                lambda model: self.learning.fit(i, model, t),
                training.before,
                training.own,
                self.plan,
                first=first,
            )
            training.before = result.start
            training.diverged, training.went_back = result.diverged, result.went_back
            if result.diverged:
                training.sketches = None
            training.after, training.size = self.as_sent(training, result.model)
        training.epsilon = self.learning.epsilon(i)

    def as_sent(self, training: Training, model: Vector) -> tuple[Vector, int | None]:
        """Return a model [e] that comes of a training as it is sent, and its bytes if quantised."""
        if not self.plan.quantisation:
            return model, None
        initial = self.learning.initial[: self.learning.manifest.trainable]
        i, t, before = training.index, training.t, training.before
        sent = quantised(self.plan, i, t, before=before, model=model, initial=initial)
        return sent.model, len(sent.encoded)


def _distinct(items: Iterable[Item]) -> list[list[Item]]:
    """Return the items in as few batches as have every peer once at most, in order."""
    batches: list[dict[int, Item]] = []
    for item in items:
        place = next((b for b in batches if item.index not in b), None)
        if place is None:
            place = {}
            batches.append(place)
        place[item.index] = item
    return [list(batch.values()) for batch in batches]


@dataclass(frozen=True)
class Rules:
    """What snapshots are made by: plan, model layout, w_0, and the sketch if one is used."""

    plan: Plan
    manifest: Manifest
    initial: Vector
    evidence: Evidence
    sketch: CountSketch | None

    @classmethod
    def of(cls, plan: Plan, learning: DeferredTraining, evidence: Evidence) -> Self:
        """Return the rules of a plan's peers."""
        sketch = None
        if sketches(plan, evidence):
            trainable = learning.manifest.trainable
            sketch = CountSketch(trainable, plan.sketch_buckets(trainable), plan.seed)
        return cls(plan, learning.manifest, learning.initial, evidence, sketch)


class VirtualSnapshot:
    """What a peer publishes after its training of a round, and what of it arrives at others.

    Values are computed when they are asked for. A model or an evidence that a receiver would refuse
    (not finite, norm over the limit) is None.
    """

    def __init__(
        self, training: Training, samples: int, attack: str | None, rules: Rules, backlog: Backlog
    ) -> None:
        self.index, self.t = training.index, training.t
        self.samples = samples
        self._training = training
        self._attack = attack
        self._rules = rules
        self._backlog = backlog

    @cached_property
    def honest(self) -> Vector:
        """w^{t-1/2} [e]."""
        if self._training.after is None:
            self._backlog.clear()
        assert self._training.after is not None
        return self._training.after

    @property
    def training(self) -> Training:
        """The training that it comes from, computed."""
        assert self.honest is not None
        return self._training

    @cached_property
    def _sent(self) -> tuple[Vector, int | None]:
        honest, training, plan = self.honest, self.training, self._rules.plan
        shown = forged(
            self._attack, plan, self.index, self.t, before=training.before, trained=honest
        )
        return (
            (honest, training.size) if shown is honest else self._backlog.as_sent(training, shown)
        )

    @property
    def published(self) -> Vector:
        """What the peer gives out as its model [e]."""
        return self._sent[0]

    @property
    def size(self) -> int | None:
        """The bytes of that model if it is quantised; only then the training is computed now."""
        return self._sent[1] if self._rules.plan.quantisation else None

    @cached_property
    def model(self) -> Vector | None:
        """The model [e] as it arrives."""
        return arrive(self.published, self._rules.plan)

    @cached_property
    def own(self) -> GradientEvidence:
        """What the peer compares others with: its g and h [trainable], or their sketches."""
        after, m, sketch = self.published, self._rules.manifest.trainable, self._rules.sketch
        if sketch is not None and self._training.sketches is not None and self._attack is None:
            return self._training.sketches
        g = (after - self._training.before)[:m]
        h = (after - self._rules.initial)[:m]
        if sketch is not None:
            g, h = sketch.apply(g), sketch.apply(h)
        return GradientEvidence(g, h)

    @cached_property
    def evidence(self) -> GradientEvidence | None:
        """The evidence as it arrives: both sketches, or g, and h from the model."""
        plan = self._rules.plan
        if self._rules.sketch is not None:
            g, h = (arrive(part, plan, SKETCH_PRECISION) for part in self.own)
        else:
            g = arrive(self.own.g, plan)
            w = self.model
            h = None if w is None else (w - self._rules.initial)[: self._rules.manifest.trainable]
        return None if g is None or h is None else GradientEvidence(g, h)
