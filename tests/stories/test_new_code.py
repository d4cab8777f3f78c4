"""New module code is rolled out device by device."""

import numpy as np
import pytest

from bootstrap.tickets.rollout import members_of, rollout_of
from peer.base.condition import Cause
from peer.errors import UserError
from peer.learning.training.torch_learner import TorchLearner
from peer.runtime.module.new_code import last_network
from peer.runtime.start.preparation import Preparation
from peer.storage.checkpoint import stored_tensors
from peer.storage.module_files import CARRIED
from peer.storage.state import stored_sides
from tests.support.simulator.own_code import Net
from tests.support.simulator.seams import simulated
from tests.support.simulator.world import World


async def update(site, width):
    await site.stop()
    site.install(width=width)
    site.start()


def width_in_use(site):
    entries = site.load_model()._learner.manifest.entries
    return next(entry.size for entry in entries if entry.name == "middle.bias")


async def waiting_for_code(world):
    said = await world.status()
    found = [one for one in said.summary["findings"] if one["cause"] == Cause.OTHER_MODULE]
    assert said.code == bool(found), said.text
    return [index for one in found for index in one["peers"]]


@pytest.mark.release
@pytest.mark.parametrize("method", ["auto", "cfl"])
@simulated
async def test_a_rollout_keeps_the_fitting_tensors_and_everybody_predicts(tmp_path, method):
    keys = {"method": method, "pace": 60, "renew": 2}
    async with World(tmp_path, model="custom", keys=keys) as world:
        a, b, c = sites = world.join("a", "b", "c")
        await world.until(lambda: all(site.has_model for site in sites))
        old = width_in_use(a)
        await update(a, 9)
        learned = last_network(a.state)["first.weight"]
        before = b.round
        await world.wait(70)
        assert await waiting_for_code(world) == [0]
        assert b.round > before
        assert width_in_use(a) == 9

        with pytest.raises(UserError, match="a has another module than"):
            world.change()
        world.change(module_of="a")
        await world.wait(40)
        await c.kill()
        c.start()
        await world.wait(30)
        assert await waiting_for_code(world) == [1, 2]
        assert [width_in_use(site) for site in sites] == [9, old, old]

        starts = []
        fit = TorchLearner.fit

        def watched(learner, model, t):
            starts.append(learner.manifest.unflatten(model)["first.weight"].copy())
            return fit(learner, model, t)

        world.patch.setattr(TorchLearner, "fit", watched)
        await update(b, 9)
        await world.until(lambda: a.has_model and b.has_model)
        assert any(np.array_equal(start, learned) for start in starts)
        await update(c, 9)
        await world.until(lambda: c.has_model)
        await world.wait(40)
        assert await waiting_for_code(world) == []
        for site in sites:
            assert width_in_use(site) == 9
            assert not site.load_model().is_made_alone


@simulated
async def test_the_old_code_brings_the_old_model_back(tmp_path):
    async with World(tmp_path, model="custom", keys={"pace": 60, "renew": 2}) as world:
        a, b = world.join("a", "b")
        await world.until(lambda: a.has_model and b.has_model)
        old = width_in_use(a)
        await update(a, 9)
        await world.wait(30)
        assert a.load_model().is_made_alone
        before = a.round
        await update(a, old)
        await world.until(lambda: a.round > before)
        assert not a.load_model().is_made_alone

        # With the same layout, a change still means a model from the start.
        await world.wait(5)  # until the node has heard of the old code
        world.change()
        await world.until(lambda: a.generation == 2)
        assert stored_tensors(a.state / CARRIED)
        assert a.rounds._context.carried is None
        with pytest.raises(UserError, match="no member is named"):
            world.change(module_of="z")


@simulated
async def test_carried_tensors_are_never_tested_on_their_training_samples(tmp_path):
    async with World(tmp_path, model="custom", keys={"pace": 60, "renew": 2}) as world:
        a, b = world.join("a", "b")
        await world.until(lambda: a.has_model and b.has_model)
        trained = stored_sides(a.state).train
        a.write(200, has_new_class=True)
        world.change()
        await world.until(lambda: a.generation == 2)
        assert a.rounds._context.carried is not None
        sides = stored_sides(a.state)
        assert len(sides.train) + len(sides.test) == 200
        assert not np.isin(sides.test, trained).any()


@simulated
async def test_code_that_fails_is_named_and_cannot_be_rolled_out(tmp_path):
    forward = Net.forward

    def mistyped(net, x):
        return net.midle(x) if net.middle.out_features == 9 else forward(net, x)

    async with World(tmp_path, model="custom", keys={"pace": 60, "renew": 2}) as world:
        world.patch.setattr(Net, "forward", mistyped)
        a, b = world.join("a", "b")
        await world.until(lambda: a.has_model and b.has_model)
        await world.wait(10)
        with pytest.raises(UserError, match="a has the module that all devices have"):
            world.change(module_of="a")
        await update(a, 9)
        await world.wait(30)
        said = await world.status()
        assert (said.code, "a: the module fails" in said.text) == (1, True)
        assert a.logged("midle")
        with pytest.raises(UserError, match="the module of a fails"):
            world.change(module_of="a")


@simulated
async def test_a_member_whose_trial_step_hangs_is_not_called_dead(tmp_path):
    build = Preparation._learner

    def with_training(preparation, dataset):
        learner, card = build(preparation, dataset)
        learner.fit(learner.initial(), 1)  # only a fit can hang in the simulator
        return learner, card

    async with World(tmp_path, model="custom", keys={"pace": 60, "renew": 2}) as world:
        a, *_ = sites = world.join("a", "b", "c")
        await world.until(lambda: all(site.has_model for site in sites))
        await a.stop()
        world.patch.setattr(Preparation, "_learner", with_training)
        a.hang()
        a.start()
        await world.wait(130)
        said = await world.status()
        assert (said.code, [*said.peers_with(Cause.STARTS_SLOWLY)]) == (1, [0])
        assert "dead" not in said.text
        a.recover()
        await world.wait(75)
        assert (await world.status()).code == 0


@simulated
async def test_status_is_true_while_a_thawed_layer_is_rolled_out(tmp_path):
    async with World(tmp_path, model="custom", keys={"pace": 600, "renew": 2}) as world:
        sites = a, *_ = [world.invite(name, has_signals=True) for name in "abc"]
        for site in sites:
            site.code = site.code._replace(has_frozen_layer=True)
            site.start()
        await world.until(lambda: all(site.has_model for site in sites))
        await a.kill()
        a.code = a.code._replace(has_frozen_layer=False)
        a.slow_down(25)
        a.start()
        for _ in range(4):
            await world.wait(20)
            said = await world.status()
            assert said.peers_with(Cause.STANDS_IN) == {0}
            assert "dead" not in said.text
            assert not said.code
        with pytest.raises(UserError, match="a still trains its new module alone"):
            world.change(module_of="a")
        a.recover()
        await world.wait(40)
        members = members_of(world.node.directory, world.plan)
        assert rollout_of(members, "a")[1:] == (["a"], ["b", "c"], [])
        world.change(module_of="a")
        await world.wait(40)
        assert await waiting_for_code(world) == [1, 2]
