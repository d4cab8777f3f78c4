"""Devices whose processors round the initial weights differently."""

import pytest

from peer.errors import ModelMismatchError
from tests.support.simulator.seams import simulated
from tests.support.simulator.world import World


def digests(*sites):
    return {site.rounds.swarm.own.record.model for site in sites}


@pytest.mark.ci("auto-True")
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


@pytest.mark.parametrize("named", [{"a": "b", "b": "a"}, {"a": "b"}, {"b": "a"}])
@simulated
async def test_peers_without_a_node_end_with_the_same_weights(tmp_path, named):
    async with World(tmp_path, model="custom", tickets=False, keys={"n": 2}) as world:
        (tmp_path / "plan.toml").write_text(world.plan.to_toml())
        sites = [world.invite("a"), world.invite("b", has_other_bits=True)]
        for index, site in enumerate(sites):
            others = [world.sites[name].settings["listen"] for name in named.get(site.name, "")]
            site.settings |= {"bootstrap": [], "peer": others}
            site.settings |= {"plan": tmp_path / "plan.toml", "index": index}
            site.start()
        await world.until(lambda: all(site.has_model for site in sites))
        assert len(digests(*sites)) == 1
