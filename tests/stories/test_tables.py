"""Tables shrink, break and vanish, and the devices keep their models."""

import pytest

from panmesh import load_model
from peer.base.condition import Cause
from peer.errors import UserError
from peer.storage.owner.known_table import KNOWN_TABLE, confirm_smaller
from peer.storage.state import SIDES
from tests.support.simulator import tables
from tests.support.simulator.seams import simulated
from tests.support.simulator.status import bootstrap_status, peer_status
from tests.support.simulator.world import World

NOTICED = 30
"""Seconds in which a device notices a change of its table."""
PLAIN = {"method": "panm-loss", "final": {"sums": False, "verdict": False}}


def notices(site):
    preparation = site.peer._preparation
    return preparation._state.condition.notices if preparation else {}


async def says(world, site, *causes):
    def of_table():
        return tuple(cause for cause in notices(site) if cause.startswith("table-"))

    await world.until(lambda: of_table() == causes, NOTICED)


async def learned(world, names):
    sites = world.join(*names)
    await world.until(lambda: all(site.has_model for site in sites))
    await world.wait(1)
    return sites


async def restart(site):
    await site.stop()
    site.start()
    await site.world.wait(0.1)


def stored(site):
    return {path.name: path.read_bytes() for path in site.state.glob("*.safetensors")}


@simulated
async def test_a_stump_enters_no_fit_until_its_owner_confirms_it(tmp_path):
    async with World(tmp_path, keys={"pace": 30, "renew": 2, "min_peers": 3}) as world:
        a, b, _ = await learned(world, "abc")
        samples = a.rounds.learner.samples
        serial = b.common.serial
        split = stored(a)[SIDES]
        assert not confirm_smaller(a.state)
        a.write(40)
        await says(world, a, Cause.TABLE_SHRUNK)
        await world.until(lambda: a.round > 8)
        assert (a.rounds.learner.samples, b.common.serial) == (samples, serial)
        assert stored(a)[SIDES] == split
        assert len(a.logged("40 rows in place of 120")) == 1
        assert confirm_smaller(a.state)
        await says(world, a)
        await world.until(lambda: b.common.serial > serial)
        assert a.rounds.learner.samples < 40
        await restart(a)
        await world.until(lambda: a.rounds, NOTICED)


@simulated
async def test_small_losses_add_up(tmp_path):
    async with World(tmp_path, keys=PLAIN | {"pace": 20}) as world:
        a, _ = await learned(world, "ab")
        a.write(70)
        await world.until(lambda: a.rounds.learner.samples < 70)
        await restart(a)
        await world.until(lambda: a.rounds)
        a.write(50)
        await says(world, a, Cause.TABLE_SHRUNK)


def faults_of(site):
    """Spoil a site's table in one way after another, and yield the cause of each."""
    rows = tables.rows_of(site.name, 120)
    site.table.unlink()
    yield Cause.TABLE_ABSENT
    site.write(20)
    yield Cause.TABLE_SHRUNK
    site.write(tables.text_of(rows)[:-12])
    yield Cause.TABLE_REFUSED
    site.write(rows[:30] + [row | {tables.LABEL: ""} for row in rows[30:]])
    yield Cause.TABLE_SHRUNK
    site.write(without(rows, "pulse"))
    yield Cause.TABLE_REFUSED


def without(rows, column):
    return [{name: cell for name, cell in row.items() if name != column} for row in rows]


@simulated
async def test_a_resting_device_notices_each_fault_and_its_end(tmp_path):
    async with World(tmp_path, keys=PLAIN) as world:
        a, b = await learned(world, "ab")
        await b.stop()
        for cause in faults_of(a):
            await says(world, a, cause)
        assert not confirm_smaller(a.state)
        a.write(120)
        await says(world, a)
        assert a.round == 4


@pytest.mark.parametrize("tickets", [True, False])
@simulated
async def test_a_member_that_starts_without_its_table_waits_for_it(tmp_path, tickets):
    keys = PLAIN | {"pace": 20, "n": None if tickets else 3}
    async with World(tmp_path, tickets=tickets, keys=keys) as world:
        a, b, _ = await learned(world, "abc")
        await a.stop()
        before = stored(a)
        for cause in faults_of(a):
            await restart(a)
            await says(world, a, cause)
        goal = b.round + 3
        await world.until(lambda: b.round >= goal, 90)
        assert stored(a) == before
        said = [peer_status(a.state)]
        if tickets:
            said.append(await world.node.run(bootstrap_status(world.node.state)))
        for status in said:
            assert (status.code, "table" in status.text) == (1, True), status.text
            assert "cannot follow" not in status.text
        a.write(120)
        await says(world, a)
        await world.until(lambda: a.round > goal)
        assert stored(a)[SIDES] == before[SIDES]


@simulated
async def test_only_data_that_a_device_has_used_are_awaited(tmp_path):
    async with World(tmp_path, keys=PLAIN) as world:
        a, _ = await learned(world, "ab")
        newcomer = world.invite("new")
        newcomer.table.unlink()
        a.settings["data"] = str(tmp_path / "mistyped.csv")
        for site in (a, newcomer, a, newcomer):
            site.may_exit = True
            await restart(site)
            await world.until(lambda site=site: site.error, NOTICED)
            assert isinstance(site.error, UserError)
        newcomer.write(20)
        a.settings["data"] = str(newcomer.table)
        await restart(a)
        await says(world, a, Cause.TABLE_SHRUNK)


@simulated
async def test_a_state_without_a_known_size_goes_by_its_split(tmp_path):
    async with World(tmp_path) as world:
        a, _ = await learned(world, "ab")
        await a.stop()
        # Only a state in an earlier format lacks the record, and the upgrade makes it.
        (a.state / KNOWN_TABLE).unlink()
        world.patch.setattr("peer.storage.upgrade.needs_upgrade", lambda _: True)
        a.write(20)
        a.start()
        await world.until(lambda: a.logged("20 rows in place of 120"), NOTICED)


@pytest.mark.parametrize("task", ["classification", None])
@simulated
async def test_a_change_of_the_plan_lets_no_stump_in(tmp_path, task):
    async with World(tmp_path, keys=PLAIN, task=task) as world:
        a, b, _ = await learned(world, "abc")
        before = load_model(a.state).checkpoint.plan
        a.write(20)
        world.change(**({} if task else {"label": "weight"}))
        await world.until(lambda: b.generation == 2 and b.has_model)
        await says(world, a, Cause.TABLE_SHRUNK)
        a.table.unlink()
        await restart(a)
        await says(world, a, Cause.TABLE_ABSENT)
        assert load_model(a.state).checkpoint.plan == before
        a.write(120)
        await world.until(lambda: a.generation == 2 and a.has_model)


@simulated
async def test_a_late_site_may_lack_a_column_and_names_what_is_left_out(tmp_path):
    rows = without(tables.rows_of("late", 120), "pulse")
    rows = [row | {"sodium": 140 + at % 7} for at, row in enumerate(rows)]
    rows[:10] = [row | {tables.LABEL: "cured"} for row in rows[:10]]
    async with World(tmp_path) as world:
        await learned(world, "ab")
        (late,) = world.join("late", rows=rows)
        await world.until(lambda: late.has_model)
        await restart(late)
        await world.until(lambda: late.rounds)
        assert {cause: own.names for cause, own in notices(late).items() if own.names} == {
            Cause.CLASSES_LEFT_OUT: ("cured",),
            Cause.COLUMNS_LEFT_OUT: ("sodium",),
            Cause.COLUMNS_LACKING: ("pulse",),
        }
        load_model(late.state).export(tmp_path / "late.safetensors", "safetensors")
        for source in (late.state, tmp_path / "late.safetensors"):
            assert len(load_model(source).estimator().predict(rows)) == 120
        await world.wait(NOTICED)
        status = await world.node.run(bootstrap_status(world.node.state))
        assert (status.code, "cured" in status.text) == (0, True), status.text
        world.change()
        await world.until(lambda: late.generation == 2)
        assert Cause.CLASSES_LEFT_OUT not in notices(late)
