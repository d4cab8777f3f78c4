"""Who gets the outer momentum of `auto`: panmesh's own training does, and a user's step does not.

panmesh chooses its rate with that momentum in mind. The user has chosen theirs without it, and it
would act like twice that rate: a gain for a timid step, and harm to one that is well tuned.
"""

from __future__ import annotations

from peer.learning.learner import has_own_step
from peer.plan import Plan
from peer.plan.methods import AUTO


def with_momentum_of(plan: Plan, learner: object) -> Plan:
    """Return a plan whose `outer_momentum` is this learner's. One that the plan states stays."""
    is_default_of_auto = plan.method == AUTO and plan.matching.outer_momentum is None
    if not (is_default_of_auto and has_own_step(learner)):
        return plan
    matching = plan.matching.model_copy(update={"outer_momentum": 0.0})
    return plan.model_copy(update={"matching": matching})
