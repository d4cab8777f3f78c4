"""With `central.quantisation`, peers and coordinator round what a round has changed.

The sender goes on with the rounded vector. So whoever lacks the base gets the same values in
float32, and the form that has travelled never decides a result. What rounding has left out is added
to the next change. That is the two-sided error feedback of H. Tang, X. Lian, C. Yu, T. Zhang and J.
Liu, "DoubleSqueeze", ICML 2019. A restart loses that error, which is at most half a step.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np
import xxhash

from peer.network.wire.changes import change_of
from peer.network.wire.quantisation import COARSEST_WITH_FEEDBACK, FEW_WEIGHTS, rounded, step_size
from peer.network.wire.vectors import Vector
from peer.plan import Plan


class Change(NamedTuple):
    """The `content` of a vector for a receiver that has the one whose `digest_of` is `base`."""

    base: str
    content: memoryview


class Sent(NamedTuple):
    """A `vector` [e] as every receiver gets it, and its shorter form, if it has one."""

    vector: Vector
    change: Change | None = None

    def bytes_for(self, whole: int, *, has_base: bool = True) -> int:
        """Return how many bytes travel, if the `whole` vector has so many."""
        return len(self.change.content) if self.change and has_base else whole


def digest_of(base: Vector) -> str:
    """Return 32 hex digits by which two sides tell that they have the same vector [e]."""
    return xxhash.xxh3_128_hexdigest(np.ascontiguousarray(base, "<f4").data)


def base_of_result(plan: Plan, model: Vector) -> Vector:
    """Return the base [e] of what a peer makes of a `model` [e]. CFL's updates are changes."""
    return np.zeros_like(model) if plan.traits.sends_updates else model


def line_of(plan: Plan, number: int) -> int:
    """Return under which number a peer keeps a coordinator's model as a base. All of CFL's have
    one, since a half goes on from the model of its cluster."""
    return 0 if plan.traits.sends_updates else number


class ErrorFeedback:
    """Rounds the vectors of one sender, whose first `trainable` values are weights."""

    def __init__(self, plan: Plan, trainable: int | None) -> None:
        self._factor = plan.central.quantisation
        self._trainable = trainable
        self._periods = plan.periods
        self._begins_whole = not plan.traits.sends_updates or plan.generation > 1
        self.error: Vector | None = None
        """What rounding has left out so far, [trainable]."""

    def sent(self, t: int, vector: Vector, base: Vector) -> Sent:
        """Return a `vector` [e] of round t as it is sent, which was made of a `base` [e].

        Round 1 is exact where it holds a whole model: one that the coordinator does not know yet,
        or one that was carried over a change of the plan. So is every round of few weights.
        """
        is_short = vector.size < FEW_WEIGHTS
        if not self._factor or is_short or (t == 1 and self._begins_whole):
            return Sent(vector)
        origin, wanted = base[: self._trainable], vector.copy()
        if self.error is not None:
            wanted[: origin.size] += self.error
        # The step must not follow the error, or a coarse one would let that grow for ever.
        # The first change is all that is learned yet, and a final model gets no further feedback.
        is_fine = t == 1 or self._periods.ends(t)
        factor = min(self._factor, COARSEST_WITH_FEEDBACK) if is_fine else self._factor
        delta = step_size(vector, base, origin, factor, factor)
        made = rounded(wanted, origin, delta, None)
        if made is None or len(content := change_of(made, None)) >= vector.nbytes:
            return Sent(vector)
        sent = made[:]
        wanted -= sent
        self.error = wanted[: origin.size]
        return Sent(sent, Change(digest_of(base), memoryview(content)))
