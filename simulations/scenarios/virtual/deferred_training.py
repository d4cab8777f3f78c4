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

from peer.learning.learner import Learner, Manifest, Scores, Vector, app_in, has_own_measure
from peer.learning.training.budget import spent_by
from peer.matching.accounts import Account
from peer.matching.base import Evidence, MatcherSettings
from peer.matching.panm.similarity import GradientEvidence
from peer.matching.registry import create_matcher
from peer.network.wire.changes import Packed
from peer.network.wire.named_arrays import Arrays
from peer.network.wire.quantisation import Rounded
from peer.rounds.local_work import LocalWork
from peer.rounds.rules import Divergence, sketches
from simulations.engine.common_samples import has_own_tests
from simulations.populations.snapshots import Rules, SimulatedSnapshot
from simulations.running.maker import ComputeOptions
from simulations.scenarios.spec.devices import forged, poison_of
from simulations.scenarios.spec.scenario import Scenario


@dataclass(eq=False)
class Training:
    """One local training: peer, round, w^{t-1} [e]; then w^{t-1/2} [e], and the sketches of g and h
    where whoever trained made them.

    `work` is the peer's, None with a coordinator. `epsilon` is what the peer has spent with this
    training. `rounded`: the integers of w^{t-1/2}, if it is quantised. `account`: what the
    peer tells with it, if its matcher seeks groups.
    """

    index: int
    t: int
    before: Vector
    work: LocalWork | None = None
    after: Vector | None = None
    sketches: GradientEvidence | None = None
    diverged: bool = False
    went_back: bool = False
    epsilon: float | None = None
    rounded: Rounded | None = None
    account: Account | None = None

    @property
    def start(self) -> Vector:
        """The vector [e] that a learner gets."""
        return self.before if self.work is None else self.work.start_of(self.t, self.before)


@dataclass(eq=False)
class Judgement:
    """The scores of a model w_i^t [e] on the test set that its peer has then.

    `common` are those on the common test set. A learner that only knows its own data has none.
    """

    index: int
    model: Vector
    scores: Scores | None = None
    common: Scores | None = None
    t: int = 0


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
    def learners(self) -> Sequence[Learner]:
        """Every peer's learner [n], now, for what is not deferred."""
        ...

    def train(self, trainings: Sequence[Training]) -> None:
        """Fill in what the trainings, of distinct peers, lead to."""
        ...

    def judge(self, judgements: Sequence[Judgement]) -> None:
        """Fill in the scores of models of distinct peers."""
        ...

    def hold(self, i: int, cluster: int, attack: str | None) -> None:
        """From now on peer i has its data as that cluster, and that attack, transform them."""
        ...


class EngineLearning:
    """The engine: all that is to be trained at once, on every core. Use it in a `with`."""

    def __init__(
        self, scenario: Scenario, compute: ComputeOptions, *, workers: int | None = None
    ) -> None:
        """Start the engine (see there for its arguments). Raises UserError."""
        # These import torch, which a Flower app may not need.
        from simulations.engine.learner import learners_of
        from simulations.engine.pool import Engine
        from simulations.engine.shares import Holding

        plan = scenario.plan
        devices = scenario.devices
        states = scenario.states
        self._places = {state: place for place, state in enumerate(states)}
        holdings = [
            Holding(i, c, devices[i].data, poison_of(attack, plan, i)) for i, c, attack in states
        ]
        self._clusters = [*map(plan.cluster_of, range(plan.n))]
        self._has_own_tests = has_own_tests(plan)
        self._engine = Engine(
            plan,
            sources=compute.sources,
            device=compute.device,
            workers=workers,
            exact=compute.exact,
            precision=compute.precision,
            holdings=holdings,
            common_test=self._has_own_tests,
        )
        evidence = Evidence.NONE
        if not plan.traits.is_central:
            evidence = create_matcher(plan.method, MatcherSettings.from_plan(plan, 0)).evidence
        # Quantisation comes after the training, and changes the sketches.
        self._sketched = sketches(plan, evidence) and not plan.quantisation
        self.manifest = self._engine.manifest
        self.learners = learners_of(self._engine)
        self.initial = self.learners[0].initial()

    def train(self, trainings: Sequence[Training]) -> None:
        """Those of one round together: they share a learning rate."""
        engine = self._engine
        for own in trainings:
            engine.set_model(own.index, own.start)
        rounds: dict[int, list[int]] = {}
        for own in trainings:
            rounds.setdefault(own.t, []).append(own.index)
        for t, peers in sorted(rounds.items()):
            engine.train(t, peers)
        if self._sketched:
            engine.sketch([own.index for own in trainings])
        for own in trainings:
            own.after = engine.trained_by(own.index)
            if self._sketched:
                g, h = engine.sketches[own.index].copy()
                own.sketches = GradientEvidence(g, h)

    def judge(self, judgements: Sequence[Judgement]) -> None:
        """All together."""
        for own in judgements:
            self._engine.set_exported(own.index, own.model)
        scores = self._engine.evaluate([own.index for own in judgements])
        clusters = {own.index: self._clusters[own.index] for own in judgements}
        common = self._engine.evaluate_commonly(clusters)
        for own in judgements:
            own.scores = scores[own.index]
            own.common = common.get(own.index) if self._has_own_tests else own.scores

    def hold(self, i: int, cluster: int, attack: str | None) -> None:
        """The engine has had all that may come from the beginning."""
        self._clusters[i] = cluster
        self._engine.hold(i, self._places[i, cluster, attack])

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._engine.close()


@dataclass
class Backlog:
    """Trainings and judgements that were begun and are not computed yet.

    `batches` counts how often there was something to compute, `trained` how many trainings.
    """

    learning: DeferredTraining
    batches: int = 0
    trained: int = 0
    _trainings: list[Training] = field(default_factory=list)
    _judgements: list[Judgement] = field(default_factory=list)

    @cached_property
    def defers(self) -> bool:
        """False for a Flower app: its state, and its number of samples, follow from each call.
        False, too, with the user's measure, whose scores depend on the state of the moment."""
        learner = self.learning.learners[0]
        return app_in(learner) is None and not has_own_measure(learner)

    def train(self, i: int, t: int, model: Vector, work: LocalWork | None = None) -> Training:
        """Note that peer i begins the training of round t from `model`, which must not change."""
        training = Training(i, t, model, work)
        self._trainings.append(training)
        if not self.defers:
            self.clear()
        return training

    def judge(self, i: int, model: Vector, t: int = 0) -> Judgement:
        """Note that `model`, which must not change, is judged with the data that peer i has now."""
        judgement = Judgement(i, model, t=t)
        self._judgements.append(judgement)
        if not self.defers:
            self.clear()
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
        if (work := training.work) is not None:
            divergence, training.rounded = work.train(training.t, training.after)
            training.diverged, training.went_back = divergence
            training.account = work.account
            training.before, training.after = work.state.model, work.state.own
            if training.diverged:
                training.sketches = None
        training.epsilon = spent_by(self.learning.learners[training.index])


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


@dataclass(eq=False)
class VirtualSnapshot:
    """What a peer of so many `samples` publishes of a training that may not be computed yet."""

    training: Training
    samples: int
    attack: str | None
    rules: Rules
    backlog: Backlog
    packed: Packed | None = None  # once a steady partner has asked for it

    @cached_property
    def content(self) -> SimulatedSnapshot:
        """What the peer gives out: with this, the training is computed."""
        own = self.training
        if own.after is None:
            self.backlog.clear()
        assert own.after is not None
        plan, before = self.rules.plan, own.before
        sent = forged(self.attack, plan, own.index, own.t, before=before, trained=own.after)
        if sent is not own.after and own.work is not None:
            sent, own.rounded = own.work.as_sent(own.t, before, sent)
        sketches = own.sketches if self.attack is None else None
        offers_model = Divergence(own.diverged, own.went_back).offers_model
        return SimulatedSnapshot(self.rules, before, sent, sketches, offers_model=offers_model)

    @cached_property
    def messages(self) -> dict[int, Arrays]:
        """What the peer's algorithm sends, by receiver: with this, the training is computed."""
        if self.training.after is None:
            self.backlog.clear()
        assert self.training.work is not None
        return self.training.work.messages()

    @property
    def account(self) -> Account | None:
        """What a peer that seeks groups tells: with this, the training is computed."""
        if self.training.after is None:
            self.backlog.clear()
        return self.training.account

    @property
    def rounded(self) -> Rounded | None:
        """The model's integers if it is quantised; only then the training is computed now."""
        is_quantised = self.rules.plan.quantisation and self.content
        return self.training.rounded if is_quantised else None

    @cached_property
    def size(self) -> int | None:
        """The bytes of the whole model, if it is quantised."""
        return None if self.rounded is None else len(self.rounded.encoded())
