"""The coordinator's side of `peer.rounds.feedback`: each of its models has an error of its own."""

from __future__ import annotations

from peer.learning.learner import Vector
from peer.plan import Plan
from peer.rounds.feedback import ErrorFeedback, Sent


class RoundedModels:
    """Rounds the changes of a method's models, whose first `trainable` values are weights."""

    def __init__(self, plan: Plan, trainable: int | None) -> None:
        self._plan = plan
        self._trainable = trainable
        self._feedback: dict[int, ErrorFeedback] = {}
        self._sent: dict[int, Sent] = {}

    def moved(self, t: int, number: int, before: Vector, after: Vector) -> Vector:
        """Return a model [e] after round t, which has moved it from `before` [e] to `after` [e]."""
        if after is before or not self._plan.central.quantisation:
            return after
        feedback = self._feedback.setdefault(number, ErrorFeedback(self._plan, self._trainable))
        self._sent[number] = feedback.sent(t, after, before)
        return self._sent[number].vector

    def as_sent(self, number: int, model: Vector) -> Sent:
        """Return a `model` [e] with its last change, if that is still known."""
        sent = self._sent.get(number)
        return sent if sent is not None and sent.vector is model else Sent(model)
