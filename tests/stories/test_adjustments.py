"""The operator edits keys of training and of waiting, and the federation keeps its models."""

import asyncio

import pytest

from bootstrap.cli.status import look_without_tickets
from bootstrap.tickets.changed_plan import edited
from peer.learning.training import torch_learner
from peer.plan import Plan
from peer.plan.adjustment import values_of
from peer.storage.run_directory import read_plan
from peer.storage.runs.rows import read_metrics
from tests.stories.test_backups import QUICK, restart_from
from tests.support.simulator.seams import simulated
from tests.support.simulator.status import said_of
from tests.support.simulator.world import World

FIRST = {"training.lr": 0.02, "network.staleness": "async", "central.quorum": 0.7}
SECOND = {"training.lr": 0.03, "training.steps": 3, "network.round_timeout": 90.0}


async def edit(world, keys):
    if world.has_tickets:
        file = world.node.state / "plan.toml"
        file.write_text(edited(file.read_text(), keys))
    else:
        world.plan = Plan.from_toml(edited(world.plan.to_toml(), keys))
        await world.node.stop()
        world.node.start()


async def learn_by(world, keys, sites):
    """Wait until the sites have these values, and have finished a further round."""
    await world.until(
        lambda: all(site.rounds and values_of(site.rounds.plan, keys) == keys for site in sites), 90
    )
    rounds = {site: site.round for site in sites}
    await world.until(lambda: all(site.round > rounds[site] for site in sites))


@pytest.mark.ci("False-cfl")
@pytest.mark.parametrize("method", ["panm-loss", "cfl"])
@pytest.mark.parametrize("tickets", [True, False])
@simulated
async def test_running_absent_and_new_devices_follow_each_edit(tmp_path, tickets, method):
    async with World(tmp_path, tickets=tickets, keys=QUICK | {"method": method}) as world:
        founding = world.plan
        a, b, c = world.join(*"abc")
        await world.until(lambda: a.has_model and c.has_model)
        rows = read_metrics(a.state)
        await c.stop()
        await edit(world, FIRST)
        await learn_by(world, FIRST, [a, b])
        await edit(world, SECOND)
        c.start()
        sites = [a, b, c, *world.join("d")]
        await learn_by(world, FIRST | SECOND, sites)
        assert {read_plan(site.state).digest for site in sites} == {founding.digest}
        assert a.logged("training.lr from 0.02 to 0.03")
        assert world.node.logged("training.lr from 0.02 to 0.03")
        back = values_of(founding, FIRST | SECOND)
        await edit(world, back)
        await learn_by(world, back, sites)
        assert world.node.serving.plan == founding
        assert read_metrics(a.state)[: len(rows)] == rows


@simulated
async def test_a_tailored_module_trains_by_the_new_values(tmp_path):
    async with World(tmp_path, model="custom", keys={"pace": 30, "renew": 2}) as world:
        rates = []
        optimiser_for = torch_learner.optimiser_for

        def watched(flat, plan, lr):
            rates.append((plan.training.optimiser, lr))
            return optimiser_for(flat, plan, lr)

        world.patch.setattr(torch_learner, "optimiser_for", watched)
        sites = world.join("a", "b", form="npz")
        await world.until(lambda: all(site.has_model for site in sites))
        keys = {"lr": 0.017, "lr_decay": 1.0, "cosine": False, "optimiser": "sgd", "fine_tune": 1}
        keys = {f"training.{key}": value for key, value in keys.items()}
        await edit(world, keys)
        await learn_by(world, keys, sites)
        await world.wait(70)
        assert ("sgd", 0.017) in rates


@simulated
async def test_an_own_step_gets_the_new_batches(tmp_path):
    rounds = []

    def step(module, batches, t):
        rounds.append([len(y) for _, y in batches])

    async with World(tmp_path, model="custom", keys=QUICK) as world:
        sites = [world.invite(name, form="npz") for name in "ab"]
        for site in sites:
            site.settings["train"] = step
            site.start()
        await world.until(lambda: all(site.has_model for site in sites))
        keys = {"training.steps": 3, "training.batch": 7}
        await edit(world, keys)
        await learn_by(world, keys, sites)
        assert [7, 7, 7] in rounds


@simulated
async def test_devices_with_floors_follow_and_keep_their_common_models(tmp_path):
    async with World(tmp_path, share="sums", keys={"pace": 30}) as world:
        sites = [world.invite(name) for name in "abc"]
        for site in sites:
            site.settings["share"] = "sums"
            site.start()
        await world.until(lambda: all(site.has_model and site.common for site in sites))
        fit = sites[0].common.digest
        await edit(world, SECOND)
        await learn_by(world, SECOND, sites)
        assert {site.common.digest for site in sites} == {fit}


@simulated
async def test_another_edit_is_a_finding_until_the_change(tmp_path):
    async with World(tmp_path, keys=QUICK) as world:
        sites = world.join(*"ab")
        await world.until(lambda: all(site.has_model for site in sites))
        await edit(world, SECOND)
        await learn_by(world, SECOND, sites)
        await edit(world, {"training.statistics": "local"})
        await world.wait(10)
        said = await world.status()
        assert said.code == 0
        assert "awaits-change" in [found["cause"] for found in said.summary["findings"]]
        assert "changes training.statistics, but" in said.text
        world.change()
        await world.until(lambda: all(site.generation == 2 for site in sites))
        assert values_of(sites[0].rounds.plan.founding, SECOND) == SECOND


@pytest.mark.parametrize("changes", [False, True])
@simulated
async def test_a_restored_node_recovers_an_adjustment(tmp_path, changes):
    async with World(tmp_path, keys=QUICK) as world:
        sites = world.join(*"ab")
        await world.until(lambda: all(site.has_model for site in sites))
        backup = world.node.back_up()
        if changes:
            world.change()
            await world.until(lambda: all(site.generation == 2 for site in sites))
        await edit(world, SECOND)
        await learn_by(world, SECOND, sites)
        plan = world.node.serving.plan
        await restart_from(world, backup)
        await world.until(lambda: world.node.serving.plan == plan)
        await edit(world, FIRST)
        await learn_by(world, SECOND | FIRST, sites)
        assert world.node.serving.plan.digest == plan.digest


@pytest.mark.parametrize("tickets", [True, False])
@simulated
async def test_a_value_that_devices_cannot_follow_can_be_taken_back(tmp_path, tickets):
    async with World(tmp_path, tickets=tickets, model="custom", keys=QUICK) as world:
        world.patch.setattr(torch_learner, "fewest_in_batch", lambda _: 2)  # as with BatchNorm
        sites = world.join("a", "b", form="npz")
        await world.until(lambda: all(site.has_model for site in sites))
        await sites[1].stop()
        await edit(world, {"training.batch": 1})
        sites[1].start()
        await world.until(lambda: all(site.logged("cannot follow") for site in sites))
        await edit(world, {"training.batch": 8})
        await learn_by(world, {"training.batch": 8}, sites)


@simulated
async def test_a_node_without_tickets_has_a_status_and_names_a_fixed_key(tmp_path):
    async with World(tmp_path, tickets=False, keys=QUICK) as world:
        node = world.node
        sites = world.join(*"ab")
        await world.until(lambda: all(site.has_model for site in sites))
        said = said_of(await node.run(look_without_tickets(node.state)))
        assert (said.code, said.summary["states"]["alive"]) == (0, 2)
        node.may_exit = True
        await edit(world, {"training.statistics": "local"})
        await world.until(lambda: node.error)
        assert "training.statistics decides which tensors" in str(node.error)
        said = said_of(await node.run(look_without_tickets(node.state)))
        assert said.code == 1
        assert "not running" in said.text


@pytest.mark.parametrize("tickets", [True, False])
@simulated
async def test_a_device_that_is_lost_while_it_follows_an_edit_counts_as_dead(tmp_path, tickets):
    async with World(tmp_path, tickets=tickets, keys=QUICK) as world:
        *_, c = sites = world.join(*"abc")
        await world.until(lambda: all(site.has_model for site in sites))
        index = c.rounds.index
        farewell = "c left" if tickets else f"peer {index} left"
        await edit(world, FIRST)
        async with asyncio.timeout(60):
            while not world.node.logged(farewell):  # noqa: ASYNC110 - the very moment counts
                await asyncio.sleep(0.0005)
        world.cut(c)
        await world.wait(75)
        assert (await world.status()).blamed == {index}
