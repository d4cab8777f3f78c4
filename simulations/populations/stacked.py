"""The stacked population: rounds of all peers at once on the engine, by the rules of live peers.

Matchers, draws, received models and costs are those of `simulations.populations.reference`; only
the computation differs.
"""

from __future__ import annotations

import time
from bisect import bisect_left
from collections.abc import Mapping, Sequence
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, Self

import numpy as np
import numpy.typing as npt

from peer.learning.learner import LocalState, Scores, Vector, columns_of, tensors_of
from peer.matching.base import Choice, Evidence, PulledModels
from peer.matching.similarity import (
    GradientEvidence,
    direction_similarities,
    faded,
    loss_similarity,
)
from peer.network.vectors import is_sound
from peer.plan import Plan
from peer.rounds import program, rules
from simulations.engine.learner import learners_of
from simulations.engine.pool import Engine
from simulations.engine.sharded import ShardedEngine
from simulations.engine.shares import Holding
from simulations.populations.lockstep import Lockstep, Row
from simulations.populations.reference import ReferencePopulation
from simulations.populations.snapshots import offered

if TYPE_CHECKING:
    from simulations.populations.attacks import Threat

Similarities = dict[int, dict[int, float]]
"""s_ij by i and j, of those whose evidence arrives."""


class StackedPopulation(Lockstep):
    """Peers whose models are the rows of an engine's matrices.

    `seconds` are the wall time spent so far on train, match, aggregate and evaluate. With `exact`
    the rows and weights are bit by bit those of live peers in lockstep. A given engine, which may
    be on several nodes, starts from its w_0, and stays open; it may serve several populations of
    the same data, model and training, one after another.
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
        super().__init__(plan, method)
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
        self.manifest = self.engine.manifest
        self.seconds = dict.fromkeys(("train", "match", "aggregate", "evaluate"), 0.0)
        self._lapped = 0.0
        self._sketched = rules.sketches(plan, self.evidence)
        # The engine mixes by means alone; other rules, and attackers, are the reference's affair.
        self._reference: ReferencePopulation | None = None
        if isinstance(self.engine, Engine) and (
            exact or threat is not None or plan.defence.rule != "mean"
        ):
            learners, trained_by = learners_of(self.engine), self.engine.trained_by
            self._reference = ReferencePopulation(
                plan, method, learners=learners, threat=threat, trained_by=trained_by
            )
            self.matchers = self._reference.matchers

    @property
    def models(self) -> npt.NDArray[np.float32]:
        """w_i^t [n, e]."""
        return self.engine.models

    @property
    def exported(self) -> npt.NDArray[np.float32]:
        """The models [n, e] that peers evaluate and export."""
        return self.engine.exported

    def tensors(self, i: int, model: Vector) -> LocalState:
        """Return all tensors of a `model` [e] of peer i by name."""
        if self.engine.stacked:  # the vector is all of the model
            return self.manifest.unflatten(model)
        return self.engine.at_learner(i, tensors_of, model)

    def step(self, *, evaluate: bool = True) -> list[Row]:
        """Run the next round at every peer and return its rows, by index."""
        self._lapped = time.perf_counter()
        if self._reference is None:
            return super().step(evaluate=evaluate)
        assert isinstance(self.engine, Engine)
        self.t += 1
        self.engine.train(self.t)  # the reference follows the rule for trainings that diverge
        self._lap("train")
        rows = self._reference.step(evaluate=False)
        if self.plan.has_personal_model:
            self.engine.reset(self._reference.models)
            self.engine.exported[:] = self._reference.exported
        else:
            self.engine.reset(self._reference.exported)
        self._lap("match")
        for row, scores in zip(rows, self._evaluate() if evaluate else (), strict=evaluate):
            row.update(columns_of(scores))
        return rows

    def _advance(self, programs: Sequence[program.Program], answers: Sequence[object]) -> list[Any]:
        requests = [*map(program.resume, programs, answers)]
        self._lap("match")
        return requests

    def _answer(self, requests: Sequence[Any]) -> Sequence[object] | None:
        everyone = range(self.plan.n)
        match requests[0]:
            case program.Train(t):
                told = self.engine.train(t, go_back=True)
                self._lap("train")
                return [rules.Divergence(i in told, told.get(i, False)) for i in everyone]
            case program.Publish(t) if self.plan.quantisation:
                self._quantised = self.engine.quantise(t)
            case program.Compare():
                asked = [(i, j) for i in everyone for j in requests[i].candidates]
                found = self._similarities(asked)
                return [found.get(i, {}) for i in everyone]
            case program.Pull():
                return [self._pull(i, requests[i].neighbours) for i in everyone]
            case program.Judge():
                return self._judge([request.arrived for request in requests])
            case program.Mix():
                self._mix([request.choice for request in requests])
            case program.Personalise(t):
                self.engine.personalise(t, [i for i in everyone if requests[i].anew])
            case program.Finish(step):
                self.engine.finish(step)
        self._lap("aggregate")
        return None

    def _evaluate(self) -> list[Scores]:
        scores = self.engine.evaluate()
        self._lap("evaluate")
        return scores

    def _epsilon(self, i: int) -> float | None:
        return self.engine.epsilon_of(i)

    def _lap(self, part: str) -> None:
        """Book the time since the last lap; a GPU is still at work when a call returns."""
        self.engine.synchronize()
        last, self._lapped = self._lapped, time.perf_counter()
        self.seconds[part] += self._lapped - last

    def close(self) -> None:
        """End the engine, unless it was given."""
        if self._owns:
            self.engine.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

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

    def _pull(self, i: int, neighbours: list[int]) -> PulledModels:
        losses = partial(self.engine.losses_of, i, t=self.t)
        held = partial(losses, held=self._holds_out(i))
        arrived = [j for j in neighbours if self._arrives(j)]
        return PulledModels(arrived, [], partial(self._model_at, i), losses, held)

    def _judge(self, arrived: Sequence[list[int]]) -> list[list[float]]:
        judges = [i for i, own in enumerate(arrived) if own and self._holds_out(i)]
        pairs = [(i, j) for i in judges for j in (i, *arrived[i])]
        found = _by_peer(pairs, self.engine.losses(self.t, pairs, held=True))
        self._lap("aggregate")
        return [[*found.get(i, {}).values()] for i in range(self.plan.n)]

    def _holds_out(self, i: int) -> bool:
        return bool(self.plan.held_out(self.engine.samples[i]))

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

    def _arrives(self, j: int) -> bool:
        """Tell whether others would take the model of peer j: finite, and within the norm limit."""
        return bool(self.engine.norms[j] <= self.plan.network.norm_limit)

    def _weights(self) -> Sequence[float]:
        if self.plan.matching.weighting == "samples":
            return self.engine.samples
        return [1.0] * self.plan.n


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


def _by_peer(pairs: Sequence[tuple[int, int]], values: Any) -> Similarities:
    found: Similarities = {}
    for (i, j), value in zip(pairs, values, strict=True):
        found.setdefault(i, {})[j] = value
    return found
