"""Devices that others can dial go on while the bootstrap node is off, also through restarts."""

import pytest

from tests.stories.test_rest import all_count
from tests.support.simulator.seams import simulated
from tests.support.simulator.world import World


@pytest.mark.parametrize("restarts", [["b", "b"], ["abc"]], ids=["one, twice", "all at once"])
@simulated
async def test_a_restarted_device_is_dialled_where_it_was(tmp_path, restarts):
    async with World(tmp_path, keys={"pace": 60, "rounds": 2}) as world:
        sites = world.join(*"abc")
        await world.until(lambda: all(site.has_model for site in sites))
        await world.node.kill()
        for names in restarts:
            restarted = [site for site in sites if site.name in names]
            for site in restarted:
                await site.kill()
            for site in restarted:
                site.start()
            await world.wait(70)
            assert all_count(sites, 2)
        before = max(site.round for site in sites)
        await world.until(lambda: all(site.round > before for site in sites), 130)
        assert not any(site.logged("cannot be reached from here") for site in sites)
