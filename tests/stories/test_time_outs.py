"""What a fault costs in seconds and in time-outs, which only virtual time can tell.

Tests of real processes in `tests/peer` have the same faults, and judge what comes of them.
"""

import asyncio
import json
from contextlib import AsyncExitStack

import pytest

from peer.errors import RefusedError
from peer.network.transport.link import LONGEST_GRACE
from peer.network.wire.messages import Await, Members, Model, Pull
from peer.storage.runs.rows import read_metrics
from tests.peer.network.test_hostile import (
    NEVER_DELIVER,
    REQUEST_TIMEOUT,
    ROUND_TIMEOUT,
    cut,
    trickle,
)
from tests.peer.network.transport.test_transport import opened
from tests.support.adversary import Gate, battle_plan
from tests.support.live_federation import longest_allowed, small
from tests.support.simulated_adversary import make_hostile
from tests.support.simulator.seams import simulated
from tests.support.simulator.world import World

pytestmark = pytest.mark.ci

ONE_STEP = {"batch": 60, "epochs": 1}


def world_of(plan, folder):
    """Return a world without tickets, whose plan deals the data."""
    world = World(folder, tickets=False)
    world.plan = plan
    return world


def join(world, names):
    sites = [world.invite(name) for name in names]
    for site in sites:
        del site.settings["data"]
        site.start()
    return sites


async def to_the_end(world, sites):
    await world.until(lambda: not any(site.is_running for site in sites), 600)
    assert [site.round for site in sites] == [world.plan.rounds] * len(sites)


def longest_round(sites):
    return max(row.seconds.round for site in sites for row in read_metrics(site.state))


@pytest.mark.parametrize("wire", [cut, trickle])
@simulated
async def test_one_that_lives_but_never_delivers_costs_one_round_timeout(wire, tmp_path):
    """And no more, for being slow is no offence; one that forges is left out after two rounds."""
    chosen = [
        (misdeed, its_wire) for misdeed, its_wire in NEVER_DELIVER if its_wire in (None, wire)
    ]
    enemies = {f"enemy{number}": enemy for number, enemy in enumerate(chosen)}
    # A wire that trickles earns a grace by its late pongs. Were that longer than the round's
    # time-out, honest peers that grant it would seem overdue to each other.
    grace = LONGEST_GRACE if wire is trickle else 0
    patience = ROUND_TIMEOUT + grace
    plan = battle_plan(3 + len(enemies), 4, request_timeout=REQUEST_TIMEOUT, round_timeout=patience)
    async with world_of(plan, tmp_path) as world:
        make_hostile(world, enemies)
        *_, forger = join(world, enemies)
        sites = join(world, "abc")
        await to_the_end(world, sites)
    for site in sites:
        rows = read_metrics(site.state)
        # The wire and the forger spoil the first round already. The peer behind the wire is asked
        # no more once it is found unreachable, which one that trickles is not.
        missing = [row.missing for row in rows]
        assert missing in ([[2, 5, 4, 4]] if wire is trickle else [[2, 5, 3, 3], [2, 5, 4, 3]])
        seconds = [row.seconds.round for row in rows]
        assert max(seconds) < patience + REQUEST_TIMEOUT + grace + 0.5
        # From then on each of them is given the time of one answer to a probe and one to a pull.
        assert max(seconds[2:]) < patience
        left_out = [read_metrics(forger.state)[0].index]
        assert [row.notes.get("left_out") for row in rows] == [None, None, left_out, left_out]
        counted = json.loads((site.state / "traffic.json").read_text())["faults"]
        assert (counted["overdue"], counted["content"], counted["left-out"]) == (4, 2, 1)
        assert len(site.logged(f"did not deliver in {patience:g} s")) == 4
        assert len(site.logged("contradicts its sketch")) == 2
        assert len(site.logged("left out of exchanges for 7")) == 1
        unreachable = len(site.logged("is alive, but nobody answers"))
        assert unreachable == (1 if wire is cut else 0)
        assert len(site.logged("WARNING")) == 4 + 2 + unreachable


@pytest.mark.parametrize(
    ("fault", "n", "lost"),
    [
        ("kill", 3, 1),
        ("standstill", 3, 1),
        ("kill with the node", 4, 2),
        pytest.param("kill", 12, 5, marks=pytest.mark.release),
    ],
)
@simulated
async def test_the_dead_hold_up_a_round_only_until_they_are_noticed(fault, n, lost, tmp_path):
    plan = small(n=n, rounds=24, training=ONE_STEP)
    async with world_of(plan, tmp_path) as world:
        sites = join(world, [f"s{number}" for number in range(n)])
        victims, others = sites[:lost], sites[lost:]
        for site in sites:
            site.host.training = 0.5
        await world.until(lambda: min(site.round for site in sites) >= 3)
        usual = max(read_metrics(site.state)[2].seconds.round for site in sites)
        if fault == "kill with the node":
            await world.node.kill()
        for victim in victims:
            if fault == "standstill":
                victim.suspend()
            else:
                await victim.kill()
        await world.until(lambda: min(site.round for site in others) >= 10)
        for victim in victims:
            if fault == "standstill":
                victim.resume()
            else:
                victim.start()
        await to_the_end(world, sites)
    assert 2 * usual < longest_round(others) <= longest_allowed(plan)


@simulated
async def test_a_peer_that_trains_stops_soon_and_the_others_know_at_once(tmp_path):
    async with world_of(small(n=2, matching={}, training=ONE_STEP), tmp_path) as world:
        stays, goes = join(world, "ab")
        await world.until(lambda: stays.round and goes.round)
        stays.slow_down(600)
        goes.slow_down(600)
        await world.wait(10)
        asked = world.now
        await goes.stop()
        await world.until(lambda: stays.logged(" left"), 2)
        assert not stays.logged("suspected")
        await stays.stop()
        assert world.now - asked < 10


@pytest.mark.parametrize("names", ["", "ab"])
@simulated
async def test_the_node_stops_at_once(names, tmp_path):
    async with world_of(small(n=2, matching={}, training=ONE_STEP), tmp_path) as world:
        sites = join(world, names)
        await world.wait(0.1)
        await world.until(lambda: all(site.round for site in sites))
        asked = world.now
        await world.node.stop()
        assert world.now - asked < 2


@simulated
async def test_floods_keep_no_model_from_another_for_long(tmp_path):
    plan = battle_plan(2, 2, round_timeout=3600.0)
    gate = Gate()
    async with world_of(plan, tmp_path) as world, AsyncExitStack() as stack:
        make_hostile(world, {"holder": (gate, None)})
        victim, _ = join(world, ["victim", "holder"])
        await world.until(gate.reached.is_set)
        record = victim.peer._recipients.swarm.own.record

        async def stranger():
            transport = await stack.enter_async_context(opened())
            transport.introduce(sender="", plan=plan.digest)
            return transport

        async def flood(address, request, times):
            transport = await stranger()
            asking = [
                transport.request(address, request, timeout=90, max_payload=2**24)
                for _ in range(times)
            ]
            return await asyncio.gather(*asking, return_exceptions=True)

        floods = asyncio.gather(
            *(flood(record.control, Await(round=10**9, wait=60.0), 20) for _ in range(20)),
            *(flood(record.data, Pull(round=10**9, staleness=0, wait=60.0), 20) for _ in range(20)),
            *(flood(record.control, Members(), 200) for _ in range(5)),
        )
        await world.wait(0.5)
        other = await stranger()
        began = world.now
        pull = Pull(round=1, staleness=0, wait=0.0)
        while True:
            try:
                reply, _ = await other.request(record.data, pull, timeout=5, max_payload=2**24)
                break
            except RefusedError:
                assert world.now - began < 15
                await world.wait(0.2)
        assert isinstance(reply, Model)
        answers = [answer for flood in await floods for answer in flood]
        assert any("too many wait" in str(answer) for answer in answers)
