"""Which of a device's notices mean that its learning is stuck. The device and all observers go by
this one rule, so that `peer health --ready` and the status commands agree."""

from __future__ import annotations

from typing import Final

from peer.base.condition import BLOCKING, Cause
from peer.network.wire.conditions import ToldCondition, ToldNotice
from peer.plan import Plan
from peer.plan.tables.common import LEAST_MEMBERS

MEETING: Final = 30.0
"""[choice] Seconds that running devices may take to find each other."""
RETRYING: Final = 300.0
"""[choice] Seconds for which a lost fit may be tried again before it counts as failing."""
_AT_ONCE: Final = BLOCKING | {
    Cause.AWAITS_COMPANY,
    Cause.AWAITS_COORDINATOR,
    Cause.AWAITS_LISTED,
    Cause.BUDGET_SPENT,
    Cause.HANGS,
    Cause.TOO_SLOW,
}


def stuck_causes(
    plan: Plan | None, condition: ToldCondition, now: float, *, has_begun: bool
) -> list[str]:
    """Return the causes that keep a running device from learning at `now` Unix seconds.

    `plan` is None while it has none. A federation `has_begun` once it has had enough members.
    """
    needs_sums = plan is not None and plan.by_sums and plan.places >= LEAST_MEMBERS

    def is_stuck(notice: ToldNotice) -> bool:
        match notice.cause:
            case Cause.AWAITS_START:
                return has_begun and now >= notice.since + MEETING
            case Cause.AWAITS_THREE:  # sites that share models learn without sums too
                return needs_sums and has_begun and now >= notice.since + MEETING
            case Cause.FIT_FAILED:  # an attempt that began in time may take as long as it needs
                attempt = condition.notice(Cause.FITTING)
                return (now if attempt is None else attempt.since) >= notice.since + RETRYING
        return notice.cause in _AT_ONCE

    return [notice.cause for notice in condition.notices if is_stuck(notice)]
