"""A peer's return is told as one, however long its start takes."""

import pytest

from peer.observing.federation_log import FederationLog
from peer.observing.presence import Presence
from peer.plan import Plan


@pytest.mark.parametrize("between", [[], [Presence.JOINING], [Presence.SUSPECT]])
def test_a_dead_peer_is_back_whatever_was_seen_of_its_start(between):
    log = FederationLog(Plan(n=2))
    states = [Presence.JOINING, Presence.ALIVE, Presence.DEAD, *between, Presence.ALIVE]
    told = []
    for presence in [*states, Presence.SUSPECT, Presence.ALIVE]:
        log.see(0, presence)
        if presence is Presence.ALIVE:
            told.append(log.events[-1].text)
    assert told == ["is here", "is back", "answers again"]
