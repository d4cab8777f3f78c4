"""A `FlowerLearner` that tells what its ClientApp evaluates, and on how many examples."""

from __future__ import annotations

from functools import cached_property

from peer.errors import UserError
from peer.learning.flower.learner import FlowerLearner
from peer.learning.learner import Learner, Vector, innermost
from peer.metrics.app_names import accuracy_name, loss_name


class CountingLearner(FlowerLearner):
    """`examples` are those of the ClientApp's last evaluation: None if it has not said how many,
    and 0 if it has evaluated nothing. The central evaluation never counts."""

    examples: float | None = 0
    _is_only_compared = False

    def stand_in_for(self, other: CountingLearner, *, is_only_compared: bool) -> None:
        """Evaluate in the round of the peer's `other` learner. A model that `is_only_compared`
        gets no central evaluation."""
        self._facts.t = other._facts.t
        self._is_only_compared = is_only_compared

    def _central_metrics(self, model: Vector, *, is_only_score: bool) -> dict[str, float]:
        if self._is_only_compared:
            return {}
        return super()._central_metrics(model, is_only_score=is_only_score)

    def _evaluation(self, model: Vector, t: int) -> tuple[dict[str, float], float | None, bytes]:
        self.examples = 0
        metrics, examples, context = super()._evaluation(model, t)
        if metrics:
            self.examples = examples
        return metrics, examples, context

    @cached_property
    def _reported(self) -> list[str] | None:
        """The names of the metrics, by an evaluation of w_0 that leaves no mark and no state."""
        try:
            metrics, _, _ = self._evaluation(self.initial(), 1)
        except UserError:  # it may need what a training leaves in context.state
            return None
        return [] if self.examples == 0 else [*metrics]

    @property
    def evaluates(self) -> bool:
        """Whether the ClientApp has an evaluation at this peer. Ask before the first round."""
        return self._reported != []

    @property
    def gives_losses(self) -> bool:
        """Whether that has a loss, or an accuracy in its place. Ask before the first round."""
        names = self._reported
        return names is None or bool(loss_name(names) or accuracy_name(names))


def counting_in(learner: Learner) -> CountingLearner:
    """Return the innermost one of an app's learners."""
    found = innermost(learner)
    assert isinstance(found, CountingLearner)
    return found
