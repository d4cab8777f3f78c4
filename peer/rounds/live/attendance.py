"""Whether enough other devices are present for a peer's rounds, and its notices if not."""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Callable

from peer.base.condition import Cause
from peer.metrics.formatting import duration
from peer.network.security.member_list import ListedCredentials
from peer.plan.quorum import longest_rest, quorum_of_round
from peer.plan.tables.common import LEAST_MEMBERS
from peer.rounds.live.context import LOOK, PeerContext
from peer.rounds.live.service import Service

log = logging.getLogger(__name__)

ACQUAINTANCE = 3.0
"""Seconds in which a peer that comes to a running federation surely hears of all its members."""


def has_company(context: PeerContext, t: int) -> bool:
    """Tell whether enough devices are present for a peer's round t."""
    # A device that has stepped aside announces the horizon as its first round.
    present = len(context.swarm.known(max(t, context.plan.horizon - 1))) + 1
    return quorum_of_round(context.plan, t).is_met(present)


async def watch_attendance(
    context: PeerContext, service: Service, on_change: Callable[[], None]
) -> None:
    """Keep a peer's notices true, also in the pause between two rounds; never returns."""
    acquainted_at = time.monotonic() + ACQUAINTANCE
    try:
        while True:
            if (left := acquainted_at - time.monotonic()) <= 0:
                _note_company(context)
                service.note_attendance()
            await context.swarm.changed(left if left > 0 else LOOK)
            on_change()
    finally:
        context.state.condition.clear(Cause.AWAITS_COMPANY)


def _note_company(context: PeerContext) -> None:
    condition = context.state.condition
    t = context.swarm.own.status.finished + 1
    # Without the relays of tickets, a coordinator may reach devices that do not reach each other.
    has_relays = isinstance(context.credentials, ListedCredentials)
    is_unknown = context.plan.traits.is_central and not has_relays
    has_begun = context.swarm.own.status.reached > 0
    if has_company(context, t) or is_unknown or not has_begun:
        condition.clear(Cause.AWAITS_COMPANY)
        return
    text = "no other device is present; resting until one is"
    if quorum_of_round(context.plan, t).least == LEAST_MEMBERS:
        text = f"sums need {LEAST_MEMBERS} devices; resting until so many are present"
    if math.isfinite(limit := longest_rest(context.plan)):
        text += f", for at most {duration(limit)}"
    if condition.note(Cause.AWAITS_COMPANY, text):
        log.info("%s", text)
