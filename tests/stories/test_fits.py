"""The common models through absences, sleeps, crashes and slow links."""

import itertools

import numpy as np
import pytest

from panmesh import load_model
from peer.export.handing_on import common_model
from peer.learning.blend.candidates import FROM_SUMS
from peer.storage.sums import HELD
from peer.tables.common.live import holding
from peer.tables.common.live.service import Phase
from tests.support.simulator import tables
from tests.support.simulator.events import SLOW, step_in
from tests.support.simulator.light import lighten
from tests.support.simulator.seams import simulated
from tests.support.simulator.status import bootstrap_status
from tests.support.simulator.world import World

FITTED = "fitted the common models among"
GOT = "got the common models of"
OFTEN = {"pace": 30, "renew": 2}
UNSEEN = tables.rows_of("unseen", 1500)


def brier(model):
    ill = model.estimator().predict_proba(UNSEEN)[:, 0]
    return np.mean((ill - [row[tables.LABEL] == "ill" for row in UNSEEN]) ** 2)


def from_sums(site):
    return sum(site.verdict.parts.get(name, 0) for name in FROM_SUMS)


def edition(site):
    return site.rounds and site.rounds.service.holding.edition


def at_sum(number):
    """Return what tells the request for a part or the total of a fit's sum."""

    def is_it(header):
        is_sum = step_in(header) in ("part", "total") and "mean" not in header
        return is_sum and int(header["topic"].split()[2], 16) >= number

    return is_it


async def agreed(world, sites, members, seconds=120):
    """Wait until the sites hold the same whole models of so many members, and have a blend."""

    def holds():
        held = edition(sites[0])
        is_whole = held and not held.is_partial and len(held.members) == members
        return is_whole and all(s.common and s.common.digest == held.digest for s in sites)

    await world.until(lambda: holds() and all(site.has_model for site in sites), seconds)
    await world.wait(3)


async def renewals(world, site, count):
    end = site.round + 2 * count
    await world.until(lambda: site.round > end)


async def status(world):
    return await world.node.run(bootstrap_status(world.node.state))


@pytest.mark.release
@simulated
async def test_the_largest_site_is_off_for_a_night(tmp_path):
    async with World(tmp_path, keys=OFTEN, light=False) as world:
        small = world.join("a", "b", "c")
        (large,) = world.join("large", rows=2000)
        await agreed(world, [*small, large], 4)
        before = np.mean([brier(load_model(site.state)) for site in small])
        await large.stop()
        small[0].write(124)
        await renewals(world, small[0], 2)
        assert {site.common.serial for site in small} == {1}
        assert np.mean([brier(load_model(site.state)) for site in small]) < 1.05 * before
        said = await status(world)
        assert "the next fit waits for large" in said.text
        assert (said.code, said.fits[0]) == (0, (0, 1, 2, 3))
        large.start()
        await world.until(lambda: small[0].common.serial == 2, 60)
        await agreed(world, [*small, large], 4)


@pytest.mark.release
@simulated
async def test_only_more_rows_make_up_for_an_absent_member(tmp_path):
    async with World(tmp_path, keys=OFTEN) as world:
        a, b, c = world.join("a", "b", "c", rows=300)
        await agreed(world, [a, b, c], 3)
        await c.stop()
        (d,) = world.join("d", rows=80)
        await world.until(lambda: d.has_model)
        await renewals(world, a, 2)
        assert d.common.members == a.common.members == (0, 1, 2)
        assert len(a.logged("a new fit lacks rows")) == 1
        b.write(900)
        await world.until(lambda: a.common.members == (0, 1, 3), 150)
        c.start()
        await agreed(world, [a, b, c, d], 4)


@pytest.mark.ci
@simulated
async def test_a_fit_from_which_the_largest_site_drops_out_replaces_nothing(tmp_path):
    async with World(tmp_path, keys=OFTEN) as world:
        small = world.join("a", "b", "c")
        (large,) = world.join("large", rows=1000)
        await agreed(world, [*small, large], 4)
        small[0].write(140)
        await world.sent(large, at_sum(9))
        await large.kill()
        await world.until(lambda: all(site.logged("a new fit lacks rows") for site in small))
        assert {site.common.serial for site in small} == {1}


@pytest.mark.release
@simulated
async def test_a_living_federation_fits_again_only_for_new_rows_or_members(tmp_path):
    def fits():
        return sum(len(site.logged(FITTED)) for site in world.sites.values())

    async with World(tmp_path, keys=OFTEN, light=False) as world:
        a, b, c = world.join("a", "b", "c")
        await renewals(world, a, 3)
        assert fits() == 3
        assert not any(site.logged(GOT) for site in (a, b, c))
        (d,) = world.join("d")
        await world.until(lambda: d.verdict)
        assert len(d.logged(GOT)) == 1
        assert from_sums(d) > 0.3
        await agreed(world, [a, b, c, d], 4)
        await d.stop()
        await renewals(world, a, 2)
        assert fits() == 7
        a.write(400)
        await world.until(lambda: fits() == 10)
        d.start()
        await world.until(lambda: len(d.logged(GOT)) == 2)


@pytest.mark.ci
@simulated
async def test_the_others_finish_when_a_member_and_then_the_collector_end(tmp_path):
    async with World(tmp_path, min_peers=5, light=False) as world:
        *others, member, collector = world.join(*"abcde")
        await world.sent(member, lambda told: at_sum(5)(told) and step_in(told) == "total")
        await member.stop()
        await world.sent(collector, lambda told: at_sum(9)(told) and step_in(told) == "part")
        await collector.stop()
        await agreed(world, others, 3)
        assert [len(site.logged(f"{FITTED} 3 members")) for site in others] == [1, 1, 1]
        assert min(map(from_sums, others)) > 0.3
        assert edition(others[0]).dropped == (3, 4)
        await world.wait(10)
        assert "d, e took part in only some of the fit's sums" in (await status(world)).text


@pytest.mark.ci("kill-25")
@pytest.mark.parametrize(("fault", "number"), [("sleep", 39), ("sleep", 3), ("kill", 25)])
@simulated
async def test_a_private_fit_goes_on_from_the_sums_that_were_paid_for(tmp_path, fault, number):
    async with World(tmp_path, epsilon=4.0) as world:
        sites = world.join("a", "b", "c", rows=600)
        await world.sent(sites[1], at_sum(number))
        if fault == "sleep":
            await sites[1].sleep(20)
        else:
            for site in sites:
                await site.kill()
            for site in sites:
                site.start()
        await agreed(world, sites, 3)
        assert edition(sites[0]).lacking <= 2
        for site in sites:
            assert 3.8 < site.rounds._context.budget.epsilon <= 4
            common, said = common_model(load_model(site.state), site.state)
            assert "the sums of 3 sites" in said
            assert brier(common) < 0.19  # a constant has 0.25
        assert (await status(world)).code == 0


@pytest.mark.ci
@simulated
async def test_the_two_that_remain_of_a_private_fit_use_what_they_have(tmp_path):
    async with World(tmp_path, epsilon=4.0) as world:
        a, b, c = world.join("a", "b", "c", rows=600)
        await world.sent(c, at_sum(30))
        await c.stop()
        await world.wait(60)
        assert a.common.digest == b.common.digest
        assert brier(common_model(load_model(a.state), a.state)[0]) < 0.19
        assert "waits until 3 members" in (await status(world)).text
        assert a.logged("made from its sums so far")
        (d,) = world.join("d", rows=600)
        await agreed(world, [a, b, d], 3)
        assert (await status(world)).fits[0] == (0, 1, 2, 3)


@pytest.mark.ci
@simulated
async def test_a_restart_in_the_first_fit_costs_no_model(tmp_path):
    async with World(tmp_path, share="sums") as world:
        a, b, c = world.join("a", "b", "c")
        await world.sent(c, at_sum(4))
        await c.kill()
        await world.wait(1)
        c.start()
        await world.until(lambda: a.has_model or b.has_model, 40)
        assert a.common
        await agreed(world, [a, b, c], 3, seconds=10)


@pytest.mark.release
@simulated
async def test_a_slow_member_stays_in_the_fit_and_is_spared_the_collecting(tmp_path):
    async with World(tmp_path, min_peers=4, light=False) as world:
        lighten(world.patch, trees_a_round=4)
        sites = world.join(*"abcd", rows=250, is_hidden=True, latency=0.02)
        for site in sites:  # wide tables make large sums
            rng = np.random.default_rng(ord(site.name))
            more = ({f"x{j}": round(rng.normal(), 2) for j in range(20)} for _ in itertools.count())
            site.write([row | next(more) for row in tables.rows_of(site.name, 250)])
        slow = sites[1]
        slow.host.bandwidth = SLOW
        await world.sent(slow, at_sum(10))
        asked = []
        world.network.rules.append(lambda host, header: asked.append((host, step_in(header))))
        said = await status(world)
        assert (said.code, "a fit of the common models is running" in said.text) == (0, True)
        await agreed(world, sites, 4, seconds=500)
        assert slow.common.serial == 1
        assert not any(site.logged("WARNING") for site in sites)
        assert {host.name for host, step in asked if step == "part"} == {"a", "c", "d"}


@pytest.mark.ci
@simulated
async def test_a_sleeper_causes_no_fit_without_it(tmp_path):
    async with World(tmp_path, min_peers=4) as world:
        sleeper, b, *_ = sites = world.join(*"abcd")
        await world.sent(sleeper, at_sum(5))
        await sleeper.sleep(60)
        await world.until(lambda: sleeper.common, 15)
        await agreed(world, sites, 4, seconds=20)
        assert (len(b.logged(f"{FITTED} 3")), len(b.logged("meeting the other"))) == (1, 2)


@pytest.mark.release
@pytest.mark.parametrize("seed", range(2))
@simulated
async def test_a_leader_that_keeps_dozing_holds_nobody_up_for_long(tmp_path, seed):
    async with World(tmp_path, min_peers=4, keys={"pace": 5, "renew": 6}) as world:
        leader, b, *_ = sites = world.join(*"abcd")
        await world.sent(leader, lambda header: step_in(header) == "offer")
        for _ in range(5):
            await leader.sleep(14)
            await world.wait(3)
        assert b.has_model
        reached = b.round
        await world.until(lambda: b.round > reached, 15)
        await agreed(world, sites, 4, seconds=30)


@pytest.mark.ci
@simulated
async def test_a_device_whose_file_of_models_is_damaged_goes_on(tmp_path):
    async with World(tmp_path) as world:
        a, *_ = sites = world.join("a", "b", "c")
        await agreed(world, sites, 3)
        await a.stop()
        (a.state / HELD).write_bytes((a.state / HELD).read_bytes()[:-1] + b"?")
        a.start()
        await world.wait(10)
        assert a.logged("is damaged")
        assert (a.common.serial, a.rounds.service.phase) == (1, Phase.RESTING)


@pytest.mark.ci
@simulated
async def test_without_keys_a_member_is_given_up_in_the_end(tmp_path):
    async with World(tmp_path, tickets=False, min_peers=4, keys=OFTEN) as world:
        world.patch.setattr(holding, "GONE_FOR_GOOD", 150)
        *others, gone = sites = world.join(*"abcd")
        await agreed(world, sites, 4)
        await gone.stop()
        others[0].write(124)
        await world.wait(140)
        assert others[0].common.serial == 1
        await agreed(world, others, 3)
