"""How many devices a plan's round needs. The devices wait by this rule, and status judges by it."""

from __future__ import annotations

import math
from typing import Final

from peer.base.quorum import Quorum
from peer.plan.periods import OPEN
from peer.plan.plan import Plan
from peer.plan.tables.common import LEAST_MEMBERS

TIME_OUTS_ALONE: Final = 12
"""[choice] Round time-outs for which a device waits for company. By default they are two hours,
which outlast a router's restart or a mobile link's dead spot."""


def quorum_of_round(plan: Plan, t: int) -> Quorum:
    """Return the devices that round t needs, once the federation has begun.

    A round that a device runs alone is lost to the federation. After round T, open rounds also
    fade, so a night offline would replace all that the device has learned with others.
    """
    if t > plan.last or plan.epsilon or plan.traits.is_alone:
        return Quorum(1)
    return Quorum(LEAST_MEMBERS if plan.by_sums and plan.n != 2 else 2)


def longest_rest(plan: Plan) -> float:
    """Return the seconds after which a device without company ends. Rounds without an end have no
    such limit, and paced ones allow for as long as they all take."""
    if plan.until == OPEN:
        return math.inf
    return max(TIME_OUTS_ALONE * plan.network.round_timeout, plan.pace * plan.last)
