"""A Dataset fails within a round, and devices merge their classes apart from the others."""

from torch.utils.data import DataLoader, default_collate

from peer.base.condition import Cause
from tests.stories.test_samples import fleet, goes_on, learned, names, with_labels
from tests.support.simulator.own_code import Recordings
from tests.support.simulator.seams import simulated


def unreadable_if_spoiled(recordings, number, read=Recordings.__getitem__):
    """Also the samples that the device already trains on fail."""
    if recordings._site.is_spoiled:
        raise OSError("the recording cannot be read")
    return read(recordings, number)


def collate(samples):
    return default_collate(samples)


@simulated
async def test_a_loader_that_fails_within_a_round_ends_no_device(tmp_path):
    async with fleet(tmp_path) as world:
        devices = [world.invite(name, form="dataset") for name in "ab"]
        for device in devices:
            device.settings["data"] = DataLoader(device.settings["data"], 8, collate_fn=collate)
            device.start()
        a, _ = await learned(world, *devices)
        world.patch.setattr(Recordings, "__getitem__", unreadable_if_spoiled)
        a.spoil()
        await world.wait(70)
        assert a.logged("this device waits for its data")
        assert Cause.TABLE_REFUSED in str((await world.status()).summary)
        a.write(150)
        await goes_on(a)


@simulated
async def test_devices_that_merged_apart_take_the_classes_of_the_node(tmp_path):
    async with fleet(tmp_path) as world:
        apart = [with_labels(world, name, ["ant", "bee"]) for name in "ab"]
        others = [with_labels(world, name, ["bee", "cat"]) for name in "cd"]
        await world.wait(2)
        world.cut(*apart)
        await learned(world, *apart, *others)
        world.heal(*apart)
        await world.until(lambda: all(own.logged("begins anew with theirs") for own in apart))
        await learned(world, *apart)
        assert {*map(names, apart)} == {("bee", "cat")}
