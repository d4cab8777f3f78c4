"""What the status commands say while ordinary things happen to a federation."""

import errno
import os

import pytest

from peer.base.condition import Cause
from peer.cli.commands.checks import _health
from peer.storage import state as state_module
from tests.support.simulator import tables
from tests.support.simulator.seams import simulated
from tests.support.simulator.status import (
    bootstrap_status,
    member_status,
    peer_status,
    status_by_address,
)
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
        await world.wait(10)
        assert peer_status(a.state).code == 1
        assert probe(a)[1].startswith("alive, but stuck")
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
    # A resting device makes no new file, so the next round is the first to fail.
    async with World(tmp_path, keys={"pace": 60}) as world:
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
        a.rounds.state.condition.note(Cause.CLASSES_LEFT_OUT, "for the owner", names=("rare",))
        await world.wait(200)
        assert [header["kind"] for header in sent].count("tell-condition") == 1
        assert "for the owner" not in str(sent)
        await world.node.restore(backup)
        world.node.start()
        await world.wait(45)
        assert "a: the rows of the class rare" in (await status_of(world)).text


@pytest.mark.parametrize("words", ["the changed table is refused", "the table has lost most"])
@simulated
async def test_a_broken_table_is_a_fault_until_it_is_mended(tmp_path, words):
    async with World(tmp_path, keys={"pace": 30}) as world:
        a, _ = await learning(world, "ab")
        a.write(a.table.read_text()[:-12] if "refused" in words else 25)
        for _ in ("while it runs", "after a restart"):
            await world.wait(100)
            said = await status_of(world)
            assert said.code == peer_status(a.state).code == 1
            assert f"a: {words}" in said.text
            assert "cannot follow" not in said.text
            assert not probe(a)[0]
            await a.stop()
            a.start()
        a.write(120)
        await world.wait(60)
        assert (await status_of(world)).code == peer_status(a.state).code == 0
        assert probe(a)[0]


@pytest.mark.release
@simulated
async def test_the_advised_change_brings_in_a_class_and_a_column(tmp_path):
    async with World(tmp_path, keys={"rounds": 2, "final": {"sums": False}}) as world:
        await learning(world, "ab")
        for name in "cde":
            rows = [row | {"height": row["age"] % 7} for row in tables.rows_of(name, 120)]
            for row in rows[:20] if name == "c" else ():
                row[tables.LABEL] = "grave"
            world.join(name, rows=rows)
        await world.wait(60)
        said = await status_of(world)
        assert said.code == 0
        assert "c: the rows of the class grave are left out" in said.text
        assert "c, d, e: the column height is left out; bootstrap change would" in said.text
        world.change()
        await world.wait(60)
        said = await status_of(world)
        assert said.code == 0
        assert "left out" not in said.text
        assert "a, b: the table lacks the column height" in said.text


@simulated
async def test_a_stopped_device_stays_stopped_across_a_change(tmp_path):
    async with World(tmp_path) as world:
        *_, c = await learning(world, "abc")
        await c.stop()
        world.change()
        for seconds in (2, 2, 5, 20, 100):
            await world.wait(seconds)
            said = await status_of(world)
            assert said.code == 0, said.text
            assert said.summary["peers"][2]["state"] == "left"


@simulated
async def test_late_sites_under_epsilon_are_no_fault_but_gave_no_rows(tmp_path):
    async with World(tmp_path, epsilon=4.0) as world:
        for name in "abcde":
            world.join(name)
            for seconds in (1, 4, 60):
                await world.wait(seconds)
                said = await status_of(world)
                assert said.code == 0, said.text
        assert said.fits == dict.fromkeys(range(5), (0, 1, 2))
        assert "hold the rows of a, b, c since " in said.text
        assert "they were fitted without d, e" in said.text
        late = world.sites["e"]
        before = peer_status(late.state).summary["fits"]
        await late.stop()
        late.start()
        await world.wait(30)
        assert peer_status(late.state).summary["fits"] == before


@simulated
async def test_a_night_off_is_said_and_is_no_fault(tmp_path):
    async with World(tmp_path, keys={"pace": 30, "min_peers": 4}) as world:
        (large,) = world.join("large", rows=600)
        a, *_ = await learning(world, "abc")
        await large.stop()
        a.write(130)
        await world.wait(400)
        said = await status_of(world)
        assert said.code == peer_status(a.state).code == 0
        assert "hold the rows of large, a, b, c since " in said.text
        assert "the next fit waits for large" in said.text


@simulated
async def test_a_revoked_device_is_told_how_to_join_again(tmp_path):
    async with World(tmp_path) as world:
        *_, c = await learning(world, "abc")
        world.revoke(c)
        await world.until(lambda: not c.is_running)
        said = peer_status(c.state)
        assert "paused" not in said.text
        assert "start it with a new ticket and the same --state" in said.text


@simulated
async def test_a_restored_node_soon_knows_of_a_fault_again(tmp_path):
    async with World(tmp_path) as world:
        *_, c = await learning(world, "abc")
        backup = world.node.back_up()
        c.write(20)
        for pause in (60, 40, 45):  # at other moments between two of the device's checks
            await world.wait(pause)
            await world.node.restore(backup)
            world.node.start()
            await world.wait(10)
            assert "c: the table has lost most of its rows" in (await status_of(world)).text


@simulated
async def test_the_round_is_that_of_the_learners_and_the_next_fit_is_named(tmp_path):
    async with World(tmp_path, keys={"pace": 60}) as world:
        a, b, c = await learning(world, "abc")
        await c.stop()
        c.write(20)
        c.start()
        await world.wait(180)
        said = await status_of(world)
        assert said.summary["round"] == a.round == b.round
        renewal = world.plan.periods.end_of(a.round + 1)
        assert f"calls for a new fit at the next renewal, in round {renewal}" in said.text
        assert "a, b learn together" in said.text
        assert "the fit may have to wait for c" in said.text
        assert "c learns" not in said.text


@simulated
async def test_no_round_is_named_for_a_fit_that_waits_for_a_member(tmp_path):
    async with World(tmp_path, keys={"pace": 20}) as world:
        a, _, _, d = await learning(world, "abcd")
        await d.stop()
        a.write(130)
        await world.wait(300)
        said = await status_of(world)
        assert "the next fit waits for d" in said.text
        assert "calls for a new fit" not in said.text


@simulated
async def test_a_member_names_the_rows_in_its_models_while_the_node_is_off(tmp_path):
    async with World(tmp_path, keys={"pace": 60}) as world:
        a, b, c = await learning(world, "abc")
        await world.node.stop()
        assert "learn together" not in (await status_of(world)).text
        said = await a.run(member_status(a.state))
        assert "the bootstrap node does not answer" in said.text
        assert "The common models hold the rows of a, b, c since" in said.text
        last = a.round
        for site in (a, b, c):
            await site.stop()
        said = await a.run(member_status(a.state))
        assert f"(2 silent, 1 stopped); round {last}" in said.text
        assert "The common models at a hold the rows of a, b, c since" in said.text
        assert "The first usable models" not in said.text
        assert "calls for a new fit" not in said.text


@simulated
async def test_members_tell_of_a_stop_that_the_node_has_missed(tmp_path):
    async with World(tmp_path, keys={"pace": 600}) as world:
        _, _, c = await learning(world, "abc")
        await world.node.stop()
        await c.stop()
        world.node.start()
        await world.wait(120)
        said = await status_of(world)
        assert "(2 running, 1 stopped)" in said.text
        assert said.code == 0


@simulated
async def test_a_site_that_has_missed_a_change_is_told_that_its_record_may_be_old(tmp_path):
    async with World(tmp_path, keys={"pace": 60}) as world:
        a, b, c = await learning(world, "abc")
        await c.stop()
        world.change()
        await world.until(lambda: all(site.generation == 2 and site.round for site in (a, b)))
        await world.node.stop()
        said = await c.run(member_status(c.state))
        assert "some members follow another plan" in said.text
        assert "calls for a new fit" not in said.text
        assert "another plan" not in (await a.run(member_status(a.state))).text
