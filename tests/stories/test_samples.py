"""Arrays, data functions and Datasets grow, break and get new classes."""

import numpy as np
import pytest
from torch import nn

from peer.base.condition import Cause
from peer.joining.agreement.contacts import Contacts
from peer.storage.state import stored_card, stored_sides
from tests.stories.test_tables import notices, says
from tests.support.simulator import tables
from tests.support.simulator.samples import FORMS
from tests.support.simulator.seams import simulated
from tests.support.simulator.world import World


def fleet(folder, **more):
    return World(folder, model="custom", keys={"pace": 30, "renew": 2}, **more)


async def learned(world, *devices):
    await world.until(lambda: all(device.has_model for device in devices))
    return devices


async def goes_on(device):
    last = device.round
    await device.world.until(lambda: device.round > last + 1)


def classes(device):
    return stored_card(device.state).schema.classes


@pytest.mark.ci("dataset")
@pytest.mark.parametrize("form", FORMS)
@simulated
async def test_new_samples_are_used_and_a_new_class_is_left_out(tmp_path, form):
    async with fleet(tmp_path) as world:
        a, b = await learned(world, *world.join("a", "b", form=form))
        tested = stored_sides(a.state).test
        a.write(240, has_new_class=True)
        for _ in range(2):
            await goes_on(a)
            sides = stored_sides(a.state)
            assert len(sides.train) + len(sides.test) >= (a.samples.y < 2).sum() > 150
            assert np.isin(tested, sides.test).all()
            assert a.rounds.learner.samples > 1.3 * b.rounds.learner.samples
            assert notices(a)[Cause.CLASSES_LEFT_OUT].names == ("2",)
            assert "the class 2" in (await world.status()).text
            await a.kill()
            a.start()
        assert a.logged("the model's classes (0, 1) lack 2; left out")
        assert len(a.logged("training samples now")) == 1
        assert not b.logged("training samples now")


@pytest.mark.parametrize("form", FORMS[1:])
@simulated
async def test_a_device_outlives_samples_that_shrink_or_break(tmp_path, form):
    async with fleet(tmp_path) as world:
        a, _ = await learned(world, *world.join("a", "b", form=form))
        a.write(20)
        await says(world, a, Cause.TABLE_SHRUNK)
        a.write(130)
        a.spoil()
        await says(world, a, Cause.TABLE_REFUSED)
        await goes_on(a)
        await a.kill()
        a.start()
        await world.wait(10)
        assert Cause.TABLE_REFUSED in notices(a)
        a.write(130)
        await goes_on(a)
        await says(world, a)


@pytest.mark.parametrize("form", FORMS)
@simulated
async def test_a_lone_device_has_a_model_of_its_own(tmp_path, form):
    async with fleet(tmp_path) as world:
        (a,) = world.join("a", form=form)
        await world.wait(45)
        model = a.load_model()
        assert model.is_made_alone
        assert len(model.predict(a.samples.x)) == 120


@pytest.mark.release
@pytest.mark.parametrize(("form", "first"), [("npz", 0), ("function", 2), ("dataset", 1)])
@simulated
async def test_a_change_brings_the_new_class_of_one_device_to_all(tmp_path, form, first):
    async with fleet(tmp_path) as world:
        devices = await learned(world, *world.join("a", "b", "c", form=form))
        devices[first].write(200, has_new_class=True)
        world.change()
        await world.until(lambda: all(own.generation == 2 and own.has_model for own in devices))
        assert [*map(classes, devices)] == [3, 3, 3]
        assert Cause.CLASSES_LEFT_OUT not in notices(devices[first])


def with_labels(world, name, labels, options="", **settings):
    """Start a device with an npz file of these labels."""
    device = world.invite(name, form="npz")
    np.savez(device.table, x=device.samples.x, y=np.resize(labels, 120))
    device.settings["data"] += options
    device.settings |= settings
    device.start()
    return device


def names(device):
    return stored_card(device.state).schema.class_names


@pytest.mark.release
@pytest.mark.parametrize(
    ("options", "wishes"),
    [("", {}), ("", {"tickets": False}), ("", {"share": "sums"}), ("#standardise=yes", {})],
)
@simulated
async def test_founders_merge_their_classes_and_a_newcomer_takes_them(tmp_path, options, wishes):
    async with fleet(tmp_path, **wishes) as world:
        a = with_labels(world, "a", ["cat", "dog"] * 59 + ["cat", "Mrs Smith"], options)
        await world.wait(100)
        b = with_labels(world, "b", ["bee"], options)
        c = with_labels(world, "c", ["bee", "dog"], options)
        for founder in await learned(world, a, b, c):
            assert names(founder) == ("bee", "cat", "dog")
            assert notices(a)[Cause.CLASSES_LEFT_OUT].names == ()
            await founder.kill()
            founder.start()
            await world.wait(10)
        (late,) = await learned(world, with_labels(world, "d", ["ant", "dog"], options))
        assert names(late) == ("bee", "cat", "dog")
        assert notices(late)[Cause.CLASSES_LEFT_OUT].names == ("ant",)


def two_outputs():
    return nn.Linear(3, 2)


@simulated
async def test_a_head_of_fixed_width_keeps_the_classes_of_most_devices(tmp_path):
    async with fleet(tmp_path) as world:
        a = with_labels(world, "a", ["ant", "bee", "cat"], model=two_outputs)
        b = with_labels(world, "b", ["bee", "cat"], model=two_outputs)
        await learned(world, a, b)
        assert names(a) == names(b) == ("bee", "cat")
        assert "the module needs 3 outputs" in notices(a)[Cause.CLASSES_LEFT_OUT].text


@simulated
async def test_a_restart_needs_neither_data_nor_model(tmp_path):
    async with fleet(tmp_path) as world:
        a, _ = await learned(world, *world.join("a", "b", form="function"))
        await a.kill()
        a.settings = {}
        a.start()
        await goes_on(a)


@pytest.mark.parametrize("form", FORMS[1:])
@simulated
async def test_other_samples_of_the_same_number_are_noticed(tmp_path, form):
    async with fleet(tmp_path) as world:
        a, _ = await learned(world, *world.join("a", "b", form=form))
        a.write(tables.rows_of("later", 120, has_new_class=True))
        await world.until(lambda: a.logged("training samples now"), 60)
        assert Cause.CLASSES_LEFT_OUT in notices(a)


@simulated
async def test_a_function_that_draws_at_every_call_changes_nothing(tmp_path):
    rng = np.random.default_rng(0)
    async with fleet(tmp_path) as world:
        a = with_labels(world, "a", [0], data=lambda: (rng.random((90, 3)), np.arange(90) % 2))
        await learned(world, a, with_labels(world, "b", [0, 1]))
        await goes_on(a)
        assert not a.logged("training samples now")


@pytest.mark.release
@simulated
async def test_a_rollout_keeps_the_classes_of_devices_with_the_old_code(tmp_path):
    async with fleet(tmp_path) as world:
        updated = [with_labels(world, name, ["bee", "cat"]) for name in "ab"]
        await learned(world, *updated, with_labels(world, "c", ["ant", "bee"]))
        for device in updated:
            await device.stop()
            device.install(width=9)
            device.start()
        await world.wait(10)
        world.change(module_of="a")
        await world.until(lambda: updated[0].generation == 2)
        assert names(updated[0]) == ("ant", "bee", "cat")


@pytest.mark.parametrize("are_apart", [False, True])
@simulated
async def test_devices_of_a_coordinator_need_not_reach_each_other(tmp_path, are_apart):
    async with World(tmp_path, tickets=False, model="custom", method="cfl") as world:
        if are_apart:
            world.patch.setattr(Contacts, "hear", lambda *_: None)
        a = with_labels(world, "a", ["ant", "bee"])
        b = with_labels(world, "b", ["ant", "bee"] if are_apart else ["bee", "cat"])
        await learned(world, a, b)
        assert names(a) == names(b) == ("ant", "bee", "cat")[: 2 if are_apart else 3]
