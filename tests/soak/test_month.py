"""Thirty virtual days of three sites: memory, tasks, sockets and disk stay level."""

import asyncio
import gc
import sys
from collections import deque
from typing import NamedTuple

import psutil
import pytest

from tests.support.simulator import tables
from tests.support.simulator.seams import simulated
from tests.support.simulator.status import bootstrap_status
from tests.support.simulator.world import World

HOUR = 3600
DAYS = 30


class Use(NamedTuple):
    memory: int  # bytes of the process, which holds all hosts
    blocks: int  # that Python has allocated
    tasks: int
    sockets: int
    device_disk: int  # bytes in the state of the device that is never restarted
    node_disk: int


def use_of(world):
    def size(machine):
        return sum(file.stat().st_size for file in machine.state.rglob("*") if file.is_file())

    gc.collect()
    return Use(
        memory=psutil.Process().memory_info().rss,
        blocks=sys.getallocatedblocks(),
        tasks=len(asyncio.all_tasks()),
        sockets=len(world.network.sockets),
        device_disk=size(world.sites["a"]),
        node_disk=size(world.node),
    )


async def live_a_day(world, day):
    """One table rolls on, one site is off for the night, and one has a mishap."""
    a, b, c = world.sites.values()
    a.write(tables.rows_of("a", 120 + 4 * day)[-120:])
    await world.wait(8 * HOUR)
    assert a.common.digest == b.common.digest == c.common.digest
    assert (await world.node.run(bootstrap_status(world.node.state))).code == 0
    await (c.stop() if day % 2 else c.kill())
    world.cut(b)
    await b.sleep(HOUR)
    world.heal(b)
    await world.wait(15 * HOUR)
    c.start()


@pytest.mark.release
@pytest.mark.timeout(3 * HOUR)
@simulated
async def test_a_month_leaves_nothing_behind(tmp_path):
    async with World(tmp_path, min_peers=3) as world:
        world.log = deque(maxlen=100)
        a, _ = world.join("a", "b")
        world.join("c", is_hidden=True)
        uses = []
        for day in range(DAYS):
            await live_a_day(world, day)
            uses.append(use_of(world))
            print(f"day {day + 1}: round {a.round}, fit {a.common.serial}, {uses[-1]}", flush=True)
        assert a.common.serial >= DAYS
    # Logs are cut back every few days, so the peaks of ten days are compared.
    middle = Use(*map(max, *uses[10:20]))
    last = Use(*map(max, *uses[20:]))
    assert last.memory < middle.memory + 8e6
    assert last.blocks < 1.01 * middle.blocks
    assert last.tasks <= middle.tasks + 10
    assert last.sockets <= middle.sockets + 10
    assert last.device_disk < 1.2 * middle.device_disk
    assert last.node_disk < 1.2 * middle.node_disk
