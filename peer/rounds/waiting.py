"""How long a paced round waits for a slow device, and what a device makes up that has missed some.

The devices and the coordinator go by the same rules.
"""

from __future__ import annotations

from peer.plan import Plan
from peer.plan.tables.common import LEAST_MEMBERS

LEAST_PATIENCE = 2.0
"""[choice] Seconds that a round waits at any pace. A busy machine causes shorter delays."""
HURRIED_PATIENCE = 15.0
"""[choice] The most seconds that it waits while the rounds have no pauses."""


def has_exchanges(plan: Plan) -> bool:
    """Tell whether a device's rounds need anything of the others' rounds."""
    return not (plan.traits.is_alone or plan.epsilon)


def patience(plan: Plan, others_took: float, *, is_hurried: bool) -> float:
    """Return the seconds that a paced round waits for a device, once most others are ready.

    That is the pace. If the others themselves took longer, a device may take about three times as
    long as they did, so that a fleet of slow devices stays together.
    """
    seconds = max(plan.pace, LEAST_PATIENCE)
    if is_hurried:
        seconds = min(seconds, HURRIED_PATIENCE)
    # After the round's time-out, the others would wait a little in every further round.
    return min(max(seconds, 2 * others_took - seconds), 0.9 * plan.network.round_timeout)


def can_go_on(plan: Plan, ready: int, present: int) -> bool:
    """Tell whether the devices that are `ready` may leave the rest of those `present` behind.

    A single device would learn alone, and a masked sum needs three. A minority must not run ahead,
    because those that catch up go by the median round.
    """
    return ready >= (LEAST_MEMBERS if plan.by_sums else 2) and 2 * ready >= present


def missed_renewal(plan: Plan, finished: int, front: int) -> int | None:
    """Return the last round with a renewal after round `finished`, up to round `front`, if any."""
    periods = plan.periods
    if not periods.first <= front < periods.last:
        return None
    renewal = front - (front - periods.first) % periods.every
    return renewal if renewal > finished else None
