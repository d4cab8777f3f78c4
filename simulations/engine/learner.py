"""One peer of an engine as a `Learner`."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from operator import methodcaller
from typing import Any

import numpy.typing as npt

from peer.base.contrast import Contrast
from peer.learning.learner import (
    LocalState,
    Scores,
    Vector,
    contrast_of,
    frozen_tensors,
    local_state,
    restore,
)
from peer.learning.watching import learning_of
from peer.metrics.learning import Learning
from peer.plan import Plan
from simulations.engine.pool import Engine, Item


class EngineLearner:
    """The learner of peer i, whose work the engine's workers do; no matrix changes."""

    def __init__(self, engine: Engine, i: int, initial: Vector) -> None:
        self._engine, self._i, self._initial = engine, i, initial
        self.manifest = engine.manifest

    @property
    def samples(self) -> int:
        """Number of training samples, now."""
        return self._engine.samples[self._i]

    @property
    def epsilon(self) -> float | None:
        """What is spent of epsilon, None without privacy."""
        return self._engine.epsilon_of(self._i)

    @property
    def has_own_step(self) -> bool:
        """Whether the user's code trains the model."""
        return self._engine.has_own_step

    def initial(self) -> Vector:
        """Return w_0 [e]."""
        return self._initial

    def fit(self, model: Vector, t: int) -> Vector:
        """Return `model` [e] after the training of round t."""
        return self._engine.fit_alone(self._i, model, t)

    def fit_near(self, model: Vector, anchor: Vector, t: int) -> Vector:
        """Return `model` [e], trained with the proximal term towards `anchor` [e]."""
        return self._engine.fit_alone(self._i, model, t, anchor)

    def train_losses(self, models: list[Vector], t: int) -> list[float]:
        """Return F_i of each model."""
        return self._engine.losses_of(self._i, models, t)

    def held_losses(self, models: list[Vector]) -> list[float]:
        """Return the loss of each model on the samples held out."""
        return self._engine.losses_of(self._i, models, 1, held=True)  # in whichever round

    def contrast(self, model: Vector, rival: Vector, t: int, *, held: bool) -> Contrast:
        """See `peer.learning.learner.contrast_of`."""
        return self.at_learner(partial(contrast_of, held=held), model, rival, t)

    def evaluate(self, model: Vector) -> Scores:
        """Return the scores of `model` on the peer's own test set."""
        scores: Scores = self._engine.at_learner(self._i, methodcaller("evaluate", model))
        return scores

    def learning(self, plan: Plan, model: Vector, t: int) -> Learning | None:
        """See `Engine.learning`."""
        return None if self._engine.stacked else self.at_learner(learning_of, plan, model, t)

    def predict(self, model: Vector, inputs: npt.NDArray[Any]) -> npt.NDArray[Any]:
        """Populations never ask."""
        raise NotImplementedError

    def local_state(self) -> LocalState:
        """Return the state beside the vector; stacks have none but that of prior and final step."""
        plan = self._engine.plan
        has_none = self._engine.stacked and not (plan.prior or plan.blends or plan.has_verdict)
        return {} if has_none else self._engine.at_learner(self._i, local_state)

    def at_learner(self, function: Callable[..., Item], *arguments: Any) -> Item:
        """Return `function(learner, *arguments)` of the learner in the engine's worker."""
        return self._engine.at_learner(self._i, function, *arguments)

    def frozen_tensors(self) -> LocalState:
        """Return the values of the frozen tensors."""
        return self._engine.at_learner(self._i, frozen_tensors)

    def restore(self, state: LocalState) -> None:
        """Take over a `local_state`."""
        if state:
            self._engine.at_learner(self._i, restore, state)


def learners_of(engine: Engine) -> list[EngineLearner]:
    """Return the learners of all peers of an engine."""
    initial = engine.initial.copy()
    return [EngineLearner(engine, i, initial) for i in range(len(engine.peers))]
