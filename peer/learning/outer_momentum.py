"""Which networks get the outer momentum of `auto`.

A mean of many sites' changes is shorter and less noisy than each of them, which the momentum makes
up for. Elsewhere it acts like twice the rate: a gain if that is timid, and harm if it fits.
A momentum that the plan states always stays.
"""

from __future__ import annotations

from peer.base.recipe import DAMPED
from peer.learning.learner import has_own_step
from peer.plan import Plan
from peer.plan.methods import AUTO
from peer.plan.recipes import leaves_rate_open


def with_momentum_of(plan: Plan, learner: object) -> Plan:
    """Return a plan whose `outer_momentum` is this learner's. A user's step has none, since its
    rate was chosen without it."""
    return _without_default(plan) if has_own_step(learner) else plan


def with_momentum_alone(plan: Plan, learner: object) -> Plan:
    """Return a plan whose `outer_momentum` is that of this learner's model alone.

    [choice] A rate of the race needs none, since it was chosen by training alone. A plan that has
    it written is known by its damped optimiser. Any other rate may be timid, so the model alone
    gets the help that the federation has, which would otherwise count as a gain.
    """
    is_fitted = leaves_rate_open(plan) or plan.training.optimiser in DAMPED
    return _without_default(plan) if is_fitted else with_momentum_of(plan, learner)


def _without_default(plan: Plan) -> Plan:
    if plan.method != AUTO or plan.matching.outer_momentum is not None:
        return plan
    matching = plan.matching.model_copy(update={"outer_momentum": 0.0})
    return plan.model_copy(update={"matching": matching})
