"""A device's clock that jumps does not give status impossible times."""

import time

import pytest

from tests.support.simulator.seams import simulated
from tests.support.simulator.world import World

pytestmark = pytest.mark.ci


@pytest.mark.parametrize("jump", [-3 * 86_400, 3 * 86_400])
@simulated
async def test_the_time_of_a_fit_outlasts_a_jump_and_a_restart(tmp_path, jump):
    began = time.time()
    async with World(tmp_path, keys={"pace": 600}) as world:
        a, *_ = sites = world.join(*"abc")
        await world.until(lambda: all(site.has_model for site in sites))
        await world.wait(20)
        a.set_clock(jump)
        await a.stop()
        a.start()
        await world.wait(20)
        said = await world.status()
        assert all(began < own["fit"]["since"] < time.time() for own in said.summary["peers"])
