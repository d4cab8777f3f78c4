"""A stored model keeps its order of columns, and its state otherwise behaves as a new one."""

import asyncio
import json
import shutil
from pathlib import Path

import pandas as pd
import pytest
from typer.testing import CliRunner

from panmesh import Peer, PeerSettings, Plan, held_out, load_model
from peer.base.files.formats import STATE
from peer.cli.main import app
from peer.errors import UserError
from peer.observing.members import FederationObserver
from peer.storage.generations import retire_model
from peer.storage.state import StateDirectory, stored_card
from tests.releases.archives import unpack
from tests.releases.write_tickets import write_keys
from tests.support.bootstrapped import federate
from tests.support.hosted import run

pytestmark = [pytest.mark.simulated, pytest.mark.usefixtures("small_forests")]

NORTH = Path("changed/north")


@pytest.fixture(autouse=True)
def _stores(release, tmp_path, monkeypatch):
    monkeypatch.chdir(unpack(release, tmp_path))
    write_keys(NORTH.parent)


async def restart():
    """Run north for a while, although its node and the others are off."""
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(Peer(PeerSettings(state=NORTH, data="0.csv")).run(), 60)
    assert json.loads((NORTH / "identity.json").read_bytes())["format"] == STATE.version


def order_of(state):
    return load_model(state).estimator().feature_names_in_.tolist()


@pytest.mark.parametrize(
    ("release", "order"), [("e5623d9", ["age", "ward"]), ("a03253c9", ["ward", "age"])]
)
async def test_a_stored_model_keeps_its_order_of_columns_whatever_the_table_has(order):
    assert order_of(NORTH) == order
    for _ in range(2):
        await restart()
        assert stored_card(NORTH).site.ranges  # so the card was written anew
        assert order_of(NORTH) == list(held_out(NORTH)[0]) == order
        pd.read_csv("0.csv").iloc[:, ::-1].to_csv("0.csv", index=False)


@pytest.mark.parametrize("release", ["4d309dc"])
@pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning")
def test_a_table_that_changes_between_rounds_leaves_the_order():
    table = pd.read_csv("0.csv")
    longer = pd.concat([table, table[:10].assign(age=range(200, 210))])

    def change_table(_, row):
        if row.t == 1:
            longer[["age", "ward", "state"]].to_csv("0.csv", index=False)

    plan = Plan(n=2, rounds=3, pace=60, method="random", data="own", table={"label": "state"})
    state = run(plan, data="0.csv", state=Path("new"), on_round=change_table)[0].state
    assert stored_card(state).site.ranges["age"][1] > 200
    assert order_of(state) == ["ward", "age"]


@pytest.mark.parametrize("release", ["4d309dc"])
def test_the_next_model_of_an_earlier_state_has_the_tables_order():
    shutil.copytree("finished/peer-0", "next/peer-0")
    with StateDirectory(Path("next/peer-0")) as state:
        retire_model(state)
    plan = Plan.load(Path("auto.toml")).model_copy(update={"generation": 2})
    old, new = federate(plan, Path("next"), "{}.csv")
    assert load_model(old.state).checkpoint.plan == plan.digest
    assert order_of(old.state) == order_of(new.state) == ["ward", "age"]


class AskedError(Exception):
    """A command was about to ask the federation."""


@pytest.fixture
def asks(monkeypatch):
    """Return a function that tells whether a `peer` command asks the federation."""

    def refuse(*_, **__):
        raise AskedError

    monkeypatch.setattr(FederationObserver, "of_state", refuse)
    monkeypatch.setattr("peer.cli.commands.observing.end_on_signal", lambda shown: shown.close())
    monkeypatch.setattr("peer.views.report.page.site_report", lambda *_: "a page")

    async def ask(line):
        result = await asyncio.to_thread(CliRunner().invoke, app, line.split())
        if isinstance(result.exception, AskedError):
            return True
        assert result.exit_code == 0, (result.output, result.exception)
        return False

    return ask


@pytest.mark.parametrize("command", ["status", "watch", "report"])
@pytest.mark.parametrize("release", ["e5623d9"])
async def test_a_command_asks_the_federation_unless_it_is_local(command, asks):
    line = f"{command} --state {NORTH}"
    assert await asks(line)
    assert await asks(f"{line} --ask")
    assert not await asks(f"{line} --local")


@pytest.mark.parametrize("release", ["e5623d9"])
def test_ask_needs_the_state_of_one_device():
    with pytest.raises(UserError, match="--ask asks the federation of one device"):
        CliRunner().invoke(app, ["status", str(NORTH), "--ask"], catch_exceptions=False)
