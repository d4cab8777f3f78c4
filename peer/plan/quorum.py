"""How many devices a plan's round needs. The devices wait by this rule, and status judges by it."""

from __future__ import annotations

from peer.base.quorum import Quorum
from peer.plan.periods import OPEN
from peer.plan.plan import Plan
from peer.plan.tables.common import LEAST_MEMBERS


def quorum_of_round(plan: Plan, t: int) -> Quorum:
    """Return the devices that round t needs, once the federation has begun.

    [choice] Open rounds after round T fade: a device that is offline for a night would replace all
    that it has learned with others by what it can learn alone.
    """
    if plan.until != OPEN or t <= plan.rounds or plan.epsilon or plan.traits.is_alone:
        return Quorum(1)
    return Quorum(LEAST_MEMBERS if plan.by_sums and plan.n != 2 else 2)
