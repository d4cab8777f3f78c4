"""A peer among many does no more than one among a few, and the promises hold for it as well."""

import asyncio
import math
import random
from collections import Counter

import pytest

from peer.network.swarm.member_log import LINES
from peer.storage.runs.rows import read_metrics, read_topology
from tests.stories.test_overload import check_lockstep
from tests.stories.test_rest import all_count
from tests.stories.test_slow_devices import named
from tests.support.simulator.crowd import alarms, count_messages, crowd, have_finished
from tests.support.simulator.processor import Processor
from tests.support.simulator.seams import simulate, simulated

OPEN = {"rounds": 2, "until": "open"}

pytestmark = [pytest.mark.ci, pytest.mark.timeout(400)]


def by_index(sites):
    return sorted(sites, key=lambda site: site.rounds.index)


async def all_reach(world, sites, t):
    await world.until(lambda: all(site.round >= t for site in sites))


def costs_among(size, folder):
    """Return what a peer sends in a second of rounds and of rest, and its connections in rounds."""

    async def story():
        async with crowd(folder, size, rounds=8, until="open", pace=3600) as (world, sites):
            sent = count_messages(world)

            async def rates(wait):
                began, moved = world.now, sum(site.host.moved for site in sites)
                sent.clear()
                await wait
                moved = sum(site.host.moved for site in sites) - moved
                return [amount / size / (world.now - began) for amount in (sent.total(), moved)]

            await all_reach(world, sites, 1)
            for site in sites:
                site.slow_down(3)
            found = {}
            found["messages"], found["bytes"] = await rates(all_reach(world, sites, 8))
            hosts = Counter(own.host for own in world.network.sockets if not own.closed)
            found["connections"] = sum(hosts[site.host] for site in sites) / size
            await world.wait(40)
            found["resting messages"], found["resting bytes"] = await rates(world.wait(90))
            assert alarms(world) == []
            assert len(sites[0].logged(" joined")) <= LINES
            print(size, {name: round(amount, 2) for name, amount in found.items()})
            return found

    folder.mkdir()
    return simulate(story)


@pytest.mark.timeout(1800)
@pytest.mark.release
def test_a_peer_among_300_costs_about_as_much_as_among_20(tmp_path):
    few, many = (costs_among(own, tmp_path / str(own)) for own in (20, 300))
    assert [name for name in few if many[name] > 1.5 * few[name]] == []


@pytest.mark.release
@pytest.mark.parametrize(("is_working", "seconds"), [(False, 50), (True, 16)])
@simulated
async def test_all_notice_a_silent_death_as_soon_as_a_few_do(tmp_path, is_working, seconds):
    async with crowd(tmp_path, 40, pace=3600, **OPEN) as (world, sites):
        await all_reach(world, sites, 2)
        await world.wait(40)
        *others, victim = sites
        for site in others if is_working else ():
            site.rounds.swarm.transport.activity.stir(100)
        await world.sent(victim, lambda header: header["kind"] == "pong")
        await world.wait(0.1)
        world.cut(victim)
        await world.until(lambda: all_count(others, 38), seconds)
        world.heal(victim)
        await world.until(lambda: all_count(sites, 39), 60)


@pytest.mark.release
@simulated
async def test_a_frozen_loop_is_noticed_although_its_zeromq_greets(tmp_path):
    async with crowd(tmp_path, 20) as (world, (frozen, *others)):
        await world.until(lambda: frozen.round)
        held = frozen.host.processor = Processor(world.loop, 1)
        held._step_after = lambda _: None
        try:
            await world.until(lambda: all(site.round == 10 for site in others), 120)
        finally:
            del held._step_after
            held._step_after(0)


@pytest.mark.release
@simulated
async def test_all_hear_of_a_departure_and_of_the_return(tmp_path):
    async with crowd(tmp_path, 30, pace=3600, **OPEN) as (world, sites):
        await all_reach(world, sites, 2)
        await world.wait(40)
        world.patch.setattr("peer.network.swarm.rendezvous.WITNESSES", 0)  # as if among hundreds
        await sites[0].stop()
        await world.until(lambda: all_count(sites[1:], 28), 10)
        sites[0].start()
        await world.until(lambda: all_count(sites, 29), 10)
        assert alarms(world) == []


@pytest.mark.release
@simulated
async def test_the_halves_of_a_crowd_go_on_and_meet_again(tmp_path):
    async with crowd(tmp_path, 36, pace=20, **OPEN) as (world, sites):
        await all_reach(world, sites, 2)
        await world.node.stop()
        world.cut(*sites[:18])
        await world.until(lambda: all_count(sites, 17), 60)
        await all_reach(world, sites, 4)
        world.heal(*sites[:18])
        await world.until(lambda: all_count(sites, 35), 60)


@pytest.mark.release
@pytest.mark.parametrize("slow", [0, 2, 23], ids=["root", "branch", "leaf"])
@simulated
async def test_nobody_drops_a_snapshot_that_a_straggler_needs(tmp_path, slow):
    # With so few exchanges, only the barrier holds the others back.
    keys = {"method": "random", "matching": {"l": 1, "k": 1}, "network": {"history": 2}}
    async with crowd(tmp_path, 24, **keys) as (world, sites):
        for site in sites:
            site.slow_down(0.2)
        await all_reach(world, sites, 1)
        by_index(sites)[slow].slow_down(2)
        await world.until(lambda: have_finished(sites), 30)
        check_lockstep(world, sites)


@pytest.mark.release
@pytest.mark.parametrize("late", [0, 1, 5, 23])
@simulated
async def test_all_leave_at_once_when_the_last_has_written_its_model(tmp_path, late):
    async with crowd(tmp_path, 24, rounds=2) as (world, sites):
        await world.until(lambda: all(site.rounds for site in sites))
        by_index(sites)[late].host.work = 0.5
        await world.until(lambda: any(not own.is_running and own.host.work == 0.5 for own in sites))
        await world.until(lambda: have_finished(sites), 2)
        check_lockstep(world, sites)


@pytest.mark.release
@pytest.mark.parametrize("seed", range(3))
@simulated
async def test_a_farewell_may_overtake_the_last_answer(tmp_path, seed):
    rng = random.Random(seed)
    async with crowd(tmp_path, 24, rounds=2, tickets=not seed) as (world, sites):
        for site in sites:
            site.host.latency = rng.uniform(0.005, 0.08)
        await all_reach(world, sites, 2)
        await world.until(lambda: have_finished(sites), 6)
        check_lockstep(world, sites)


@pytest.mark.release
@simulated
async def test_peers_that_stop_together_are_not_taken_for_dead(tmp_path):
    async with crowd(tmp_path, 24, pace=3600, **OPEN) as (world, sites):
        await all_reach(world, sites, 2)
        await asyncio.gather(*(site.stop() for site in sites[3:]))
        await world.until(lambda: all_count(sites[:3], 2), 5)
        assert alarms(world) == []


@pytest.mark.release
@pytest.mark.parametrize("hanging", [0, 19], ids=["root", "leaf"])
@simulated
async def test_without_a_pace_the_others_give_up_a_hanging_peer(tmp_path, hanging):
    keys = {"method": "random", "network": {"round_timeout": 20.0, "request_timeout": 1.0}}
    async with crowd(tmp_path, 20, **keys) as (world, sites):
        for site in sites:
            site.slow_down(0.2)
        await all_reach(world, sites, 1)
        others = by_index(sites)
        others.pop(hanging).hang()
        await all_reach(world, others, 10)
        assert any(f"peer {hanging} did not deliver" in line for line in alarms(world))
        assert not any(site.logged(" dead") for site in sites)
        for site in sites:
            site.recover()


@pytest.mark.release
@simulated
async def test_a_crowd_does_not_wait_anew_for_each_that_meets_a_laggard(tmp_path):
    async with crowd(tmp_path, 30, rounds=12, until="open", pace=600) as (world, sites):
        for site in sites:
            site.slow_down(0.3)
        await all_reach(world, sites, 1)
        others = by_index(sites)
        laggard = others.pop(20)
        laggard.rounds._lateness.should_step_aside = lambda **_: False  # as if it hung
        laggard.hang()
        await world.until(lambda: all(site.round == 12 for site in others), 50)
        laggard.recover()


@pytest.mark.release
@simulated
async def test_newcomers_that_come_together_begin_in_the_round_of_the_others(tmp_path):
    async with crowd(tmp_path, 14, n=None, min_peers=14, rounds=20) as (world, sites):
        for site in sites:
            site.slow_down(2)
        await all_reach(world, sites, 6)
        newcomers = world.join(*(f"n{number}" for number in range(12)), rows=40)
        await all_reach(world, newcomers, 1)
        assert min(read_metrics(site.state)[0].t for site in newcomers) >= 7


@pytest.mark.release
@pytest.mark.parametrize(("seconds", "cause"), [(30, "too-slow"), (math.inf, "hangs")])
@simulated
async def test_a_paced_crowd_goes_on_without_a_slow_device(tmp_path, seconds, cause):
    async with crowd(tmp_path, 20, tickets=True, pace=5, **OPEN) as (world, sites):
        await all_reach(world, sites, 3)
        slow, *others = by_index(sites)
        slow.slow_down(seconds)
        await world.wait(80)
        assert min(site.round for site in others) >= 3 + 14
        assert await named(world) == (1, {slow.name: cause})
        slow.recover()
        await world.until(
            lambda: any(0 in read_topology(site.state)[-1].neighbours for site in others), 100
        )


@pytest.mark.release
@pytest.mark.parametrize("seed", range(3))
@simulated
async def test_the_survivors_finish_whoever_goes_or_restarts(tmp_path, seed):
    rng = random.Random(seed)
    size = rng.randint(18, 30)
    method = rng.choice(["panm-grad", "panm-loss", "random", "fedavg"])
    async with crowd(tmp_path, size, method=method, tickets=rng.random() < 0.3) as (world, sites):
        for site in sites:
            site.slow_down(rng.uniform(0.5, 2))
        await all_reach(world, sites, 1)
        victims = {
            site: site.rounds.index
            for site in [rng.choice(by_index(sites)[:3]), *rng.sample(sites, 3)]
        }

        async def strike(site):
            site.may_exit = True  # it may return after the end
            await asyncio.sleep(rng.uniform(0, 18))
            await rng.choice([site.kill, site.stop])()
            if rng.random() < 0.5:
                await asyncio.sleep(rng.uniform(0, 10))
                site.start()

        await asyncio.gather(*map(strike, victims))
        survivors = [site for site in sites if site not in victims]
        await world.until(lambda: have_finished(survivors), 90)
        for site in survivors:
            assert [row.t for row in read_metrics(site.state)] == list(range(1, 11))
            assert not site.logged("have not finished")
        names = [name for site, j in victims.items() for name in (f" {site} ", f" peer {j} ")]
        assert [line for line in alarms(world) if not any(own in line for own in names)] == []
