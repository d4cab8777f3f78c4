"""Devices whose processors round the initial weights differently."""

import pytest

from peer.errors import ModelMismatchError
from tests.support.simulator.seams import simulated
from tests.support.simulator.world import World


def digests(*sites):
    return {site.rounds.swarm.own.record.model for site in sites}


@pytest.mark.parametrize(("method", "tickets"), [("auto", True), ("cfl", True), ("auto", False)])
@simulated
async def test_any_processor_joins_and_another_module_does_not(tmp_path, method, tickets):
    keys = {"method": method, "pace": 60, "renew": 2}
    async with World(tmp_path, model="custom", tickets=tickets, keys=keys) as world:
        (odd,) = world.join("odd", has_other_bits=True)
        (a,) = world.join("a")
        await world.until(lambda: odd.has_model and a.has_model)
        (late,) = world.join("late", has_other_bits=True)
        await world.until(lambda: late.has_model)
        assert len(digests(odd, a, late)) == 1

        stranger = world.invite("stranger")
        stranger.install(width=9)
        stranger.may_exit = True
        stranger.start()
        await world.until(lambda: not stranger.is_running, 60)
        assert isinstance(stranger.error, ModelMismatchError)

        # The weights are in the states, so a restart needs no member.
        before = digests(a)
        for machine in (odd, a, late, *[world.node] * tickets):
            await machine.stop()
        for site in (odd, a):
            site.start()
            await world.wait(20)
            assert digests(site) == before
            await site.stop()
