"""Lets `auto` match an app's peers by their gradients, so that its evaluation data only score."""

from __future__ import annotations

from typing import Final, NamedTuple

from peer.base.contrast import Contrast
from peer.learning.learner import Learner, Vector, Wrapper, contrast_by_losses
from peer.matching.panm.similarity import GradientEvidence, gradient_similarity
from peer.plan import Plan
from peer.plan.methods import AUTO

_LEAST_LOSS: Final = 0.1
"""[choice] That of a model which is just like the peer's own. PANM divides by losses."""


class _Training(NamedTuple):
    """The round of the last training, and its trainable values before and after it."""

    t: int
    before: Vector
    after: Vector


class ByGradients(Wrapper):
    """A learner whose "loss" of a model is how far its PANM-Grad similarity is below 1.

    [choice] The similarity is made of the models that `auto` pulls anyway. Another peer's
    gradient is taken from this peer's start of the round, which is near its own if they are alike.
    """

    def __init__(self, whole: Learner, plan: Plan) -> None:
        self.whole = whole
        self._matching = plan.matching
        self._initial = self._weights(whole.initial())
        self._last: _Training | None = None

    def _weights(self, model: Vector) -> Vector:
        return model[: self.manifest.trainable]

    def fit(self, model: Vector, t: int) -> Vector:
        """Return `model` [e] after the training of round t."""
        trained = self.whole.fit(model, t)
        self._last = _Training(t, self._weights(model).copy(), self._weights(trained).copy())
        return trained

    def train_losses(self, models: list[Vector], t: int) -> list[float]:
        """Return a figure for each model [e]. All are equal until round t has been trained."""
        last = self._last
        if last is None or last.t != t:
            return [_LEAST_LOSS] * len(models)

        def evidence(weights: Vector) -> GradientEvidence:
            return GradientEvidence(weights - last.before, weights - self._initial)

        ours, matching = evidence(last.after), self._matching

        def similarity(other: Vector) -> float:
            return gradient_similarity(ours, evidence(other), matching.alpha, matching.fade)

        return [_LEAST_LOSS + 1 - similarity(self._weights(model)) for model in models]

    def held_losses(self, models: list[Vector]) -> list[float]:
        """Return equal figures: the peer's own model would always win, so there is no gate."""
        return [_LEAST_LOSS] * len(models)

    def contrast(self, model: Vector, rival: Vector, t: int, *, held: bool) -> Contrast:
        """Compare two models [e] by these figures."""
        return contrast_by_losses(self, model, rival, t, held=held)


def with_gradients(learner: Learner, plan: Plan) -> Learner:
    """Return an app's unused learner, `ByGradients` if the plan's method is to go by these."""
    return (
        ByGradients(learner, plan) if plan.method == AUTO and not plan.judges_by_loss else learner
    )
