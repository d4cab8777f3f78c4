"""Status names a device whose sensor is broken, and no more leaves it than the plan allows."""

import numpy as np
import pytest

from tests.support.simulator.seams import simulated
from tests.support.simulator.status import peer_status
from tests.support.simulator.world import World

WARNING = "the model is at chance, as its answers do not follow the labels; check the site's sensor"


def start(world, name, *, is_broken=False):
    device = world.invite(name, rows=1000, has_signals=True)
    x, y = device.samples
    if is_broken:
        x = np.random.default_rng(0).normal(size=x.shape).astype(np.float32)
    np.savez(device.table, x=x, y=y)
    device.start()
    return device


@pytest.mark.ci("{}")
@pytest.mark.parametrize("wishes", [{}, {"share": "sums"}], ids=str)
@simulated
async def test_status_names_the_device(tmp_path, wishes):
    async with World(tmp_path, model="custom", min_peers=3, **wishes) as world:
        a, b = start(world, "a"), start(world, "b")
        broken = start(world, "broken", is_broken=True)
        await world.until(lambda: all(device.has_model for device in (a, b, broken)))
        await world.wait(10)
        own, said = peer_status(broken.state), await world.status()
        assert WARNING in own.text
        assert "at chance" not in peer_status(a.state).text
        assert said.text.count(f"Warning for broken: {WARNING}") == (not wishes)
        assert ("at chance" in said.text) == (not wishes)
        assert said.code == 0
