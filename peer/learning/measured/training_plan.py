"""How panmesh trains a network that the user's `evaluate` measures."""

from __future__ import annotations

from peer.plan import DefencePlan, FinalPlan, Plan
from peer.plan.methods import ALONE


def plan_of_training(plan: Plan) -> Plan:
    """Return the plan by which panmesh trains a network that `evaluate` measures. It holds out no
    samples and adds no prior, so that the network is the whole model."""
    update = {
        "method": ALONE if plan.traits.validates else plan.method,
        "final": FinalPlan(blend=False),
        "defence": DefencePlan(gate=False),
        "training": plan.training.model_copy(update={"prior": False}),
        "task": plan.task.model_copy(update={"metric": None, "direction": None}),
    }
    return plan.model_copy(update=update)
