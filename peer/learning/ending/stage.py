"""The base of the learners that end a period with a final model and a verdict."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Any

from peer.learning.ending.renewals import Standing, renewal_warnings
from peer.learning.learner import Vector, Wrapper, step_failure
from peer.metrics.verdict import Verdict
from peer.plan import Plan


class FinalStage(Wrapper, ABC):
    """A `Learner` around `whole`, which trains a model alone beside the rounds.

    `BlendStage` mixes outputs, and `SelectionStage` chooses one network by the user's own score.
    Once `conclude` has run, `evaluate` and the local state are those of the final model.
    """

    _plan: Plan
    step_failure = ""
    """Why the user's step has not trained the federated network in the last round, if so."""

    @property
    @abstractmethod
    def validates(self) -> bool:
        """Whether it has samples on which no network has been trained yet."""

    @property
    @abstractmethod
    def verdict(self) -> Verdict | None:
        """The final model's verdict; None until `conclude` has made one."""

    @property
    @abstractmethod
    def standing(self) -> Standing | None:
        """What is known of the model in use; None unless the plan renews it."""

    @abstractmethod
    def conclude(self, model: Vector, advice: Any, t: int | None = None, /) -> Vector:
        """Make the final model and its verdict, as far as the plan asks for them, of the federated
        `model` [e] of round t (T if not given). Return the vector [e] to export."""

    @abstractmethod
    def reopen(self) -> None:
        """Evaluate the federated model again."""

    @property
    def kept_from(self) -> int | None:
        """The round of the model in use, if that has stayed at the last renewal."""
        return None if (standing := self.standing) is None else standing.kept_from

    def _fit_federated(self, model: Vector, t: int) -> Vector:
        trained = self.whole.fit(model, t)
        if t <= self._plan.last:  # later rounds only tune
            self.step_failure = step_failure(self.whole)
        return trained

    def _with_renewal_warnings(self, verdict: Verdict) -> Verdict:
        warnings = verdict.warnings | renewal_warnings(self.kept_from, self.step_failure)
        return verdict.model_copy(update={"warnings": warnings})


def with_verdict(plan: Plan) -> Plan:
    """Return the plan with a verdict, unless it says otherwise or has privacy. Its digest stays."""
    if plan.final.verdict is not None or plan.privacy.enabled:
        return plan
    return plan.model_copy(update={"final": plan.final.model_copy(update={"verdict": True})})
