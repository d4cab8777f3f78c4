"""Overload slows a federation, and never stops it."""

import asyncio

import pytest

from peer.storage.runs.rows import read_metrics
from tests.support.simulator.crowd import alarms, crowd, have_finished
from tests.support.simulator.processor import Processor
from tests.support.simulator.seams import simulated

pytestmark = [pytest.mark.ci, pytest.mark.timeout(400)]


def slow_processor(slowdown):
    return Processor(asyncio.get_running_loop(), slowdown)


def check_lockstep(world, sites):
    """Every site has run every round, and has missed nobody's answer."""
    assert alarms(world) == []
    for site in sites:
        rounds = [(row.t, row.missing) for row in read_metrics(site.state)]
        assert rounds == [(t, 0) for t in range(1, world.plan.rounds + 1)]


@pytest.mark.release
@pytest.mark.parametrize(
    ("size", "slowdown", "tickets"), [(30, 20, False), (8, 100, False), (20, 20, True)]
)
@simulated
async def test_peers_that_share_a_slow_processor_finish(tmp_path, size, slowdown, tickets):
    shared = slow_processor(slowdown)
    async with crowd(tmp_path, size, processor=shared, tickets=tickets) as (world, sites):
        await world.until(lambda: have_finished(sites), 900)
        check_lockstep(world, sites)


@pytest.mark.parametrize("size", [4, pytest.param(20, marks=pytest.mark.release)])
@simulated
async def test_a_starved_peer_blames_nobody_and_is_waited_for(tmp_path, size):
    async with crowd(tmp_path, size, network={"linger": 600}) as (world, sites):
        await world.until(lambda: sites[1].round)
        sites[1].host.processor = slow_processor(500)
        await world.until(lambda: have_finished(sites), 900)
        check_lockstep(world, sites)


@pytest.mark.release
@simulated
async def test_only_the_dead_are_declared_dead_under_overload(tmp_path):
    async with crowd(tmp_path, 24, processor=slow_processor(20)) as (world, sites):
        await world.until(lambda: all(site.round for site in sites), 600)
        # These are the root of the barrier's tree, and the two peers with others below them.
        victims = [site for site in sites if site.rounds.index < 3]
        for victim in victims:
            await victim.kill()
        await world.until(lambda: have_finished(sites), 900)
        assert all(site.round == 10 for site in sites if site not in victims)
        blamed = {line.partition(" peer ")[2].split()[0] for line in alarms(world)}
        assert blamed == {"0", "1", "2"}


@pytest.mark.release
@simulated
async def test_a_starved_peer_finishes_when_all_others_are_gone(tmp_path):
    async with crowd(tmp_path, 20) as (world, (starved, *others)):
        await world.until(lambda: starved.round)
        starved.host.processor = slow_processor(500)
        await world.wait(30)
        for site in others:
            await site.kill()
        await world.until(lambda: starved.round == 10, 590)
        starved.host.processor.slowdown = 1
        assert not starved.logged("did not deliver")
