"""A resting federation costs little, and still notices deaths, returns and healed partitions."""

import asyncio
from contextlib import ExitStack, asynccontextmanager

import pytest

from peer.base.audit import FILE as AUDIT
from tests.support.simulator.seams import simulated
from tests.support.simulator.world import World

HOUR = 3600
WAYS = ["direct", "relayed", "by address"]
KEEP_ALIVES = 8 * 104 * HOUR / 15
"""Bytes an hour that the simulator lacks: TCP's probes of a device's eight connections."""


@asynccontextmanager
async def resting(folder, way="relayed", **keys):
    """Yield a world whose four sites have their models, and run their next round in a day."""
    keys = {"pace": 24 * HOUR, "rounds": 2, **keys}
    async with World(folder, tickets=way != "by address", keys=keys, min_peers=4) as world:
        sites = world.join(*"abcd", is_hidden=way == "relayed")
        await world.until(lambda: all(site.has_model for site in sites))
        await world.wait(250)
        yield world, sites


def all_count(sites, others):
    """Tell whether each site believes that so many others are alive."""
    return all(
        site.rounds and len(site.rounds.swarm.membership.living()) == others for site in sites
    )


async def check_costs(world, sites, seconds=600):
    before = [(site.host.moved, (site.state / AUDIT).stat().st_size) for site in sites]
    await world.wait(seconds)
    for site, (moved, audited) in zip(sites, before, strict=True):
        assert (site.host.moved - moved) * HOUR / seconds + KEEP_ALIVES < 3e6
        assert ((site.state / AUDIT).stat().st_size - audited) * HOUR / seconds < 1e5


@pytest.mark.ci("relayed")
@pytest.mark.parametrize("way", WAYS)
@simulated
async def test_rest_is_cheap_also_while_a_member_is_off(tmp_path, way):
    async with resting(tmp_path, way) as (world, sites):
        await check_costs(world, sites)
        assert not world.node.logged(" lost ")
        assert not any(site.logged(" dead") for site in sites)
        *others, absent = sites
        await absent.kill()
        await world.until(lambda: all_count(others, 2), 50)
        await world.wait(30)
        await check_costs(world, others)
        absent.start()
        await world.until(lambda: all_count(sites, 3), 10)


@simulated
async def test_rest_is_cheap_under_a_coordinator(tmp_path):
    async with resting(tmp_path, method="fedavg") as (world, sites):
        await check_costs(world, sites)


@pytest.mark.ci("direct")
@pytest.mark.parametrize("way", ["direct", "relayed"])
@simulated
async def test_rest_is_cheap_while_the_node_is_off(tmp_path, way):
    async with resting(tmp_path, way) as (world, sites):
        await world.node.kill()
        await world.wait(120)
        await check_costs(world, sites)
        world.node.start()
        await world.until(lambda: all_count(sites, 3), 30)
        await world.until(lambda: all(site.logged("found again") for site in sites), 20)
        newcomers = world.join("e")
        await world.until(lambda: all_count([*sites, *newcomers], 4), 10)


@pytest.mark.ci("direct")
@pytest.mark.parametrize("way", WAYS)
@simulated
async def test_a_silent_death_is_noticed_in_50_seconds_at_rest_and_in_16_at_work(tmp_path, way):
    async with resting(tmp_path, way) as (world, sites):
        *others, victim = sites
        await world.sent(victim, lambda header: header["kind"] == "pong")
        await world.wait(0.1)  # the worst moment: it has just answered a knock
        world.cut(victim)
        cut_at = world.now
        await world.until(lambda: world.node.logged(" lost "), 22)
        await world.until(lambda: all_count(others, 2), 50 - (world.now - cut_at))
        await world.wait(60)
        *others, victim = others
        with ExitStack() as work:
            for site in others:
                work.enter_context(site.rounds.swarm.transport.activity.working())
            await world.wait(20)
            world.cut(victim)
            await world.until(lambda: all_count(others, 1), 16)


@pytest.mark.ci("relayed-100")
@pytest.mark.parametrize(("way", "seconds"), [("relayed", 100), ("by address", HOUR + 100)])
@simulated
async def test_a_partition_at_rest_heals_within_a_minute(tmp_path, way, seconds):
    async with resting(tmp_path, way) as (world, sites):
        if way == "by address":
            await world.node.stop()
        world.cut(*sites[:2])
        await world.wait(seconds)
        assert all_count(sites[2:], 1)
        world.heal(*sites[:2])
        await world.until(lambda: all_count(sites, 3), 60)


@pytest.mark.ci("by address")
@pytest.mark.parametrize("way", ["relayed", "by address"])
@simulated
async def test_a_sleeper_declares_nobody_dead(tmp_path, way):
    async with resting(tmp_path, way) as (world, sites):
        sleeper = sites[0]
        for seconds in (3, 14, 130):
            for is_alert in (False, True):
                if is_alert:
                    sleeper.rounds.swarm.stir()
                await world.sent(sleeper, lambda header: header["kind"] == "ping")
                await sleeper.sleep(seconds)
                await world.until(lambda: all_count(sites, 3), 10)
                await world.wait(40)
        assert not sleeper.logged(" dead")


@simulated
async def test_a_node_that_has_slept_loses_nobody(tmp_path):
    async with resting(tmp_path, "direct") as (world, _):
        await world.node.sleep(60)
        await world.wait(60)
        assert not world.node.logged(" lost ")


@simulated
async def test_a_change_of_status_wakes_those_who_wait_at_rest(tmp_path):
    async with resting(tmp_path) as (_, sites):
        changing, *others = (site.rounds.swarm for site in sites)
        changing.set_status(changing.own.status.model_copy(update={"done": True}))
        async with asyncio.timeout(5):
            await asyncio.gather(*(swarm.changed(HOUR) for swarm in others))
        assert all(swarm.member(0).status.done for swarm in others)
