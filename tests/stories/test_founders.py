"""A founder that fails before the first round does not keep the others from beginning."""

import math

import pytest

from tests.stories.test_slow_devices import every_way, named, world_of
from tests.support.simulator.seams import simulated


@pytest.mark.ci("auto", "cfl")
@every_way
@simulated
async def test_the_others_agree_without_a_leader_that_hangs(tmp_path, way):
    async with world_of(tmp_path, way, pace=20, min_peers=3) as world:
        (first,) = world.join("a")
        await world.wait(10)
        first.slow_down(math.inf)
        await world.wait(40)  # it has begun to train a model alone
        others = world.join(*"bcd")
        await world.until(lambda: all(site.has_model for site in others), 150)
        await world.wait(20)
        assert await named(world) == (1, {"a": "starts-slowly"})

        first.recover()
        await world.until(lambda: first.has_model, 150)
        await world.wait(30)
        assert await named(world) == (0, {})


@pytest.mark.ci("stop-auto", "kill-cfl")
@pytest.mark.parametrize("way", ["auto", "cfl"])
@pytest.mark.parametrize("ending", ["stop", "kill"])
@simulated
async def test_columns_that_no_round_has_stored_bind_nobody(tmp_path, way, ending):
    async with world_of(tmp_path, way, pace=20, min_peers=2) as world:
        founders = world.join("a", "b")
        for site in founders:
            site.slow_down(15)
        await world.until(lambda: all(site.rounds for site in founders))
        await world.wait(1)
        assert not any(site.round for site in founders)
        for site in founders:
            await getattr(site, ending)()
        others = world.join("c", "d")
        await world.until(lambda: all(site.has_model for site in others), 200)
