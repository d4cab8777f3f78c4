"""What speeds training up between two rounds. The federated network and the model alone both get
it, so that a gain comes of the others' data."""

from __future__ import annotations

from typing import Protocol

import numpy as np

from peer.base.blocks import blocks
from peer.learning.learner import Vector, has_own_step
from peer.plan import Plan

RELAXATION = 0.4
MOST_MOMENTUM = 0.5
"""[choice] The factor of `against_drift`, and the most outer momentum that goes with it. The two
add up, and training is unstable with a factor of 0.9, or with a momentum of 0.7."""


class _Sliceable(Protocol):
    def __getitem__(self, part: slice, /) -> Vector: ...


def momentum_step(beta: float, start: Vector, previous: Vector) -> Vector:
    """Return beta (w^{t-1} - w^{t-2}) [m], of the same values of a round's `start` and of the
    `previous` one.

    It is heavy-ball momentum (B. T. Polyak, 1964) on whole rounds instead of steps.
    """
    return (start - previous) * np.float32(beta)


def works_against_drift(plan: Plan, learner: object) -> bool:
    """Tell whether a learner's rounds begin `against_drift`. A user's step gets the mean itself."""
    return plan.groups_by_gain and not has_own_step(learner)


def against_drift(plan: Plan, t: int, model: Vector, own: _Sliceable, trainable: int) -> Vector:
    """Return where `auto` begins to train a user's module in round t: beyond the mean, `model` [e],
    as seen from the peer's `own` last model [e].

    Each round pulls a network towards the same few samples. From this start, that path passes the
    mean instead of leaving it, so its steps are those that the mean needs. It is the relaxed
    initialisation of Y. Sun, L. Shen and D. Tao, "Understanding how consistency works in federated
    learning via stage-wise relaxed initialization", 2023. [choice] Like outer momentum, it has no
    part in the rounds that merge. The round that weighs a blend must get the mean itself. It ends
    with round T, after which a resting device does not store its `own` model.
    """
    weighs = t == plan.validated_until + 1
    is_stable = 0 < plan.outer_momentum_in(t) <= MOST_MOMENTUM
    if weighs or t >= plan.rounds or not is_stable:
        return model
    start = model.copy()
    for block in blocks(trainable):
        start[block] += np.float32(RELAXATION) * (model[block] - own[block])
    return start
