"""What a peer does on its device after the last round, with any method.

[choice] It belongs to round T, whose row and checkpoint have its result. Nothing of it is sent.
Where rounds go on, every period ends in the same way (`peer.plan.periods`).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from peer.learning.learner import Learner, Vector
from peer.network.wire.vectors import is_sound
from peer.plan import Plan

CONSULTED = 32
"""[choice] Peers whose summaries one asks for at most."""

Step = Callable[[Learner, Vector], Vector]
"""Takes the model [e] that a peer would export, and returns the one that it exports instead."""


def fine_tuned(plan: Plan, learner: Learner, model: Vector) -> Vector:
    """Return `model` [e] after training.fine_tune more rounds of local training, alone.

    [choice] They count on from T: the learning rate decays further, and under privacy they spend
    epsilon as any round does. If one diverges, the model before it stays.
    """
    for t in range(plan.last + 1, plan.last + 1 + plan.training.fine_tune):
        trained = learner.fit(model, t)
        if not is_sound(trained, plan.network.norm_limit, learner.manifest.trainable):
            break
        model = trained
    return model


STEPS: list[tuple[Callable[[Plan], object], Callable[[Plan, Learner, Vector], Vector]]] = [
    (lambda plan: plan.training.fine_tune, fine_tuned)
]
"""The steps in their order, each after what tells whether a plan asks for it. A step is a function
of a module: an engine sends it to its workers by name."""


def final_steps(plan: Plan, t: int) -> list[Step]:
    """Return the steps that end round t: none inside a period."""
    if not plan.periods.ends(t):
        return []
    ending = plan if t == plan.last else plan.model_copy(update={"until": t})
    return [partial(step, ending) for is_asked, step in STEPS if is_asked(plan)]


def pools(plan: Plan, t: int) -> bool:
    """Tell whether peers pool their summaries in round t."""
    return plan.periods.ends(t) and plan.blends and not (plan.traits.is_alone or plan.has_noise)
