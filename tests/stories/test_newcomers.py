"""A newcomer finds its group and has a model in minutes, while the others keep their pace."""

import pytest

from peer.storage.runs.rows import read_topology
from tests.support.simulator.seams import simulated
from tests.support.simulator.world import World

TRAINING = {"training": {"optimiser": "sgd", "steps": 10, "lr": 0.1}}
PLANS = {
    "tailored": {"training": {"steps": 10, "lr": 0.03, "tailor": []}},
    "auto": TRAINING,
    "panm-grad": TRAINING | {"method": "panm-grad", "matching": {"k": 2}},
    "panm-loss": TRAINING | {"method": "panm-loss", "matching": {"k": 2}},
    "cfl": TRAINING | {"method": "cfl"},
}


def world_of(folder, method, **keys):
    common = {"rounds": 12, "min_peers": 6, "final": {"sums": False, "groups": False}}
    model = "custom" if method == "tailored" else None
    return World(folder, model=model, keys=common | PLANS[method] | keys)


async def two_groups_in(world):
    usual = world.join(*"abc", rows=300)
    opposed = world.join(*"xyz", rows=300, is_opposed=True)
    await world.until(lambda: all(site.has_model for site in usual + opposed))
    return usual, opposed


def sent_by(site):
    """Return the bytes of the models and sketches that a site has sent."""
    return site.rounds.swarm.transport.counters.totals()["payload_sent"]


def assert_is_in_group(site, group):
    bag = set(read_topology(site.state)[-1].bag)
    assert bag
    assert bag <= {member.rounds.index for member in group}
    assert site.row.accuracy > 0.7


@pytest.mark.release
@pytest.mark.parametrize("method", PLANS)
@simulated
async def test_a_join_costs_a_bystander_at_most_three_rounds(tmp_path, method):
    async with world_of(tmp_path, method) as world:
        usual, opposed = await two_groups_in(world)
        founders = usual + opposed
        at_first = sum(map(sent_by, founders))
        await world.until(lambda: all(site.round == 15 for site in founders), 2000)
        before = {site: sent_by(site) for site in founders}
        of_a_round = (sum(before.values()) - at_first) / 3 / len(founders)

        (late,) = world.join("late", rows=300, is_opposed=True)
        await world.until(lambda: late.has_model, 120)
        await world.wait(120)
        cost = max(sent_by(site) - before[site] for site in founders) / of_a_round
        print(f"{usual[0].round - 15} rounds run, and the traffic of {cost:.1f}")
        assert cost <= 3
        assert usual[0].round == (16 if method == "cfl" else 15)
        assert_is_in_group(late, opposed)
        assert (await world.status()).code == 0

        await world.until(lambda: late.round == usual[0].round == 17, 1300)
        assert_is_in_group(late, opposed)
        assert_is_in_group(usual[0], usual)


@pytest.mark.release
@pytest.mark.parametrize("method", ["auto", "cfl"])
@simulated
async def test_a_slow_newcomer_finds_its_group_and_holds_nobody_up(tmp_path, method):
    async with world_of(tmp_path, method, pace=5) as world:
        usual, opposed = await two_groups_in(world)
        (late,) = world.join("late", rows=300, is_opposed=True)
        await world.sent(late, lambda _: late.rounds)
        late.slow_down(30)
        began = world.now
        before = usual[0].round
        await world.until(lambda: late.has_model)
        assert usual[0].round - before >= 0.9 * ((world.now - began) // 5)
        assert_is_in_group(late, opposed)


@pytest.mark.ci("{}")
@pytest.mark.parametrize("keys", [{}, {"share": "sums"}, {"method": "cfl"}], ids=str)
@simulated
async def test_the_rows_of_a_newcomer_are_fitted_without_a_hurry(tmp_path, keys):
    async with World(tmp_path, keys=keys, min_peers=3) as world:
        founders = world.join(*"abc")
        await world.until(lambda: all(site.has_model for site in founders))
        (late,) = world.join("late")
        await world.until(lambda: late.has_model, 120)
        await world.wait(120)
        assert [len(site.common.members) for site in (*founders, late)] == [4] * 4
        assert founders[0].round == world.plan.rounds + world.plan.traits.is_central


@pytest.mark.ci("True")
@pytest.mark.parametrize("blend", [False, True])
@simulated
async def test_a_blend_protects_a_device_whose_group_is_absent(tmp_path, blend):
    final = {"blend": blend, "sums": False, "groups": False}
    keys = PLANS["tailored"] | {"method": "cfl", "rounds": 12, "min_peers": 3, "final": final}
    async with World(tmp_path, model="custom", keys=keys) as world:
        world.join("a", "b", rows=300)
        (lone,) = world.join("x", rows=300, is_opposed=True)
        await world.until(lambda: lone.round == 12)
        assert (lone.row.accuracy > 0.7) == blend
