"""The coordinator's side of `peer.rounds.feedback`: each of its models has an error of its own."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from functools import partial
from typing import Any

import numpy as np

from peer.learning.learner import Vector
from peer.plan import Plan
from peer.rounds.feedback import Change, ErrorFeedback, Sent


class RoundedModels:
    """Rounds the changes of a method's models, whose first `trainable` values are weights."""

    def __init__(self, plan: Plan, trainable: int | None) -> None:
        self._plan = plan
        self._feedback: dict[int, ErrorFeedback] = defaultdict(
            partial(ErrorFeedback, plan, trainable)
        )
        self._sent: dict[int, Sent] = {}

    def moved(self, t: int, number: int, before: Vector, after: Vector) -> Vector:
        """Return a model [e] after round t, which has moved it from `before` [e] to `after` [e]."""
        if after is before or not self._plan.central.quantisation:
            return after
        self._sent[number] = self._feedback[number].sent(t, after, before)
        return self._sent[number].vector

    def as_sent(self, number: int, model: Vector) -> Sent:
        """Return a `model` [e] with its last change, if that is still known."""
        sent = self._sent.get(number)
        return sent if sent is not None and sent.vector is model else Sent(model)

    def saved(self, models: Mapping[int, Vector | None]) -> dict[str, Any]:
        """Return the errors, and the last changes of the current `models`, as plain values."""
        changes = {}
        for number, model in models.items():
            if model is not None and (change := self.as_sent(number, model).change):
                changes[number] = change.base, np.frombuffer(change.content, np.uint8)
        errors = {number: feedback.error for number, feedback in self._feedback.items()}
        return {"errors": errors, "changes": changes}

    def restore(self, saved: Mapping[str, Any], models: Mapping[int, Any]) -> None:
        """Go on from what was `saved` of the same `models`."""
        for number, error in saved["errors"].items():
            self._feedback[number].error = error
        for number, (base, content) in saved["changes"].items():
            self._sent[number] = Sent(models[number], Change(base, content.data))
