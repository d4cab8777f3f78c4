"""Gathers how a round has gone at a site, from whichever learner it has."""

from __future__ import annotations

import math
from typing import NamedTuple, Protocol, cast, runtime_checkable

from peer.data.dataset.partition import LabelledSamples
from peer.learning.learner import (
    Learner,
    Scores,
    Vector,
    WithOtherTests,
    Wrapper,
    columns_of,
    innermost,
)
from peer.metrics.headline import headline_of
from peer.metrics.learning import Learning
from peer.metrics.rows import MetricRow
from peer.plan import Plan


class LastTraining(NamedTuple):
    """The training of round t: the mean `loss` in panmesh's step, or what a user's `returned`."""

    t: int = 0
    loss: float | None = None
    returned: dict[str, float | None] | None = None


@runtime_checkable
class Trainer(Protocol):
    """An innermost learner that knows its last training. Its copies have their own."""

    last_training: LastTraining


@runtime_checkable
class WithValidationSamples(Protocol):
    """An innermost learner whose samples panmesh reads. Its wrappers are `WithOtherTests`."""

    def validation_samples(self, t: int) -> LabelledSamples | None:
        """See `peer.learning.training.validation_samples`."""


@runtime_checkable
class WatchedElsewhere(Protocol):
    """A learner that stands for one in another process."""

    def learning(self, plan: Plan, model: Vector, t: int) -> Learning | None:
        """Return the `learning_of` that one."""


def learning_of(learner: Learner, plan: Plan, model: Vector, t: int) -> Learning | None:
    """Return the figures of round t, after which a learner exports the `model` [e]; None if it
    knows none. Raises UserError if the user's module fails."""
    if isinstance(learner, WatchedElsewhere):
        return learner.learning(plan, model, t)
    trainer = innermost(learner)
    trained = trainer.last_training if isinstance(trainer, Trainer) else LastTraining()
    if trained.t != t:  # it has had no part in this round
        trained = LastTraining()
    scores = _validation_scores(learner, model, t)
    learning = Learning(
        training_loss=trained.loss,
        returned=trained.returned or None,
        validation=None if scores is None else _main_scores(plan, scores),
        validation_samples=None if scores is None else scores.samples,
    )
    return learning if learning.figures else None


def _validation_scores(learner: Learner, model: Vector, t: int) -> Scores | None:
    if isinstance(learner, Wrapper) and learner.measures_itself:
        return learner.validation_scores(model)
    trainer = innermost(learner)
    if not isinstance(trainer, WithValidationSamples):
        return None
    samples = trainer.validation_samples(t)
    return None if samples is None else cast(WithOtherTests, learner).evaluate_on(model, *samples)


def _main_scores(plan: Plan, scores: Scores) -> dict[str, float | None] | None:
    headline = headline_of(plan)
    score = headline.of(MetricRow(t=0, index=0, **columns_of(scores)))
    named = {headline.name: score, "loss": scores.loss if math.isfinite(scores.loss) else None}
    return {name: value for name, value in named.items() if value is not None} or None
