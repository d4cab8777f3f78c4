"""Devices with a module of their own live through new classes, new samples and hanging training."""

import pytest

from peer.base.condition import Cause
from tests.support.simulator.samples import FORMS
from tests.support.simulator.seams import simulated
from tests.support.simulator.status import LAG
from tests.support.simulator.world import World

PACE = 10


def fleet(folder, **keys):
    return World(folder, model="custom", keys={"pace": PACE, "renew": 2, **keys})


async def learned(world, form="npz"):
    devices = world.join("a", "b", "c", form=form, has_signals=True)
    await world.until(lambda: all(device.has_model for device in devices))
    return devices


def classes_predicted_by(device):
    return device.load_model().scores(device.samples.x).shape[1]


@pytest.mark.release
@pytest.mark.parametrize("form", FORMS)
@simulated
async def test_a_change_brings_in_a_new_class_and_ends_no_device(tmp_path, form):
    async with fleet(tmp_path) as world:
        a, b, c = devices = await learned(world, form)
        a.write(180, has_new_class=True)
        await world.wait(3 * PACE)
        b.host.work = c.host.work = 0.1  # so the device with the new class announces first
        world.change()
        await world.until(lambda: all(own.generation == 2 and own.has_model for own in devices))
        assert [classes_predicted_by(device) for device in devices] == [3, 3, 3]
        said = await world.status()
        assert said.code == 0, said.text
        assert not said.peers_with(Cause.CLASSES_LEFT_OUT)


@pytest.mark.ci("dataset")
@pytest.mark.parametrize("form", FORMS)
@simulated
async def test_a_device_with_a_new_class_learns_on_after_a_power_cut(tmp_path, form):
    async with fleet(tmp_path) as world:
        a, _, _ = await learned(world, form)
        a.write(240, has_new_class=True)
        await a.kill()
        last_round = a.round
        a.start()
        await world.until(lambda: a.round >= last_round + 3, LAG)
        assert a.rows_in_use == 200  # those of the known classes
        assert classes_predicted_by(a) == 2
        said = await world.status()
        assert said.code == 0, said.text
        assert said.peers_with(Cause.CLASSES_LEFT_OUT) == {a.row.index}


@pytest.mark.release
@pytest.mark.parametrize("method", ["auto", "cfl"])
@simulated
async def test_a_hanging_device_holds_up_nobody_and_status_names_it(tmp_path, method):
    async with fleet(tmp_path, method=method) as world:
        a, b, c = await learned(world)
        c.hang()
        await world.until(lambda: c.process.blocked_since)
        last_round = c.round
        await world.wait(LAG)
        said = await world.status()
        rounds = min(a.round, b.round) - last_round
        assert rounds >= LAG // PACE - 1, f"{rounds} rounds, and status exits with {said.code}"
        assert said.code == 1
        assert said.blamed == {c.row.index}, said.text
        c.recover()
        await world.wait(LAG)
        assert c.round >= a.round - 1
        assert (await world.status()).code == 0


@pytest.mark.ci("function")
@pytest.mark.parametrize("form", ["function", "dataset"])
@simulated
async def test_new_samples_that_are_in_no_watched_file_are_learned(tmp_path, form):
    async with fleet(tmp_path) as world:
        a, _, _ = await learned(world, form)
        a.write(240)
        await world.wait(6 * PACE)
        assert a.rows_in_use == 240
