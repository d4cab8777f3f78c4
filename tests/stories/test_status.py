"""What the status commands say while ordinary things happen to a federation."""

import errno
import os

import pytest

from peer.base.condition import Cause
from peer.cli.commands.checks import _health
from peer.storage import state as state_module
from tests.support.simulator.seams import simulated
from tests.support.simulator.status import bootstrap_status, peer_status, status_by_address
from tests.support.simulator.world import World


async def status_of(world):
    node = world.node
    if world.has_tickets:
        return await node.run(bootstrap_status(node.state))
    return await node.run(status_by_address(node.address))


async def learning(world, names):
    sites = world.join(*names)
    await world.until(lambda: all(site.has_model for site in sites))
    await world.wait(20)
    return sites


def probe(site):
    return _health(site.state, ready=True, finished=False)


@pytest.mark.parametrize("tickets", [True, False])
@simulated
async def test_a_stop_is_a_fault_only_when_it_pauses_the_others(tmp_path, tickets):
    async with World(tmp_path, tickets=tickets, share="sums") as world:
        a, b, c, d = await learning(world, "abcd")
        await d.stop()
        assert (await status_of(world)).code == 0
        await c.stop()
        said = await status_of(world)
        assert said.code == 1
        assert "learning is paused: it needs 3 running devices, and has 2" in said.text
        assert "learn together" not in said.text
        assert "one every" not in said.text
        await a.stop()
        await b.stop()
        said = await status_of(world)
        assert said.code == 1
        assert "no device is running" in said.text
        for site in (a, b, c):
            site.start()
        await world.wait(60)
        assert (await status_of(world)).code == 0


@simulated
async def test_a_full_disk_is_no_wanted_stop(tmp_path, monkeypatch):
    async with World(tmp_path) as world:
        *_, c = await learning(world, "abc")
        write = state_module.write_atomically

        def write_unless_full(path, content):
            if path.parent == c.state:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            write(path, content)

        c.may_exit = True
        with monkeypatch.context() as full:
            full.setattr(state_module, "write_atomically", write_unless_full)
            await world.until(lambda: not c.is_running)
        said = await status_of(world)
        assert said.code == peer_status(c.state).code == 1
        assert "c: has ended because its disk is full" in said.text
        assert "No space left" in peer_status(c.state).text
        assert probe(c)[1].startswith("ended with an error")
        c.start()
        await world.wait(40)
        assert (await status_of(world)).code == peer_status(c.state).code == 0


@simulated
async def test_a_newcomer_with_an_unfit_table_has_failed(tmp_path):
    async with World(tmp_path) as world:
        await learning(world, "ab")
        (c,) = world.join("c", rows="secret,other\n1,2\n3,4\n")
        c.may_exit = True
        await world.until(lambda: not c.is_running)
        said = await status_of(world)
        assert said.code == peer_status(c.state).code == 1
        assert "c: has ended with an error" in said.text
        assert "secret" not in str(said)
        assert "secret" in peer_status(c.state).text


@simulated
async def test_a_refused_plan_is_shown_for_as_long_as_the_device_waits(tmp_path):
    async with World(tmp_path) as world:
        a, b = await learning(world, "ab")
        world.change(label="mistyped", task="classification")
        await world.wait(200)
        said = await status_of(world)
        assert said.code == peer_status(a.state).code == 1
        assert said.text.count("cannot follow the changed plan") == 2
        assert "2 waiting" in said.text
        assert "mistyped" in peer_status(a.state).text
        assert probe(a)[1].startswith("alive, but stuck")
        await a.stop()
        await b.kill()
        await world.wait(80)
        assert "(1 dead, 1 stopped)" in (await status_of(world)).text


@simulated
async def test_a_condition_is_told_once_and_again_to_a_restored_node(tmp_path):
    async with World(tmp_path) as world:
        a, _ = await learning(world, "ab")
        backup = world.node.back_up()
        sent = []
        world.network.rules.append(lambda _, header: sent.append(header))
        a.rounds.state.condition.note(Cause.BUDGET_SPENT, "for the owner alone")
        await world.wait(200)
        assert [header["kind"] for header in sent].count("tell-condition") == 1
        assert "for the owner" not in str(sent)
        await world.node.restore(backup)
        world.node.start()
        await world.wait(45)
        assert "a: there is no common model" in (await status_of(world)).text
