"""How a network forgets in a rolling plan, in the federation as alone."""

from __future__ import annotations

import numpy as np

from peer.base.blocks import blocks
from peer.learning.learner import Learner, Vector, has_own_step
from peer.plan import Plan


def faded(plan: Plan, t: int, model: Vector, initial: Vector, trainable: int) -> Vector:
    """Return the `model` [e] that round t trains: in a rolling plan after round T, its trained
    values are first moved by 1 / T of the way to w_0, `initial` [e].

    [choice] Thousands of rounds would learn a few hundred rows by heart, and never forget deleted
    ones. With this decay a model holds about T rounds of learning, however long it runs. A
    tailored plan takes four times as long: its weight decay forgets, too, and both at full strength
    left a small network worse than the one alone.
    """
    if not plan.rolls or t <= plan.rounds:
        return model
    model = model.copy()
    memory = plan.rounds * (4 if plan.tailored else 1)
    for block in blocks(trainable):
        model[block] += (initial[block] - model[block]) / np.float32(memory)
    return model


def model_to_train(plan: Plan, t: int, learner: Learner, model: Vector, initial: Vector) -> Vector:
    """Return the `model` [e] as a learner gets it in round t: `faded` towards `initial` [e].

    What the user's code trains never fades, as its rate may have fallen too far to learn again.
    """
    if has_own_step(learner):
        return model
    return faded(plan, t, model, initial, learner.manifest.trainable)
