"""What a peer computes for a coordinator's task: the same live, in the laboratory and virtually.

The drivers differ in how vectors travel and in when the training happens. The rest is here.

With CFL a model is w_0 + u_v, u_v the cumulated updates of node v. Where the plan permutes, the
peer sends P(d), undoes P on the u_v that comes back, and adds it.

The c initial models and the choice among them are IFCA's: A. Ghosh, J. Chung, D. Yin,
K. Ramchandran, "An efficient framework for clustered federated learning", 2020.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Generic, TypeVar

import numpy as np

from peer.base.rng import Purpose, generator
from peer.errors import ProtocolError
from peer.learning.learner import Manifest, Vector
from peer.network.wire.fields import Task
from peer.network.wire.vectors import decode_vector, encode_vector
from peer.plan import Plan
from peer.plan.catalog import CUSTOM, FLOWER
from peer.rounds.feedback import ErrorFeedback, Sent, base_of_result
from peer.rounds.large_values import is_usable
from peer.rounds.permutation import Permutation

Kept = TypeVar("Kept")
_NUDGE = 0.03
"""[choice] Shuffling would destroy a pretrained model, so its copies go only this share of the way
to their shuffled forms. Peers still choose among them by the direction of their gradients."""


@dataclass(frozen=True, eq=False)
class TaskResult(Generic[Kept]):
    """A finished task: the model chosen, or the vector to be fetched; neither if it failed."""

    task: Task
    choice: int | None = None
    vector: Kept | None = None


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
        if self.plan.start or (self.plan.model in (CUSTOM, FLOWER) and self._may_be_trained()):
            trained = slice(self.manifest.trainable)
            shuffled = model
            model = self.initial.copy()
            model[trained] += _NUDGE * (shuffled[trained] - model[trained])
        return decode_vector([encode_vector(model, precision)], model.size, precision, math.inf)

    def _may_be_trained(self) -> bool:
        """Tell whether w_0 has a weight beyond the bound of torch's usual initialisation."""
        tensors = self.manifest.unflatten(self.initial).values()
        matrices = [own for own in tensors if own.ndim > 1 and own.size]
        return any(np.abs(own).max() > 1.001 / math.sqrt(own[0].size) for own in matrices)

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
        None if the training has diverged: the round goes on without the peer, which begins the next
        one with its cluster's model, as always."""
        sends_updates = self.plan.traits.sends_updates
        sent = trained - before if sends_updates else trained
        if not is_usable(sent, self.plan, self.manifest):
            return None
        return p.apply(sent) if sends_updates and p is not None else sent

    def rounded(
        self,
        feedback: ErrorFeedback,
        t: int,
        before: Vector,
        trained: Vector,
        p: Permutation | None = None,
    ) -> Sent | None:
        """Return what is `sent` in round t, rounded by a peer's `feedback` if the plan asks."""
        if (vector := self.sent(before, trained, p)) is None:
            return None
        if not self.plan.central.quantisation:
            return Sent(vector)
        return feedback.sent(t, vector, base_of_result(self.plan, before))


def initial_model(initial: Vector, manifest: Manifest, seed: int, j: int, draw: int = 0) -> Vector:
    """Return the initial model j of a draw (both from 0), the same wherever it is computed.

    Model 0 of draw 0 is w_0 = `initial` [e]. [choice] The others are w_0 with the values of each
    tensor shuffled: drawn from the same distribution, without the library that made w_0.
    """
    if j == 0 and draw == 0:
        return initial
    rng = generator(seed, Purpose.CLUSTER_MODELS, index=j, t=draw)
    tensors = manifest.unflatten(initial)
    return manifest.flatten(
        {name: rng.permutation(t.ravel()).reshape(t.shape) for name, t in tensors.items()}
    )


def best_model(losses: Sequence[float]) -> int:
    """Return the cluster identity of a peer: the model of the least of its `losses` [c].

    Ties go to the lower index; a loss that is not a number is never the least, unless all are.
    """
    return int(np.argmin(np.where(np.isnan(losses), np.inf, losses)))


def idle(identities: Collection[int], c: int) -> list[int]:
    """Return the models, of 0 to c - 1, that are nobody's best: a reason to draw anew."""
    return sorted(set(range(c)) - set(identities))
