"""A new device must not be told to change a module that its fleet's rules already suit."""

import numpy as np
import pytest

from tests.releases.test_changed_meanings import normalising, pixels
from tests.support.simulator.seams import simulated
from tests.support.simulator.world import World


@pytest.mark.ci
@pytest.mark.parametrize("rules", ["#version=4", ""])
@simulated
async def test_a_newcomer_gets_advice_on_bytes_only_by_its_fleets_rules(tmp_path, rules):
    async def joined(*names, options):
        devices = [world.invite(name, form="npz") for name in names]
        for device in devices:
            x, y = pixels(120)
            np.savez(device.table, x=x, y=y)
            device.settings["data"] += options
            device.settings["model"] = f"{normalising.__module__}:normalising"
            device.start()
        await world.until(lambda: all(device.round > 1 for device in devices))
        return devices

    async with World(tmp_path, model="custom", keys={"pace": 30, "renew": 2}) as world:
        first = await joined("a", "b", options=rules)
        (newcomer,) = await joined("c", options="")
        is_advised = any(own.logged("divide them by 255") for own in (*first, newcomer))
        assert is_advised == (not rules)
