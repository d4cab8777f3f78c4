"""Status names a device whose worker hangs outside the steps of a round."""

import pytest

from peer.base.condition import Cause
from tests.support.simulator.loop import PROCESS
from tests.support.simulator.seams import simulated
from tests.support.simulator.status import LAG, peer_status
from tests.support.simulator.world import World

pytestmark = pytest.mark.ci

PACE = 20


async def is_named_until_it_recovers(world, site):
    await world.until(lambda: site.process.blocked_since)
    await world.wait(PACE + LAG)
    said = await world.status()
    assert said.peers_with(Cause.HANGS) == {0}, said.text
    assert said.code == peer_status(site.state).code == 1
    site.recover()
    await world.wait(LAG)
    return not (await world.status()).peers_with(Cause.HANGS)


@simulated
async def test_the_training_of_a_model_alone_hangs(tmp_path):
    async with World(tmp_path, keys={"pace": PACE}, min_peers=3) as world:
        a, _ = world.join("a", "b")
        await world.wait(10)
        a.hang()
        assert await is_named_until_it_recovers(world, a)


@simulated
async def test_work_between_two_rounds_hangs(tmp_path):
    def call_the_module():
        PROCESS.get().trainings += 1

    async with World(tmp_path, keys={"pace": 3600, "network": {"round_timeout": 60}}) as world:
        a, *_ = sites = world.join(*"abc")
        await world.until(lambda: all(site.has_model for site in sites))
        await world.wait(10)
        a.hang()
        working = a.run(a.rounds.service_context.in_worker(call_the_module), a.process)
        assert await is_named_until_it_recovers(world, a)
        await working
