"""The base of the learners that end a period with a final model and a verdict."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping
from typing import Any, Generic, Protocol, TypeVar

from peer.learning.ending.renewals import Standing, renewal_warnings
from peer.learning.learner import Vector, Wrapper, step_failure
from peer.metrics.verdict import Verdict
from peer.plan import Plan


class Choice(Protocol):
    """A final model."""

    @property
    def vector(self) -> Vector:
        """What the peer exports [e]."""

    @property
    def parts(self) -> Mapping[str, float]:
        """The weights of its candidates; none if the plan has no choice."""


ChoiceT = TypeVar("ChoiceT", bound=Choice)


class FinalStage(Wrapper, ABC, Generic[ChoiceT]):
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
    def train_alone(self, t: int) -> None:
        """Bring the model alone up to round t, whose `fit` is done, though it is not its turn. That
        changes no result. Raises UserError if the user's code fails."""

    def conclude(self, model: Vector, advice: Any, t: int | None = None, /) -> Vector:
        """Make the final model and its verdict, as far as the plan asks for them, of the federated
        `model` [e] of round t (T if not given). Return the vector [e] to export. The `advice`
        is what the federation has found of the candidates."""
        plan = self._plan
        t = t or plan.rounds
        self.reopen()
        choice = self._chosen(model, advice, t)
        if plan.until is not None:
            choice = self._renewed(choice, t)
        verdict = self._compared(choice) if plan.has_verdict else None
        if verdict is not None:
            warnings = verdict.warnings | renewal_warnings(self.kept_from, self.step_failure)
            verdict = verdict.model_copy(update={"parts": {**choice.parts}, "warnings": warnings})
        self._end_period(verdict, t)
        return choice.vector

    @abstractmethod
    def _chosen(self, model: Vector, advice: Any, t: int, /) -> ChoiceT:
        """Bring the model alone up to round t, and return the best final model of that round."""

    @abstractmethod
    def _renewed(self, choice: ChoiceT, t: int, /) -> ChoiceT:
        """Return the model in use after round t: the `choice`, unless that is clearly worse."""

    @abstractmethod
    def _compared(self, choice: ChoiceT, /) -> Verdict | None:
        """Compare a final model with the model alone; None if there is nothing to say."""

    @abstractmethod
    def _end_period(self, verdict: Verdict | None, t: int, /) -> None:
        """Keep the verdict of round t, and free what only its period has needed."""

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


def with_verdict(plan: Plan) -> Plan:
    """Return the plan with a verdict, unless it says otherwise or has privacy. Its digest stays."""
    if plan.final.verdict is not None or plan.privacy.enabled:
        return plan
    return plan.model_copy(update={"final": plan.final.model_copy(update={"verdict": True})})
