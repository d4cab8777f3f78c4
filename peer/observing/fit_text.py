"""Whose rows the common models hold and since when, in words."""

from __future__ import annotations

from peer.base.condition import Cause
from peer.metrics.formatting import clock_time, peer_names
from peer.observing.federation_log import FederationLog
from peer.observing.presence import GONE, Presence


def fit_lines(log: FederationLog) -> list[str]:
    """Return a sentence for each fit that members hold, and one about those that have none."""
    plan = log.plan
    fits = log.fits()
    lines: list[str] = []
    for fit, holders in fits.items():
        if lines and all(log.presence(index) in GONE for index in holders):
            continue  # they get the newer models when they return
        where = f" at {peer_names(plan, holders)}" if lines else ""
        since = "" if fit.since is None else f" since {clock_time(fit.since)}"
        givers = peer_names(plan, fit.members, most=20)
        line = f"The common models{where} hold the rows of {givers}{since}"
        outside = [index for index in log.members if index not in fit.members]
        if outside and not lines:
            line += f"; they were fitted without {peer_names(plan, outside)}"
            if plan.epsilon:
                line += ". Another fit needs a higher total: bootstrap change --epsilon"
        lines.append(line)
    is_held_up = any(found.cause == Cause.AWAITS_CONTRIBUTORS for found in log.findings)
    if lines and plan.rolls and not is_held_up and not plan.epsilon and not log.is_over:
        renewal = plan.periods.end_of(log.round + 1)
        lines.append(
            f"If a table changes, that calls for a new fit at the next renewal, in round {renewal}"
        )
    without = [
        index
        for index in log.members
        if (told := log.sighting(index).condition) is not None
        and told.fit is None
        and log.presence(index) in (Presence.ALIVE, Presence.FINISHED)
    ]
    if without and fits:
        lines.append(f"There are no common models at {peer_names(plan, without)}")
    elif without and plan.epsilon:
        lines.append("There are no common models")
    return lines
