"""Shipped plans by name, and plans of live federations in simulations."""

from __future__ import annotations

import tomllib
from pathlib import Path

import pytest
from typer.testing import CliRunner

from peer.base.logs import warn_once
from peer.errors import UserError
from peer.plan import Plan
from simulations.cli import runs
from simulations.cli.main import app
from simulations.running import run as running
from simulations.running.plans import find_plan, load_plan, shipped_plans, simulated
from simulations.running.run import changed, run_population, run_processes
from simulations.running.study import Study, StudySetting, Variant

NAME = "fashion-20-panm-grad"
LIVE = 'method = "auto"\ndata = "own"\nmin_peers = 2\nrounds = "open"\npace = "10m"\nrenew = 5\n'


@pytest.fixture(autouse=True)
def _elsewhere(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("live.toml").write_text(LIVE)


def plan_run_by(arguments: list[str], monkeypatch: pytest.MonkeyPatch) -> Plan:
    plans = []
    monkeypatch.setattr(runs, "run_plan", lambda plan, *_, **__: plans.append(plan))
    CliRunner().invoke(app, ["run", *arguments], catch_exceptions=False)
    return plans[0]


@pytest.mark.parametrize("given", [NAME, f"simulations/plans/{NAME}.toml"])
def test_a_shipped_plan_is_found_unless_a_file_is_there(given, monkeypatch):
    assert plan_run_by([given], monkeypatch) == Plan.load(shipped_plans()[NAME])
    Path(given).parent.mkdir(parents=True, exist_ok=True)
    Path(given).write_text("n = 3")
    assert plan_run_by([given], monkeypatch).n == 3


def test_a_folder_hides_no_plan_and_other_paths_stay():
    Path("demo").mkdir()
    assert find_plan("demo") == shipped_plans()["demo"]
    assert find_plan("demo.toml") == Path("demo.toml")
    assert find_plan("mine/demo", Path("here")) == Path("here/mine/demo")


@pytest.mark.parametrize("command", ["run", "compare", "attacks"])
@pytest.mark.parametrize(
    ("given", "hint"), [("label-skew", "did you mean label-skew-40"), ("x", f", {NAME}, ")]
)
def test_an_unknown_name_gets_the_near_or_the_known_ones(command, given, hint):
    error = CliRunner().invoke(app, [command, given]).exception
    assert isinstance(error, UserError)
    assert hint in error.hint


def test_all_plans_are_package_data():
    root = Path(__file__).parents[3]
    table = tomllib.loads((root / "pyproject.toml").read_text("utf-8"))
    patterns = table["tool"]["setuptools"]["package-data"]["simulations"]
    packed = {file.name for own in patterns for file in (root / "simulations").glob(own)}
    assert packed > {file.name for file in shipped_plans().values()} > {f"{NAME}.toml"}


@pytest.mark.parametrize(
    ("command", "hint"), [("run", "--peers 8"), ("compare", "--set n=8"), ("attacks", "--set n=8")]
)
def test_a_command_asks_for_n_in_its_own_words(command, hint, caplog):
    warn_once.cache_clear()
    error = CliRunner().invoke(app, [command, "live.toml"]).exception
    assert isinstance(error, UserError)
    assert (error.hint, caplog.messages) == (f"give {hint}", [])
    assert not Path("runs").exists()


@pytest.mark.parametrize("run", [run_population, run_processes])
@pytest.mark.parametrize(
    ("changes", "said"), [({}, "has no n"), ({"n": 4, "start": "0" * 32}, "an exported model")]
)
def test_python_refuses_what_cannot_be_simulated(run, changes, said):
    with pytest.raises(UserError, match=said):
        run(changed(load_plan("live.toml"), changes), Path("out"))
    assert not Path("out").exists()


def test_with_n_the_first_rounds_run_at_once_and_one_line_says_so(monkeypatch, caplog):
    warn_once.cache_clear()
    plan = plan_run_by(["live.toml", "--peers", "8", "--rounds", "7"], monkeypatch)
    assert (plan.last, plan.pace, plan.renew, plan.quorum, plan.rolls) == (7, 0, None, 8, True)
    setting = StudySetting({}, {"n": 8, "rounds": 7})
    study = Study(load_plan("live.toml"), [setting], [Variant("auto", "auto")], [0, 1])
    assert [(cell.plan.last, cell.plan.pace) for cell in study.cells] == [(7, 0)] * 2
    assert len(caplog.messages) == 1
    assert "first 7 rounds" in caplog.text


def test_rounds_can_be_set_past_until():
    assert simulated(changed(Plan(n=2, rounds=5, until=9), {"rounds": 20})).last == 20


def test_processes_get_no_open_plan(monkeypatch):
    def start(plan, *_, **__):
        raise LookupError(plan)

    monkeypatch.setattr(running, "FederationProcesses", start)
    with pytest.raises(LookupError) as started:
        run_processes(Plan(n=2, rounds=3, until="open", pace=600), Path("out"))
    assert (started.value.args[0].last, started.value.args[0].pace) == (3, 0)
