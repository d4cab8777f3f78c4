"""The stacked population: rounds of all peers at once on the engine, by the rules of live peers.

Matchers, draws, received models and costs are those of `simulations.populations.reference`; only
the computation differs.
"""

from __future__ import annotations

import time
from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, Self

import numpy as np
import numpy.typing as npt

from peer.aggregation.defence import admitted
from peer.learning.learner import Manifest, Scores, Vector, columns_of
from peer.matching.base import Choice, Evidence, MatcherSettings, PulledModels
from peer.matching.indices import others
from peer.matching.registry import create_matcher
from peer.matching.similarity import (
    GradientEvidence,
    direction_similarities,
    faded,
    loss_similarity,
)
from peer.metrics import TrueClusters, precision_and_recall
from peer.network.vectors import is_sound
from peer.plan import Plan
from peer.rng import Purpose, generator
from peer.rounds import rules
from simulations.engine.pool import Engine
from simulations.engine.sharded import ShardedEngine
from simulations.engine.shares import Holding
from simulations.populations.reference import ReferencePopulation, Row, offered, run_rounds

if TYPE_CHECKING:
    from simulations.populations.attacks import Threat

Similarities = dict[int, dict[int, float]]
"""s_ij by i and j, of those whose evidence arrives."""


class StackedPopulation:
    """The peers of `plan`, all matching by `method` (which need not be the plan's own).

    `t` is the last finished round, `models` are w_i^t [n, e], `seconds` the wall time spent so far
    on train, match, aggregate and evaluate. With `exact` the rows and weights are bit by bit those
    of live peers in lockstep. A given engine, which may be on several nodes, starts from its w_0,
    and stays open; it may serve several populations of the same data, model and training, one after
    another.
    """

    def __init__(
        self,
        plan: Plan,
        method: str,
        *,
        workers: int | None = None,
        exact: bool = False,
        device: str = "cpu",
        precision: str = "float32",
        data: str | None = None,
        model: str | None = None,
        engine: Engine | ShardedEngine | None = None,
        threat: Threat | None = None,
        task: str | None = None,
    ) -> None:
        """Build the peers, and an engine unless one is given (see `Engine` for its arguments).

        `threat` says who attacks, and how; an engine that is given has its poisoned data already.
        Raises UserError for a method, model, data or device that cannot be used.
        """
        self.plan = plan
        self.method = method
        first = MatcherSettings.from_plan(plan, 0)
        self.matchers = [create_matcher(method, replace(first, index=i)) for i in range(plan.n)]
        self.evidence = self.matchers[0].evidence
        self._owns = engine is None
        self.engine = engine or Engine(
            plan,
            data=data,
            model=model,
            task=task,
            workers=workers,
            exact=exact,
            device=device,
            precision=precision,
            holdings=poisoned_holdings(plan, threat),
        )
        self.engine.begin()
        self.t = 0
        self._diverged: dict[int, bool] = {}
        self._quantised: dict[int, int] = {}
        self.seconds = dict.fromkeys(("train", "match", "aggregate", "evaluate"), 0.0)
        self._sketched = rules.sketches(plan, self.evidence)
        self._clusters = TrueClusters(map(plan.cluster_of, range(plan.n)))
        manifest = self.engine.manifest
        self._payload = rules.Payload.of(plan, self.evidence, manifest.size, manifest.trainable)
        # The engine mixes by means alone; other rules, and attackers, are the reference's affair.
        self._reference: ReferencePopulation | None = None
        if isinstance(self.engine, Engine) and (
            exact or threat is not None or plan.defence.rule != "mean"
        ):
            learners = [_DeviceLearner(self.engine, i) for i in range(plan.n)]
            self._reference = ReferencePopulation(plan, method, learners=learners, threat=threat)
            self.matchers = self._reference.matchers

    @property
    def manifest(self) -> Manifest:
        """The layout of the models."""
        return self.engine.manifest

    @property
    def models(self) -> npt.NDArray[np.float32]:
        """w_i^t [n, e]."""
        return self.engine.models

    @property
    def exported(self) -> npt.NDArray[np.float32]:
        """The models [n, e] that peers evaluate and export."""
        return self.engine.exported

    def run(self, *, evaluate_every: int = 1) -> Iterator[list[Row]]:
        """Yield the rows of every round that is left, as `ReferencePopulation.run` does."""
        return run_rounds(self, evaluate_every)

    def step(self, *, evaluate: bool = True) -> list[Row]:
        """Run the next round at every peer and return its rows, by index."""
        self.t += 1
        clock = _Clock(self.seconds, self.engine.synchronize)
        # The reference follows the rule for trainings that diverge by itself.
        self._diverged = self.engine.train(self.t, go_back=self._reference is None)
        clock.lap("train")
        if self._reference is not None:
            assert isinstance(self.engine, Engine)
            rows = self._reference.step(evaluate=False)
            self.engine.reset(self._reference.models)
            if self.plan.has_personal_model:
                self.engine.exported[:] = self._reference.exported
            clock.lap("match")
            return self._judged(rows, clock) if evaluate else rows
        if self.plan.quantisation:
            self._quantised = self.engine.quantise(self.t)
            clock.lap("aggregate")
        similarities = self._similarities(self._candidates())
        neighbours = [self._settle(i, similarities.get(i, {})) for i in range(self.plan.n)]
        clock.lap("match")
        pulled = self._gate(neighbours)
        clock.lap("aggregate")
        choices = [
            rules.choose(self.plan, matcher, i, self.t, pulled[i])
            for i, matcher in enumerate(self.matchers)
        ]
        clock.lap("match")
        self._mix(choices)
        clock.lap("aggregate")
        rows = [
            self._row(i, choices[i].neighbours, pulled[i], similarities.get(i, {}))
            for i in range(self.plan.n)
        ]
        return self._judged(rows, clock) if evaluate else rows

    def _judged(self, rows: list[Row], clock: _Clock) -> list[Row]:
        """Return the rows with every peer's scores of w_i^t."""
        for row, scores in zip(rows, self.engine.evaluate(), strict=True):
            row.update(columns_of(scores))
        clock.lap("evaluate")
        return rows

    def close(self) -> None:
        """End the engine, unless it was given."""
        if self._owns:
            self.engine.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _candidates(self) -> list[tuple[int, int]]:
        """Return every (i, j) where peer i wants to hear from peer j."""
        t, seed = self.t, self.plan.seed
        return [
            (i, j)
            for i, matcher in enumerate(self.matchers)
            for j in matcher.candidates(
                t, others(self.plan.n, i), generator(seed, Purpose.CANDIDATES, index=i, t=t)
            )
        ]

    def _similarities(self, asked: list[tuple[int, int]]) -> Similarities:
        """Return s_ij of the pairs asked for whose evidence arrives."""
        match self.evidence:
            case Evidence.LOSS:
                heard = [(i, j) for i, j in asked if self._arrives(j)]
                losses = self.engine.losses(self.t, heard)
                return _by_peer(heard, map(loss_similarity, losses))
            case Evidence.GRADIENT | Evidence.DIRECTION if self._sketched:
                return self._compare_sketches(asked)
            case Evidence.GRADIENT if isinstance(self.engine, ShardedEngine):
                values = self.engine.similarities(asked)
                told = [(pair, s) for pair, s in zip(asked, values, strict=True) if s is not None]
                return _by_peer([pair for pair, _ in told], [s for _, s in told])
            case Evidence.GRADIENT:
                return self._compare_vectors(asked)
        return {}

    def _compare_sketches_exactly(self, asked: list[tuple[int, int]]) -> Similarities:
        """Cosines of CountSketches, bit by bit those of live peers."""
        self.engine.sketch()
        sketches, limit = self.engine.sketches, self.plan.network.norm_limit
        arrives = [all(is_sound(part, limit) for part in own) for own in sketches]
        heard: dict[int, list[int]] = {}
        for i, j in asked:
            if arrives[j]:
                heard.setdefault(i, []).append(j)
        told = [GradientEvidence(*own) for own in sketches]
        return {
            i: rules.similarities(self.plan, self.evidence, told[i], ((j, told[j]) for j in own))
            for i, own in heard.items()
        }

    def _compare_sketches(self, asked: list[tuple[int, int]]) -> Similarities:
        """Cosines of CountSketches; a sketch that would be refused is nobody's evidence."""
        if not asked:
            return {}
        if self.engine.exact:
            return self._compare_sketches_exactly(asked)
        units, norms, heard = self._units_heard(asked)
        if self.evidence is Evidence.DIRECTION:
            return _compare_directions(self.engine.sketches[:, 1], heard)
        (alpha, fade), found = rules.alpha_and_fade(self.plan), Similarities()
        for i, own in heard.items():
            g, h = (units[own, place] @ units[i, place] for place in range(2))
            weight = faded(alpha, fade, *norms[i].tolist())
            values = weight * g.clip(-1, 1) + (1 - weight) * h.clip(-1, 1)
            found[i] = dict(zip(own, values.tolist(), strict=True))
        return found

    def _units_heard(
        self, asked: list[tuple[int, int]]
    ) -> tuple[npt.NDArray[np.float64], npt.NDArray[np.float64], dict[int, list[int]]]:
        """Return the sketches of g and h as unit vectors [n, 2, buckets], their norms [n, 2], and
        whom each peer hears of those that it asks."""
        self.engine.sketch()
        # In place: at n = 1,000 every copy is 64 MB.
        units = self.engine.sketches.astype(np.float64)
        with np.errstate(all="ignore"):
            norms = np.sqrt(np.einsum("ipb,ipb->ip", units, units))
            units /= np.where(norms > 0, norms, np.inf)[..., None]
        sound = np.isfinite(norms)
        units[~sound] = 0.0  # what is not finite has no direction
        arrives = (sound & (norms <= self.plan.network.norm_limit)).all(axis=1)
        heard: dict[int, list[int]] = {}
        for i, j in asked:
            if arrives[j]:
                heard.setdefault(i, []).append(j)
        return units, norms, heard

    def _compare_vectors(self, asked: list[tuple[int, int]]) -> Similarities:
        """Cosines of g and h themselves."""
        assert isinstance(self.engine, Engine)
        if not asked:
            return {}
        dots, own, other = self.engine.cosines(asked).transpose(1, 0, 2)
        limit = self.plan.network.norm_limit
        with np.errstate(all="ignore"):
            cosines = dots / np.sqrt(own * other)
            arrives = np.isfinite(other[0]) & (other[0] <= limit**2)
        g, h = np.where(np.isfinite(cosines), cosines, 0.0).clip(-1, 1)
        alpha, fade = rules.alpha_and_fade(self.plan)
        norms = np.sqrt(own).T.tolist()
        weight = np.array([faded(alpha, fade, *pair) for pair in norms])
        values = (weight * g + (1 - weight) * h).tolist()
        heard = [arrives[place] and self._arrives(j) for place, (_, j) in enumerate(asked)]
        return _by_peer(
            [pair for pair, there in zip(asked, heard, strict=True) if there],
            [value for value, there in zip(values, heard, strict=True) if there],
        )

    def _settle(self, i: int, similarities: Mapping[int, float]) -> list[int]:
        """Return N_i^t: those of the matcher's choice whose models arrive."""
        rng = generator(self.plan.seed, Purpose.SETTLE, index=i, t=self.t)
        settled = self.matchers[i].settle(self.t, others(self.plan.n, i), similarities, rng)
        return [j for j in settled if self._arrives(j)]

    def _gate(self, neighbours: Sequence[list[int]]) -> list[PulledModels]:
        """Return what each peer has pulled from its neighbours, with the verdicts of its gate."""
        defence, engine = self.plan.defence_in_use, self.engine
        holds_out = [bool(self.plan.held_out(own)) for own in engine.samples]
        judges = [i for i, own in enumerate(neighbours) if own and defence.gate and holds_out[i]]
        pairs = [(i, j) for i in judges for j in (i, *neighbours[i])]
        losses = dict(zip(pairs, engine.losses(self.t, pairs, held=True), strict=True))
        refused = {(i, j) for i, j in pairs if not admitted(losses[i, j], losses[i, i], defence)}
        return [
            PulledModels(
                accepted=[j for j in own if (i, j) not in refused],
                refused=[j for j in own if (i, j) in refused],
                model=partial(self._model_at, i),
                train_losses=partial(engine.losses_of, i, t=self.t),
                held_losses=partial(engine.losses_of, i, t=self.t, held=holds_out[i]),
            )
            for i, own in enumerate(neighbours)
        ]

    def _model_at(self, i: int, j: int) -> Vector:
        """Return w_j^{t-1/2} [e] as peer i has it."""
        model = self.engine.trained_by(j)
        unchanged = i == j or self.plan.network.precision == "float32"
        return model if unchanged else offered(model, self.plan)

    def _mix(self, choices: Sequence[Choice]) -> None:
        """Compute w_i^t of all peers on the engine, by `peer.aggregation.defence`'s rules."""
        defence, used = self.plan.defence, [choice.neighbours for choice in choices]
        restarted = [i for i, choice in enumerate(choices) if choice.take_over]
        clips = None
        if defence.clip is not None:
            assert isinstance(self.engine, Engine), "shards do not clip"
            pairs = [(i, j) for i, own in enumerate(used) if own for j in (i, *own)]
            lengths = dict(zip(pairs, self.engine.distances(pairs), strict=True))
            clips = [
                {j: min(1.0, defence.clip * lengths[i, i] / max(lengths[i, j], 1e-30)) for j in own}
                for i, own in enumerate(used)
            ]
        shares = [choice.weights for choice in choices]
        momentum = self.plan.outer_momentum_in(self.t)
        self.engine.mix(
            used, self._weights(), clips, shares, momentum=momentum, restarted=restarted
        )
        if self.plan.has_personal_model:
            self.engine.personalise(self.t, restarted)

    def _arrives(self, j: int) -> bool:
        """Tell whether others would take the model of peer j: finite, and within the norm limit."""
        return bool(self.engine.norms[j] <= self.plan.network.norm_limit)

    def _weights(self) -> Sequence[float]:
        if self.plan.matching.weighting == "samples":
            return self.engine.samples
        return [1.0] * self.plan.n

    def _row(
        self, i: int, used: list[int], pulled: PulledModels, heard: Mapping[int, float]
    ) -> Row:
        bag = self.matchers[i].bag
        refused, arrived = pulled.refused, pulled.accepted + pulled.refused
        went_back = self._diverged.get(i, False)
        return {
            "t": self.t,
            "index": i,
            "cluster": self.plan.true_cluster(i),
            **columns_of(None),
            "bag": sorted(bag),
            "neighbours": used,
            **precision_and_recall(self.method, bag, used, i, self._clusters),
            "payload_received": self._payload.received(heard, arrived, self._quantised),
            "diverged": i in self._diverged,
            "epsilon": self.engine.epsilon_of(i),
            "notes": rules.notes_of(self.matchers[i].notes, refused, went_back=went_back),
        }


def _compare_directions(
    sketches: npt.NDArray[np.float32], heard: Mapping[int, list[int]]
) -> Similarities:
    """Return the corrected cosines of the `sketches` of h [n, buckets] with those that each peer
    hears; computed once for all that hear each other."""
    table = lru_cache(maxsize=1)(lambda peers: direction_similarities(sketches[[*peers]]))
    found = Similarities()
    for i, own in heard.items():
        place = bisect_left(own, i)
        values = np.delete(table((*own[:place], i, *own[place:]))[place], place)
        found[i] = dict(zip(own, values.tolist(), strict=True))
    return found


def poisoned_holdings(plan: Plan, threat: Threat | None) -> list[Holding] | None:
    """Return what each peer holds where a threat poisons the data of some, else None."""
    poisons = {} if threat is None else threat.poisons(plan)
    if not poisons:
        return None
    return [Holding(i, plan.cluster_of(i), poison=poisons.get(i)) for i in range(plan.n)]


class _DeviceLearner:
    """The learner of one peer, whose work the engine's workers do.

    The first `fit` of a round returns what the engine has trained for all peers at once.
    """

    def __init__(self, engine: Engine, i: int) -> None:
        self._engine, self._i, self._t = engine, i, 0
        self.samples: int = engine.samples[i]

    @property
    def manifest(self) -> Manifest:
        """The layout of the model."""
        return self._engine.manifest

    def initial(self) -> Vector:
        """Return w_0 [e]."""
        return self._engine.initial.copy()

    @property
    def epsilon(self) -> float | None:
        """What is spent of epsilon, None without privacy."""
        return self._engine.epsilon_of(self._i)

    def fit(self, model: Vector, t: int) -> Vector:
        """Return w_i^{t-1/2} [e] from the engine; a second call in round t trains `model` [e]."""
        if t == self._t:
            return self._engine.fit_alone(self._i, model, t)
        self._t = t
        return self._engine.trained_by(self._i)

    def fit_near(self, model: Vector, anchor: Vector, t: int) -> Vector:
        """Return `model` [e], trained with the proximal term towards `anchor` [e]."""
        return self._engine.fit_alone(self._i, model, t, anchor)

    def train_losses(self, models: list[Vector], t: int) -> list[float]:
        """Return F_i of each model."""
        return self._engine.losses_of(self._i, models, t)

    def held_losses(self, models: list[Vector]) -> list[float]:
        """Return the loss of each model on the samples held out."""
        return self._engine.losses_of(self._i, models, 1, held=True)  # in whichever round

    def evaluate(self, model: Vector) -> Scores:
        """Return the scores of `model` on the peer's own test set."""
        return self._engine.scores_of(self._i, model)

    def predict(self, model: Vector, inputs: npt.NDArray[Any]) -> npt.NDArray[np.int64]:
        """Populations never ask."""
        raise NotImplementedError


class _Clock:
    """Adds the time between laps to the totals of their names; `settle` waits for what began."""

    def __init__(self, totals: dict[str, float], settle: Callable[[], None]) -> None:
        self._totals = totals
        self._settle = settle
        self._last = time.perf_counter()

    def lap(self, name: str) -> None:
        self._settle()
        now = time.perf_counter()
        self._totals[name] += now - self._last
        self._last = now


def _by_peer(pairs: Sequence[tuple[int, int]], values: Any) -> Similarities:
    found: Similarities = {}
    for (i, j), value in zip(pairs, values, strict=True):
        found.setdefault(i, {})[j] = value
    return found
