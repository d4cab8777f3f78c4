"""Whose rows the common models hold and since when, in words."""

from __future__ import annotations

from peer.base.condition import Cause
from peer.metrics.formatting import clock_time, peer_names
from peer.observing.federation_log import FederationLog
from peer.observing.findings import PAUSED
from peer.observing.presence import GONE, Presence
from peer.plan.tables.common import LEAST_MEMBERS

_HOLD_UPS = (PAUSED, Cause.AWAITS_COMPANY, Cause.AWAITS_CONTRIBUTORS, Cause.AWAITS_THREE)


def fit_lines(log: FederationLog) -> list[str]:
    """Return a sentence for each fit that members hold, and one about those that have none."""
    plan = log.plan
    fits = log.fits()
    lines: list[str] = []
    for fit, holders in fits.items():
        are_gone = all(log.presence(index) in GONE for index in holders)
        if lines and are_gone:
            continue  # they get the newer models when they return
        may_be_old = lines or (are_gone and holders != log.members)
        where = f" at {peer_names(plan, holders)}" if may_be_old else ""
        since = "" if fit.since is None else f" since {clock_time(fit.since)}"
        givers = peer_names(plan, fit.members, most=20)
        line = f"The common models{where} hold the rows of {givers}{since}"
        if fit.dropped:
            line += f"; {peer_names(plan, fit.dropped)} took part in only some of the fit's sums"
        outside = [index for index in log.members if index not in fit.members]
        if outside and not lines:
            line += f"; they were fitted without {peer_names(plan, outside)}"
            if plan.epsilon:
                line += ". Another fit needs a higher total: bootstrap change --epsilon"
        lines.append(line)
    if lines:
        lines += _next_fit_lines(log)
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


def _next_fit_lines(log: FederationLog) -> list[str]:
    """Return when a changed table would be learned, unless a finding says why it would not."""
    plan = log.plan
    absent = [index for index in log.members if not log.sighting(index).takes_part]
    is_held_up = any(found.cause in _HOLD_UPS for found in log.findings) or absent == log.members
    if not plan.rolls or plan.epsilon or log.is_over or log.trouble or is_held_up:
        return []
    renewal = plan.periods.end_of(log.round + 1)
    line = f"If a table changes, that calls for a new fit at the next renewal, in round {renewal}"
    if len(log.members) - len(absent) >= LEAST_MEMBERS:
        newest = next(iter(log.fits()))
        absent = [index for index in absent if index in newest.members]
    if absent:
        line += f"; the fit may have to wait for {peer_names(plan, absent)}"
    return [line]
