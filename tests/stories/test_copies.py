"""A copy of a running device's state exits, and status names it. Nothing else counts as a copy."""

import pytest

from bootstrap.tickets.fleets import invite_fleet
from peer.observing import findings
from tests.support.simulator.seams import simulated
from tests.support.simulator.status import COPIED, LAG, member_status
from tests.support.simulator.world import World

pytestmark = pytest.mark.ci

QUICK = {"method": "panm-loss", "pace": 20, "final": {"verdict": False, "sums": False}}


async def learned(world, **properties):
    sites = world.join(*"abc", **properties)
    await world.until(lambda: all(site.has_model for site in sites))
    return sites


async def ended_as_copy(world, copy):
    copy.start()
    await world.until(lambda: not copy.is_running, LAG)
    assert "is a copy" in copy.error.message


@pytest.mark.parametrize(
    ("tickets", "is_hidden", "method"),
    [(True, False, "panm-loss"), (True, True, "cfl"), (False, False, "panm-loss")],
)
@simulated
async def test_status_names_a_copy_and_the_original_goes_on(tmp_path, tickets, is_hidden, method):
    async with World(tmp_path, tickets=tickets, keys=QUICK | {"method": method}) as world:
        _, b, _ = sites = await learned(world, is_hidden=is_hidden)
        await ended_as_copy(world, world.clone(b))
        said = await world.status()
        assert said.peers_with(COPIED) == {b.row.index}
        assert "a copy of this device's state was started" in said.text
        assert said.code == 1
        before = b.round
        await world.until(lambda: all(site.round >= before + 2 for site in sites), LAG)
        assert (await world.status()).code_without_copies == 0


@simulated
async def test_a_copy_outlasts_restarts_and_is_a_fault_for_a_time(tmp_path, monkeypatch):
    async with World(tmp_path, keys=QUICK) as world:
        a, b, _ = await learned(world)
        await ended_as_copy(world, world.clone(b))
        for machine in (world.node, b):
            await machine.kill()
            machine.start()
        await world.wait(LAG)
        assert (await a.run(member_status(a.state))).peers_with(COPIED) == {b.row.index}
        assert (await world.status()).code == 1
        monkeypatch.setattr(findings, "COPY_IS_FAULT", LAG)
        said = await world.status()
        assert (said.code, said.peers_with(COPIED)) == (0, {b.row.index})
        monkeypatch.setattr(findings, "COPY_IS_NAMED", LAG)
        assert not (await world.status()).peers_with(COPIED)


@simulated
async def test_an_old_image_on_a_board_without_a_clock_does_not_oust_the_original(tmp_path):
    async with World(tmp_path, keys=QUICK) as world:
        _, b, _ = await learned(world)
        copy, imaged_at = world.clone(b), world.now
        await world.wait(10)
        await b.stop()
        b.start()
        await world.wait(LAG)
        copy.set_clock(imaged_at - world.now)
        await ended_as_copy(world, copy)
        assert (await world.status()).peers_with(COPIED) == {b.row.index}


@simulated
async def test_a_copy_joins_as_a_new_device_by_its_hint(tmp_path):
    async with World(tmp_path, keys=QUICK) as world:
        ticket = invite_fleet(world.node.directory, "image", 86_400, uses=3).text()
        sites = [world.invite(name) for name in "ab"]
        for site in sites:
            site.settings["bootstrap"] = [ticket]
            site.start()
        await world.until(lambda: all(site.has_model for site in sites))
        copy = world.clone(sites[0])
        await ended_as_copy(world, copy)
        assert "delete this copy, and start again with the image's ticket" in copy.error.hint
        await copy.restore(None)
        copy.start()
        await world.until(lambda: copy.has_model)
        assert copy.row.index not in {site.row.index for site in sites}


@pytest.mark.parametrize("tickets", [True, False])
@simulated
async def test_restarts_backups_and_moves_are_no_copies(tmp_path, tickets):
    async with World(tmp_path, tickets=tickets, keys=QUICK) as world:
        _, b, _ = await learned(world)
        backup = b.back_up()
        for _ in range(3):
            await b.kill()
            b.start()
            await world.wait(3)
        await b.restore(backup)
        b.host.clock = -86_400
        b.start()
        await world.wait(30)
        await b.kill()
        moved = world.clone(b)
        moved.start()
        await world.until(lambda: moved.has_learned_since_start, LAG)
        await moved.kill()
        b.start()
        await world.until(lambda: b.has_learned_since_start, LAG)
        await world.wait(LAG)
        said = await world.status()
        assert (said.code, said.peers_with(COPIED)) == (0, set()), said.text
