"""Only a wanted stop reads "stopped", for every observer, and whatever the node has missed.

A device that has crashed is a fault. One that has said why it ends reads "failed", and not "dead".
"""

import errno
import json
import os

import pytest

from bootstrap.cli.status import look_at
from bootstrap.cli.view import result_lines
from peer.system import private
from peer.views.web import charts
from tests.stories.test_status import learning
from tests.support.simulator.seams import simulated
from tests.support.simulator.status import LAG, member_status, peer_status
from tests.support.simulator.world import World

pytestmark = pytest.mark.ci
KEYS = {"rounds": 2, "pace": 120, "final": {"sums": False}}


def fail_once(owner, name):
    def fail(*_):
        delattr(owner, name)
        raise RuntimeError("a bug")

    setattr(owner, name, fail)


def break_training(site):
    fail_once(site.rounds._work, "train")


def break_task_beside_rounds(site):
    fail_once(site.peer, "_health")


def fill_disk(site):
    create = private.open_to_write

    def create_unless_full(path, *arguments):
        if site.state in path.parents:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return create(path, *arguments)

    site.world.patch.setattr(private, "open_to_write", create_unless_full)


async def crash(site, cause=break_training):
    site.may_exit = True
    cause(site)
    await site.world.until(lambda: not site.is_running)
    assert site.error is not None


@pytest.mark.ci("True-break_training", "True-fill_disk", "False-break_task_beside_rounds")
@pytest.mark.parametrize("cause", [break_training, break_task_beside_rounds, fill_disk])
@pytest.mark.parametrize("tickets", [True, False])
@simulated
async def test_a_crash_while_the_node_is_off_is_no_wanted_stop(tmp_path, tickets, cause):
    async with World(tmp_path, tickets=tickets, keys=KEYS) as world:
        a, _, crashed, stopped = await learning(world, "abcd")
        await world.node.kill()
        await stopped.stop()
        await crash(crashed, cause)
        assert "(1 failed)" in peer_status(crashed.state).text
        if tickets:
            said = await a.run(member_status(a.state))
            assert "(2 running, 1 dead, 1 stopped)" in said.text
        world.node.start()
        await world.wait(LAG)
        said = await world.status()
        assert "(2 running, 1 dead, 1 stopped)" in said.text
        assert (said.code, said.blamed) == (1, {crashed.row.index})
        assert not any(site.logged("left out") for site in world.sites.values())


@simulated
async def test_an_earlier_stop_hides_no_crash_that_the_node_has_missed(tmp_path):
    async with World(tmp_path, keys=KEYS) as world:
        *_, c = await learning(world, "abc")
        await c.stop()
        await world.node.stop()
        c.start()
        await world.until(lambda: c.round > KEYS["rounds"])
        await crash(c)
        world.node.start()
        await world.wait(LAG)
        said = await world.status()
        assert "(2 running, 1 dead)" in said.text
        assert said.code == 1
        assert "(2 running, 1 failed)" in (await c.run(member_status(c.state))).text


@simulated
async def test_a_crash_is_no_wanted_stop_in_any_view_or_if_its_reason_is_lost(tmp_path):
    async with World(tmp_path, keys=KEYS) as world:
        _, _, c, d = await learning(world, "abcd")
        await crash(c)
        log = await world.node.run(look_at(world.node.directory))
        node = world.node.serving
        views = [
            json.dumps(charts.topology_options(log, {}, bags=True, by_found=True)),
            " ".join(result_lines(node.results, node.reports())),
            " ".join(event.text for event in log.events),
        ]
        for view in views:
            assert "failed" in view
            assert "stopped" not in view

        def delay_of_reason(host, header):
            return 3600 if host is d.host and header["kind"] == "tell-condition" else 0

        world.network.rules.append(delay_of_reason)
        await crash(d)
        assert "(2 running, 1 dead, 1 failed)" in (await world.status()).text


@simulated
async def test_a_device_that_a_finished_federation_refuses_has_failed(tmp_path):
    async with World(tmp_path, keys=KEYS | {"until": None, "pace": None}) as world:
        sites = world.join("a", "b")
        await world.until(lambda: not any(site.is_running for site in sites))
        (late,) = world.join("late")
        late.may_exit = True
        await world.until(lambda: not late.is_running)
        assert "the federation has finished" in str(late.error)
        await world.wait(2 * LAG)
        said = await world.status()
        assert "dead" not in said.text
        assert "late: has ended with an error before its first round" in said.text
        assert said.code == 1

        world.revoke(late)
        await world.wait(5)
        assert (await world.status()).code == 0
