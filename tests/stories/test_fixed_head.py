"""A module with a fixed number of outputs meets a new class, or gets a typo."""

import inspect
from functools import partial

import numpy as np
import pytest
from PIL import Image
from torch import nn

from peer.base.condition import Cause
from tests.stories.test_samples import fleet, goes_on, learned, names
from tests.stories.test_tables import notices
from tests.support.simulator import tables
from tests.support.simulator.loop import PROCESS
from tests.support.simulator.seams import simulated
from tests.support.simulator.world import World

FORMS = ("images", "table", "npz")
OLD = ["ok", "rust", "worn"]


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.head = nn.Linear(3, PROCESS.get().code.width)

    def forward(self, x):
        return self.head(x.flatten(1)[:, :3])


class Mistyped(Net):
    def forward(self, x):
        return super().forward(x) * self.scael


def write(device, form, labels):
    """Give a device 60 samples, and return their spec."""
    y = np.resize(labels, 60)
    x = np.random.default_rng(ord(device.name)).random((60, 3))
    path = device.world.folder / f"{device.name}-{form}"
    if form == "npz":
        np.savez(path, x=x, y=y)
        return f"npz:{path}.npz"
    if form == "table":
        rows = [",".join([*map(str, row), label]) for row, label in zip(x, y, strict=True)]
        tables.write(path, "\n".join(["u,v,w,kind", *rows]))
        return f"csv:{path}#label=kind"
    for number, label in enumerate(y):
        (path / label).mkdir(parents=True, exist_ok=True)
        pixels = np.resize(255 * x[number], (4, 4)).astype(np.uint8)
        Image.fromarray(pixels).save(path / label / f"{number}.png")
    return f"images:{path}"


def join(world, name, form, labels):
    device = world.invite(name, form="npz")
    device.settings |= {"data": write(device, form, labels), "model": f"{__name__}:Net"}
    device.install(width=3)
    device.start()
    return device


def have_models(devices, generation):
    return all(own.generation == generation and own.has_model for own in devices)


@pytest.mark.release
@pytest.mark.parametrize("form", FORMS)
@simulated
async def test_a_new_class_comes_in_when_the_head_is_widened(tmp_path, form):
    async with fleet(tmp_path) as world:
        devices = await learned(world, join(world, "x", form, OLD), join(world, "y", form, OLD[:2]))
        x, y = devices
        write(x, form, OLD * 17 + ["crack"] * 9)
        await world.until(lambda: x.logged("the module needs 4 outputs"), 60)

        world.change()
        await world.until(partial(have_models, devices, 2), 300)
        assert names(x) == names(y) == tuple(OLD)
        await world.wait(5)
        assert "the module needs more outputs first" in (await world.status()).text

        for device in devices:
            await device.stop()
            device.install(width=4)
            device.start()
            await world.wait(15)
            assert device.load_model().is_made_alone
        world.change(module_of="x")
        await world.until(partial(have_models, devices, 3), 300)
        assert names(x) == names(y)
        assert sorted(names(y)) == ["crack", *OLD]


@pytest.mark.parametrize("form", FORMS[:2])
@simulated
async def test_a_spare_output_takes_a_new_class_at_a_plain_change(tmp_path, form):
    async with fleet(tmp_path) as world:
        x, y = await learned(world, *(join(world, name, form, OLD[:2]) for name in "xy"))
        assert names(y) == ("ok", "rust", "output 2")
        write(x, form, OLD[:2] * 26 + ["worn"] * 8)
        await world.wait(40)
        assert "lack it; bootstrap change would bring it in" in (await world.status()).text
        world.change()
        await world.until(partial(have_models, (x, y), 2), 300)
        assert names(y) == tuple(OLD)


@simulated
async def test_a_device_may_lack_a_class_of_images_in_a_run_that_ends(tmp_path):
    async with World(tmp_path, tickets=False, model="custom", keys={"until": None}) as world:
        x = join(world, "x", "images", OLD[1:])
        join(world, "y", "images", OLD)
        await world.until(lambda: x.round)
        assert names(x) == tuple(OLD)


@pytest.mark.parametrize("form", FORMS)
@simulated
async def test_a_typo_in_forward_is_blamed_on_the_module(tmp_path, form):
    async with fleet(tmp_path) as world:
        x, _ = await learned(world, *(join(world, name, form, OLD) for name in "xy"))
        await x.stop()
        x.settings["model"] = f"{__name__}:Mistyped"
        x.start()
        await world.wait(40)
        line = inspect.getsourcelines(Mistyped.forward)[1] + 1
        assert f"'scael' ({__file__}, line {line})" in x.logged("its module fails")[0]
        said = await world.status()
        assert "x: the module fails" in said.text
        assert "refused" not in said.text

        await x.stop()
        x.settings["model"] = f"{__name__}:Net"
        x.start()
        await goes_on(x)


@simulated
async def test_inputs_of_another_shape_are_blamed_on_the_data(tmp_path):
    async with fleet(tmp_path) as world:
        x, _ = await learned(world, *(join(world, name, "npz", OLD) for name in "xy"))
        await x.stop()
        np.savez(world.folder / "x-npz", x=np.ones((60, 2)), y=np.resize(OLD, 60))
        x.start()
        await world.wait(10)
        assert [*notices(x)] == [Cause.TABLE_REFUSED]
