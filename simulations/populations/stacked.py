"""The stacked population: rounds of all peers at once on the engine, by the rules of live peers.

Matchers, draws, received models and costs are those of `simulations.populations.reference`; only
the computation differs.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import numpy as np
import numpy.typing as npt

from peer.learning.blend.access import summary_of
from peer.learning.learner import LocalState, Scores, Vector, columns_of, tensors_of
from peer.learning.outer_momentum import with_momentum_of
from peer.matching.abilities import seeks_groups
from peer.matching.base import Choice, PulledModels
from peer.plan import Plan
from peer.rounds import program, rules
from simulations.engine.learner import learners_of
from simulations.engine.pool import Engine
from simulations.engine.sharded import ShardedEngine
from simulations.engine.shares import Holding
from simulations.populations.lockstep import Lockstep, Row, Saved
from simulations.populations.race import hold_race, notes_of_recipe
from simulations.populations.reference import ReferencePopulation
from simulations.populations.snapshots import offered
from simulations.populations.stacked_similarity import StackedSimilarity, by_peer
from simulations.populations.sums import renew_sums

if TYPE_CHECKING:
    from simulations.populations.attacks import Threat


class StackedPopulation(Lockstep):
    """Peers whose models are the rows of an engine's matrices.

    `seconds` are the wall time spent so far on train, match, aggregate and evaluate. With `exact`
    the rows and weights are bit by bit those of live peers in lockstep. The engine, which may
    be on several nodes, starts from its w_0, and stays open; it may serve several populations of
    the same data, model and training, one after another.
    """

    def __init__(
        self,
        plan: Plan,
        method: str,
        *,
        engine: Engine | ShardedEngine,
        exact: bool = False,
        threat: Threat | None = None,
    ) -> None:
        """Build the peers. Raises UserError for a method that there is not.

        `threat` says who attacks, and how; the engine has its poisoned data already.
        """
        super().__init__(plan, method)
        self.engine = engine
        self.engine.begin()
        self.manifest = self.engine.manifest
        self.seconds = dict.fromkeys(("train", "match", "aggregate", "evaluate"), 0.0)
        self._lapped = 0.0
        self._similarity = StackedSimilarity(plan, self.engine, self.evidence, method)
        # The engine takes means of whole models. All else, and attackers, are the reference's.
        mixes_otherwise = plan.defence.rule != "mean" or plan.by_sums
        mixes_otherwise = mixes_otherwise or seeks_groups(self.matchers[0])
        self._reference: ReferencePopulation | None = None
        if isinstance(self.engine, Engine) and (exact or threat is not None or mixes_otherwise):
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
        if self.engine.stacked and not (self.plan.prior or self.plan.blends):
            return self.manifest.unflatten(model)  # the vector is all of the model
        return self.engine.at_learner(i, tensors_of, model)

    def saved(self) -> Saved:
        """Return the engine's matrices, and the states of matchers and learners. Not of shards."""
        assert isinstance(self.engine, Engine)
        matrices = self.engine.matrices()
        if self._reference is not None:
            return {"matrices": matrices, **self._reference.saved()}
        return {
            "matrices": matrices,
            "matchers": [matcher.state() for matcher in self.matchers],
            "learners": [learner.local_state() for learner in learners_of(self.engine)],
        }

    def restore(self, t: int, saved: Saved) -> None:
        """Go on after round t."""
        assert isinstance(self.engine, Engine)
        self.t = t
        self.engine.set_matrices(saved["matrices"])
        if self._reference is not None:
            self._reference.restore(t, saved)
            return
        for matcher, state in zip(self.matchers, saved["matchers"], strict=True):
            matcher.restore(state)
        for learner, state in zip(learners_of(self.engine), saved["learners"], strict=True):
            learner.restore(state)

    def step(self, *, evaluate: bool = True) -> list[Row]:
        """Run the next round at every peer and return its rows, by index."""
        threat = None if self._reference is None else self._reference.threat
        hold_race(self.plan, self.engine.at_learner)
        renew_sums(self.plan, self.t + 1, self.engine.at_learner, threat)
        self._lapped = time.perf_counter()
        if self._reference is None:
            rows = super().step(evaluate=evaluate)
            learning = self.engine.learning(self.plan, self.t)
            for i, row in enumerate(rows):
                row["notes"] |= notes_of_recipe(self.plan, self.t, self.engine.at_learner, i)
                row["learning"] = learning.get(i)
            return rows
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
                trainings = [rules.Divergence(i in told, told.get(i, False)) for i in everyone]
                self._similarity.withheld = {i for i in told if not trainings[i].offers_model}
                return trainings
            case program.Publish(t) if self.plan.quantisation:
                self._quantised = self.engine.quantise(t)
            case program.Compare():
                asked = [(i, j) for i in everyone for j in requests[i].candidates]
                found = self._similarity.of(self.t, asked)
                return [found.get(i, {}) for i in everyone]
            case program.Pull():
                return [self._pull(i, requests[i].neighbours) for i in everyone]
            case program.Judge():
                return self._judge([request.arrived for request in requests])
            case program.Mix():
                self._mix([request.choice for request in requests])
            case program.Personalise(t):
                self.engine.personalise(t, [i for i in everyone if requests[i].anew])
            case program.Consult():
                summaries = [self.engine.at_learner(i, summary_of) for i in everyone]
                return self._consulted(requests, summaries)
            case program.Finish():
                self.engine.finish([request.step for request in requests])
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

    def _pull(self, i: int, neighbours: list[int]) -> PulledModels:
        losses = partial(self.engine.losses_of, i, t=self.t)
        judges = self._holds_out(i) or self.plan.validation(self.engine.samples[i])
        held = partial(losses, held=True) if judges else losses
        arrived = [j for j in neighbours if self._similarity.arrives(j)]
        return PulledModels(arrived, [], partial(self._model_at, i), losses, held)

    def _judge(self, arrived: Sequence[list[int]]) -> list[list[float]]:
        judges = [i for i, own in enumerate(arrived) if own and self._holds_out(i)]
        pairs = [(i, j) for i in judges for j in (i, *arrived[i])]
        found = by_peer(pairs, self.engine.losses(self.t, pairs, held=True))
        self._lap("aggregate")
        return [[*found.get(i, {}).values()] for i in range(self.plan.n)]

    def _holds_out(self, i: int) -> bool:
        return bool(self.plan.held_out(self.engine.samples[i]))

    def _model_at(self, i: int, j: int) -> Vector:
        """Return w_j^{t-1/2} [e] as peer i has it."""
        model = self.engine.trained_by(j)
        unchanged = i == j or self.plan.network.precision == "float32"
        return model if unchanged else offered(model, self.plan, self.manifest.trainable)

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
        momentum = with_momentum_of(self.plan, self.engine).outer_momentum_in(self.t)
        self.engine.mix(
            used, self._weights(), clips, shares, momentum=momentum, restarted=restarted
        )

    def _weights(self) -> Sequence[float]:
        if self.plan.matching.weighting == "samples":
            return self.engine.samples
        return [1.0] * self.plan.n


def poisoned_holdings(plan: Plan, threat: Threat | None) -> list[Holding] | None:
    """Return what each peer holds where a threat poisons the data of some, else None."""
    poisons = {} if threat is None else threat.poisons(plan)
    if not poisons:
        return None
    return [Holding(i, plan.cluster_of(i), poison=poisons.get(i)) for i in range(plan.n)]
