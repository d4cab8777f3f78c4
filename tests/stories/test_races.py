"""Races of the protocols that drawn stories meet too seldom, each as a short script."""

import asyncio

import pytest

from panmesh import load_model
from peer.masking import session
from peer.network.wire.devices import DeviceState
from peer.storage.generations import model_directory
from peer.storage.runs.rows import read_metrics
from tests.support.simulator.events import step_in
from tests.support.simulator.seams import simulated
from tests.support.simulator.world import World

NEVER = 10_000
"""Seconds by which a message is delayed to lose it."""
PLAIN = {"final": {"sums": False, "verdict": False}, "method": "panm-loss"}


@simulated
async def test_a_leader_whose_list_reached_nobody_takes_no_total_of_another_list(tmp_path):
    async with World(tmp_path, min_peers=4) as world:
        # One of the possible draws: both lists have the same first collector.
        world.patch.setattr(session, "groups_of", lambda members, _: [sorted(members)[::-1]])
        leader, b, *_ = world.join(*"abcd")
        world.network.rules.append(lambda _, header: NEVER * (step_in(header) == "list"))
        await world.sent(b, lambda header: step_in(header) == "list")
        await world.wait(85)
        world.network.rules.clear()
        await world.until(lambda: leader.common)
        assert b.logged("fitted the common models among 3")
        assert leader.logged("ended after 0 sums")
        assert not leader.logged("a sum of")


@simulated
async def test_a_coordinated_peer_first_learns_of_the_others(tmp_path):
    keys = {"method": "fedavg", "until": None, "pace": 0, "n": 3, "min_peers": 3}
    async with World(tmp_path, tickets=False, keys=keys) as world:
        news = ("known", "ping", "members")
        world.network.rules.append(lambda _, header: 1.5 * (step_in(header) in news))
        sites = world.join("a", "b", "c")
        await world.until(lambda: not any(site.is_running for site in sites))
        for site in sites:
            assert len(site.logged("fitted the common models among 3")) == 1
            assert not site.logged("no fit") + site.logged("no common")


@simulated
async def test_the_node_hears_of_the_end_after_one_broken_announcement(tmp_path):
    keys = PLAIN | {"until": None, "pace": 0, "n": 2}
    async with World(tmp_path, tickets=False, keys=keys) as world:
        a, b = world.join("a", "b")
        await world.until(lambda: a.round)

        def lose(host, header):
            """Hold up the rounds until an announcement has failed, and lose the goodbye."""
            if step_in(header) == "pull" and not a.logged("WARNING"):
                return 2.0
            is_early = step_in(header) == "announce" and not header["update"]["status"].get("done")
            return NEVER * (host is a.host and (is_early or step_in(header) == "leave"))

        world.network.rules.append(lose)
        await world.until(lambda: not (a.is_running or b.is_running))
        assert a.logged("WARNING bootstrap node")
        assert [report.state for report in world.node.serving.reports()] == [
            DeviceState.FINISHED
        ] * 2


@simulated
async def test_a_coordinator_waits_for_a_peer_that_stopped_just_before_it(tmp_path):
    keys = PLAIN | {"method": "cfl", "until": None, "rounds": 12, "pace": 1}
    async with World(tmp_path, tickets=False, keys=keys) as world:
        a, b, c = world.join("a", "b", "c")
        await world.until(lambda: b.round == 2)
        await b.stop()
        await world.until(lambda: a.round == 3)
        await asyncio.gather(a.stop(), c.stop())
        await world.node.stop()
        world.node.start()
        a.start()
        c.start()
        await world.wait(10)
        b.start()
        await world.until(lambda: not b.is_running)
        assert {row.t for row in read_metrics(b.state)} >= set(range(4, 13))


@simulated
async def test_a_revoked_members_rows_are_fitted_out_or_warned_of(tmp_path):
    held = "the common models still hold a revoked member's rows"
    async with World(tmp_path, min_peers=4, keys={"pace": 20, "renew": 2}) as world:
        a, b, c, d = sites = world.join(*"abcd")
        await world.until(lambda: all(site.has_model for site in sites))
        world.revoke(d)
        await world.until(lambda: all(site.logged("among 3 members") for site in (a, b, c)), 60)
        world.revoke(c)
        await world.wait(100)
        assert "was revoked" in str(c.error)
        assert "was revoked" in str(d.error)
        assert [len(site.logged(held)) for site in (a, b)] == [1, 1]


@pytest.mark.parametrize("seed", range(3))
@simulated
async def test_a_first_fit_does_not_wait_for_one_that_has_yet_to_hear_of_all(tmp_path, seed):
    async with World(tmp_path, tickets=False, keys={"n": 3}) as world:
        world.join("a")
        await world.wait(31)
        world.join("b", "c")
        await world.until(lambda: all(s.common and s.has_model for s in world.sites.values()), 20)


@pytest.mark.parametrize("first", ["ahead", "behind"])
@simulated
async def test_pairs_that_ran_at_different_times_go_on_together_at_once(tmp_path, first):
    async with World(tmp_path, keys=PLAIN) as world:
        sites = world.join(*"abcd")
        ahead, behind = sites[:2], sites[2:]
        await world.until(lambda: all(site.has_model for site in sites))
        for site in behind:
            await site.stop()
        ahead[0].rounds.pace.hurry_to_renewal(30)  # in place of five hours
        await world.until(lambda: all(site.round == 34 for site in ahead))
        for site in ahead:
            await site.stop()
        for pair in (ahead, behind) if first == "ahead" else (behind, ahead):
            for site in pair:
                site.start()
            await world.wait(25)
        assert len({site.round for site in sites}) == 1
        assert sites[0].round > 34


@pytest.mark.parametrize("age", ["before the first round", "some rounds old"])
@simulated
async def test_a_restored_coordinator_catches_up_with_its_peers(tmp_path, age):
    async with World(tmp_path, keys=PLAIN | {"method": "cfl", "pace": 20}) as world:
        a, b = world.join("a", "b")
        await world.until(lambda: a.has_model or age == "before the first round")
        backup = world.node.back_up()
        await world.until(lambda: a.round == 9)
        await world.node.restore(backup)
        world.node.start()
        await world.until(lambda: min(a.round, b.round) > 9, 120)


@pytest.mark.ci("True")
@pytest.mark.parametrize("tickets", [True, False])
@simulated
async def test_halves_that_were_parted_as_they_agreed_come_together(tmp_path, tickets):
    async with World(tmp_path, tickets=tickets) as world:
        a, b, *_ = sites = world.join(*"abcd")
        await world.wait(2)
        world.cut(a, b)
        await world.until(lambda: all(site.has_model for site in sites))
        world.heal(a, b)
        await world.until(lambda: a.logged("begins anew with theirs"))
        assert load_model(a.state).checkpoint.t == 4
        await world.until(lambda: all(s.common and len(s.common.members) == 4 for s in sites))
        await world.until(lambda: model_directory(a.state) == a.state)
