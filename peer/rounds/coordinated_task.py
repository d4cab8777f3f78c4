"""What a peer computes for a coordinator's task: the same live, in the laboratory and virtually.

The drivers differ in how vectors travel and in when the training happens. The rest is here.

With CFL a model is w_0 + u_v, u_v the cumulated updates of node v. Where the plan permutes, the
peer sends P(d), undoes P on the u_v that comes back, and adds it.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Generic, TypeVar

from peer.errors import ProtocolError
from peer.learning.learner import Manifest, Vector
from peer.network.wire.messages import Task
from peer.network.wire.vectors import decode_vector, encode_vector
from peer.plan import Plan
from peer.rounds.ifca_init import initial_model
from peer.rounds.permutation import Permutation
from peer.rounds.rules import has_diverged

Sent = TypeVar("Sent")


@dataclass(frozen=True, eq=False)
class TaskResult(Generic[Sent]):
    """A finished task: the model chosen, or the vector to be fetched; neither if it failed."""

    task: Task
    choice: int | None = None
    vector: Sent | None = None


def models_of(task: Task, plan: Plan) -> Sequence[int]:
    """Return the numbers of the models that a task works with."""
    return range(plan.c) if task.model is None else (task.model,)


@dataclass(frozen=True)
class Translation:
    """Translates between a peer's models and the coordinator's vectors. `initial` is w_0 [e]."""

    plan: Plan
    manifest: Manifest
    initial: Vector

    def drawn(self, number: int, draw: int) -> Vector:
        """Return an initial model [e] of a draw, rounded as if the coordinator had sent it."""
        precision = self.plan.network.precision
        model = initial_model(self.initial, self.manifest, self.plan.seed, number, draw)
        return decode_vector([encode_vector(model, precision)], model.size, precision, math.inf)

    def model(
        self, number: int, draw: int, received: Vector | None, p: Permutation | None = None
    ) -> Vector:
        """Return model `number` [e] from the vector [e] that the coordinator has sent for it, or
        from None while it is untrained. Raises ProtocolError for None with CFL."""
        if not self.plan.traits.sends_updates:
            return self.drawn(number, draw) if received is None else received
        if received is None:
            raise ProtocolError("a node without an update")
        return self.initial + (received if p is None else p.undo(received))

    def sent(self, before: Vector, trained: Vector, p: Permutation | None = None) -> Vector | None:
        """Return the vector [e] for the coordinator, of a model [e] before and after training.
        None if the training has diverged."""
        sent = trained
        if self.plan.traits.sends_updates:
            sent = trained - before if p is None else p.apply(trained - before)
        return None if has_diverged(sent, self.plan) else sent
