"""Nobody waits for the slowest device, and status names it."""

import json
import math
from functools import partial

import pytest

from peer.rounds.live.gossip import GossipRounds
from peer.storage.checkpoint import usable_checkpoint
from peer.storage.run_directory import HEALTH
from peer.storage.runs.rows import read_topology
from tests.support.simulator.seams import simulated
from tests.support.simulator.status import peer_status
from tests.support.simulator.world import World

WAYS = {"auto": {}, "cfl": {"method": "cfl"}, "sums": {"share": "sums", "min_peers": 4}}
every_way = pytest.mark.parametrize("way", WAYS)


def world_of(folder, way, **keys):
    without_fits = {"final": {"sums": False, "groups": False}, "min_peers": 4}
    return World(folder, keys=without_fits | WAYS[way] | keys)


async def fleet_in(world, names="abcd"):
    sites = world.join(*names)
    await world.until(lambda: all(site.has_model for site in sites))
    return sites


async def named(world):
    """Return the exit code of status, and the causes of its findings by device."""
    said = await world.status()
    names = {peer["index"]: peer["name"] for peer in said.summary["peers"]}
    findings = said.summary["findings"]
    return said.code, {names[i]: found["cause"] for found in findings for i in found["peers"]}


def is_ready(site):
    return json.loads((site.state / HEALTH).read_text())["ready"]


def is_averaged(site, others):
    if "took_part" in site.row.notes:
        return site.row.notes["took_part"]
    return any(site.rounds.index in read_topology(other.state)[-1].neighbours for other in others)


@pytest.mark.ci("inf-hangs-cfl")
@every_way
@pytest.mark.parametrize(("seconds", "cause"), [(30, "too-slow"), (math.inf, "hangs")])
@simulated
async def test_a_slow_device_costs_at_most_a_tenth_of_the_rounds(tmp_path, way, seconds, cause):
    async with world_of(tmp_path, way, pace=3) as world:
        *others, slow = await fleet_in(world)
        before = others[0].round
        slow.slow_down(seconds)
        await world.wait(60)
        rounds = min(site.round for site in others) - before
        print(f"{rounds} of 20 rounds")
        assert rounds >= 18
        assert await named(world) == (1, {"d": cause})
        assert [*map(is_ready, (*others, slow))] == [True, True, True, False]
        assert peer_status(slow.state).code == 1
        if seconds < math.inf:
            await world.until(lambda: usable_checkpoint(slow.state).t > before, 120)

        slow.recover()
        await world.wait(20)
        assert await named(world) == (0, {})
        assert is_ready(slow)
        assert is_averaged(slow, others)


@pytest.mark.release
@pytest.mark.parametrize("way", ["auto", "sums"])
@pytest.mark.parametrize("seconds", [30, math.inf])
@simulated
async def test_a_device_that_does_not_step_aside_is_passed_over(tmp_path, way, seconds):
    async with world_of(tmp_path, way, pace=3) as world:
        slow, *others = await fleet_in(world)
        # As if it hung outside its rounds, it neither watches itself nor makes up rounds.
        slow.rounds._lateness._look_at = lambda _: None
        slow.rounds._keep_up = partial(GossipRounds._keep_up, slow.rounds)
        before = others[0].round
        slow.slow_down(seconds)
        await world.wait(61)
        assert min(site.round for site in others) - before >= 18
        assert await named(world) == (1, {"a": "too-slow"})
        assert all(map(is_ready, others))

        slow.recover()
        await world.wait(30)
        assert await named(world) == (0, {})
        assert is_averaged(slow, others)


@pytest.mark.release
@every_way
@simulated
async def test_the_first_rounds_go_on_without_a_hanging_device(tmp_path, way):
    async with world_of(tmp_path, way, rounds=12) as world:
        *others, slow = world.join(*"abcd")
        await world.sent(slow, lambda _: slow.round)
        slow.hang()
        await world.until(lambda: all(site.has_model for site in others), 30)
        await world.wait(40)
        assert await named(world) == (1, {"d": "hangs"})

        slow.recover()
        await world.wait(60)
        assert slow.has_model
        assert others[0].round <= 13
        assert await named(world) == (0, {})
        await world.wait(2 * world.plan.pace)
        assert is_averaged(slow, others)


@pytest.mark.release
@every_way
@simulated
async def test_a_fleet_that_is_slower_than_its_pace_stays_together(tmp_path, way):
    async with world_of(tmp_path, way, pace=3, renew=3) as world:
        sites = await fleet_in(world)
        for site, seconds in zip(sites, (20, 22, 25, 35), strict=True):
            site.slow_down(seconds)
        for _ in range(8):
            await world.wait(25)
            assert await named(world) == (0, {})
            assert is_averaged(sites[-1], sites[:-1])
        assert sites[0].round >= 8
        assert not any(site.logged("go on without") for site in sites)


@pytest.mark.ci("cfl")
@every_way
@simulated
async def test_a_first_step_that_hangs_everywhere_is_told(tmp_path, way):
    async with world_of(tmp_path, way, pace=3) as world:
        sites = world.join(*"abcd")
        for site in sites:
            site.hang()
        await world.wait(80)
        assert await named(world) == (1, dict.fromkeys("abcd", "hangs"))


@pytest.mark.release
@every_way
@simulated
async def test_a_fleet_whose_first_step_is_very_slow_comes_together(tmp_path, way):
    async with world_of(tmp_path, way, pace=3, rounds=12) as world:
        sites = world.join(*"abcd")
        for site, seconds in zip(sites, (60, 62, 65, 70), strict=True):
            site.slow_down(seconds)
        await world.until(lambda: all(site.round >= 5 for site in sites), 900)
        assert await named(world) == (0, {})
        assert is_averaged(sites[-1], sites[:-1])


@pytest.mark.ci("auto")
@every_way
@simulated
async def test_a_device_that_keeps_a_long_pace_is_waited_for(tmp_path, way):
    async with world_of(tmp_path, way) as world:
        *others, slow = await fleet_in(world)
        slow.slow_down(40)
        await world.until(lambda: slow.round == others[0].round == 5, 700)
        assert is_averaged(slow, others)


@pytest.mark.parametrize(("way", "pace"), [("auto", 0), ("cfl", 0), ("sums", 3)])
@simulated
async def test_status_names_the_device_that_a_round_must_wait_for(tmp_path, way, pace):
    async with world_of(tmp_path, way, pace=pace, min_peers=3) as world:
        *others, slow = await fleet_in(world, "abc")
        slow.hang()
        await world.wait(70)
        assert others[0].round <= slow.round + 1
        assert await named(world) == (1, {"c": "hangs"})


@pytest.mark.release
@every_way
@simulated
async def test_a_device_that_hangs_through_an_edit_is_named_as_hanging(tmp_path, way):
    async with world_of(tmp_path, way, pace=3) as world:
        *others, slow = await fleet_in(world)
        slow.hang()
        await world.wait(5)
        world.edit_plan(training={"lr": 0.02})
        for _ in range(2):
            before = others[0].round
            await world.wait(74)
            assert others[0].round > before + 10
            assert await named(world) == (1, {"d": "hangs"})
            assert not is_ready(slow)

        slow.recover()
        await world.wait(30)
        assert await named(world) == (0, {})
        assert slow.rounds.plan.training.lr == 0.02
        assert is_averaged(slow, others)


@simulated
async def test_fits_go_on_beside_a_hanging_device(tmp_path):
    async with World(tmp_path, keys={"pace": 30}) as world:
        a, _, c = await fleet_in(world, "abc")
        c.hang()
        await world.wait(90)
        for count, name in enumerate("de", 4):
            world.join(name)
            await world.until(lambda count=count: len(a.common.members) == count)
