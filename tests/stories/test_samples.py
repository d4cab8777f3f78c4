"""Arrays, data functions and Datasets grow, break and get new classes."""

import numpy as np
import pytest

from peer.base.condition import Cause
from peer.storage.state import stored_card, stored_sides
from tests.stories.test_tables import notices, says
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
