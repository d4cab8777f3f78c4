"""The fleets since 0.6.0 go on: a ticket for several devices, a pin, and a cap on bytes."""

import asyncio
import json
import time
from contextlib import asynccontextmanager
from pathlib import Path

import numpy as np
import pytest

from panmesh import Peer, PeerSettings, Plan
from peer.errors import UserError
from peer.runtime.owner.daily_bytes import DAY
from peer.storage.kept_models import MOST_KEPT
from peer.storage.runs.rows import read_metrics
from tests.releases.archives import files_in, unpack
from tests.releases.stored_node import stored_node
from tests.releases.write_fleet import (
    CAP,
    FLEET,
    NORTH,
    PINNED,
    SOUTH,
    answers_of,
    first_start,
    listed,
    running,
    until,
)
from tests.releases.write_sums import peer
from tests.releases.write_tickets import write_keys

pytestmark = [pytest.mark.ci, pytest.mark.simulated]


@pytest.fixture(params=["44079994", "4b47d8a9", "2d1a9388"])
def release(request):
    return request.param


@pytest.fixture(autouse=True)
def answers(release, tmp_path, monkeypatch):
    """The release's answers. The test runs in its own copy of the stores and of the user's code."""
    monkeypatch.chdir(unpack(f"{release}-fleet", tmp_path / "stores"))
    monkeypatch.syspath_prepend(Path.cwd())
    monkeypatch.setattr("sys.dont_write_bytecode", True)
    write_keys(FLEET)
    return json.loads(Path("answers.json").read_bytes())


@asynccontextmanager
async def node_at(moment):
    """Set the virtual wall clock to a Unix time, and serve the fleet at its stored address."""
    offset = moment - time.monotonic()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(time, "time", lambda: time.monotonic() + offset)
        async with stored_node(FLEET):
            yield


def assert_same_answers(state, theirs):
    ours = answers_of(state)
    assert ours["round"] == theirs["round"]
    np.testing.assert_allclose(ours["scores"], theirs["scores"], rtol=1e-5, atol=1e-5)


def last_round(state):
    return read_metrics(state)[-1].t


def test_the_plan_the_models_and_their_lists_read_the_same(answers):
    before = files_in(FLEET)
    assert Plan.load(FLEET / "node/plan.toml").digest == answers["digest"]
    for state in (NORTH, SOUTH):
        assert_same_answers(state, answers["models"][state.name])
        ours = listed(state)
        theirs = answers["listed"][state.name]
        assert ours["pinned"] == theirs["pinned"]
        for now, then in zip(ours["models"], theirs["models"], strict=True):
            assert now.items() >= then.items()
    assert files_in(FLEET) == before


def test_the_pin_is_lifted_and_set_again(answers):
    peer("rollback", "--lift", "--state", NORTH)
    assert_same_answers(NORTH, answers["newest"])
    peer("rollback", PINNED, "--state", NORTH)
    assert_same_answers(NORTH, answers["models"]["north"])


async def test_members_restart_by_their_states_alone_and_the_pin_outlasts_renewals(answers):
    stored = {state.name: last_round(state) for state in (NORTH, SOUTH)}

    def have_renewed(rows):
        return all(sum(row.verdict is not None for row in own) > MOST_KEPT for own in rows.values())

    async with (
        node_at(answers["time"] + 2 * DAY),
        running(north={}, south={"daily_bytes": "1GB"}) as rows,
    ):
        await until(lambda: have_renewed(rows))
    for name, own in rows.items():
        assert own[0].t > stored[name]
        assert own[-1].bag_size == 1
        assert own[-1].accuracy > 0.9
    assert_same_answers(NORTH, answers["models"]["north"])
    assert answers_of(SOUTH)["round"] > stored["south"]
    peer("rollback", "--lift", "--state", NORTH)
    assert answers_of(NORTH)["round"] > stored["north"]


async def test_the_ticket_admits_two_more_devices_and_no_third(answers):
    newcomers = {name: first_start(name) for name in ("west", "east")}

    def learn_together(rows):
        return all(own and own[-1].verdict and own[-1].bag_size for own in rows.values())

    async with node_at(answers["time"] + 60), running(north={}, **newcomers) as rows:
        await until(lambda: learn_together(rows))
        with pytest.raises(UserError, match="image was used already"):
            await Peer(PeerSettings(state=FLEET / "lost", **first_start("lost"))).run()
    assert {rows[name][0].index for name in newcomers} == {2, 3}


async def test_a_device_at_its_cap_stays_offline_until_its_day_ends(answers, release):
    # Since 0.7.0, the state keeps the cap.
    south = {"daily_bytes": CAP} if release == "44079994" else {}
    day = json.loads((SOUTH / "daily-bytes.json").read_bytes())
    ending = day["began"] + DAY
    async with node_at(ending - 600), running(north={}, south=south) as rows:
        await asyncio.sleep(590)
        assert rows["south"] == []
        assert_same_answers(SOUTH, answers["models"]["south"])
        await until(lambda: rows["south"])
