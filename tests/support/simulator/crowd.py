"""Worlds with many sites, which have as little to learn as possible."""

import asyncio
import re
from collections import Counter, deque
from contextlib import asynccontextmanager
from types import SimpleNamespace

from peer.plan import NetworkPlan
from tests.support.simulator.world import World

PLAIN = {
    "method": "panm-grad",
    "matching": {"l": 5, "k": 2},
    "final": None,
    "network": None,
    "min_peers": None,
    "pace": None,
    "until": None,
    "adaptive": None,
    "rounds": 10,
}
"""Rounds in lockstep and without pauses, under the default time-outs."""
_ALARM = re.compile(r" dead\b| lost in round|nobody answers|cannot be reached|did not deliver")


@asynccontextmanager
async def crowd(folder, size, *, tickets=False, processor=None, **keys):
    """Yield a world, and its sites just after their start. All hosts share the `processor`."""
    if "network" in keys:
        keys["network"] = NetworkPlan(**keys["network"]).model_dump(exclude_none=True)
    async with World(folder, tickets=tickets, keys=PLAIN | {"n": size} | keys) as world:
        world.log = deque()
        # Each health file would count the tasks of all hosts, which takes most of the time.
        uncounted = SimpleNamespace(**vars(asyncio) | {"all_tasks": set})
        world.patch.setattr("peer.runtime.health.vitals.asyncio", uncounted)
        world.node.host.processor = processor
        sites = world.join(*(f"s{number}" for number in range(size)), rows=40, processor=processor)
        try:
            yield world, sites
        finally:
            if processor is not None:  # or they would take too long to stop
                processor.slowdown = 0.01


def alarms(world):
    """Return the lines of all logs that take a peer for dead, unreachable or overdue."""
    return [line for _, line in world.log if _ALARM.search(line)]


def count_messages(world):
    """Return a counter of all messages from now on, by their kind."""
    sent = Counter()
    world.network.rules.append(lambda _, header: sent.update([header["kind"]]))
    return sent


def have_finished(sites):
    return not any(site.is_running for site in sites)
