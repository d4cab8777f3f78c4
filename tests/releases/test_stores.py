"""The stores of earlier releases open, give the same answers, and resume to the same models."""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
import torch
from safetensors import safe_open
from typer.testing import CliRunner

from bootstrap.cli.main import app as bootstrap_app
from panmesh import Plan, export_model, load_model
from peer.data.dataset.card import read_card
from peer.export.model import predict_file
from peer.storage.run_directory import read_json
from peer.storage.runs.rows import read_metrics
from peer.storage.state import PEERS, StateDirectory
from tests.releases.archives import (
    assert_originals_kept,
    assert_same_table,
    assert_same_weights,
    files_in,
    forget_ports,
    unpack,
)
from tests.releases.write import (
    CASES,
    COMPARISONS,
    DEALT,
    PROGRAMS,
    federate,
    inputs_of,
    plan_of,
    simulate,
)

pytestmark = [pytest.mark.simulated, pytest.mark.usefixtures("engine_in_this_process")]

RELEASES = ["5db6c07"]
STAGES = ["finished", "interrupted"]


@pytest.fixture(scope="module", params=RELEASES)
def unpacked(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A release's stores. Tests change copies only."""
    folder = tmp_path_factory.mktemp(request.param)
    return unpack(request.param, folder)


@pytest.fixture(autouse=True)
def answers(unpacked: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    """The release's answers. The test runs in their folder: the stores name data relative to it."""
    monkeypatch.chdir(unpacked)
    monkeypatch.syspath_prepend(unpacked)
    return read_json(Path("answers.json"))


def test_plans_keep_their_digests(answers: dict[str, Any]) -> None:
    plans = {file.name: Plan.load(file) for file in Path("plans").iterdir()}
    assert {name: plan.digest for name, plan in plans.items()} == answers["digests"]
    for name, plan in plans.items():
        assert Plan.from_toml(plan.to_toml(), source=name).digest == answers["digests"][name]


@pytest.mark.parametrize("stage", STAGES)
@pytest.mark.parametrize("case", CASES)
def test_a_state_predicts_the_same(case: str, stage: str, answers: dict[str, Any]) -> None:
    for index in range(plan_of(case).n):
        state = f"{stage}/{case}/peer-{index}"
        assert predict_file(Path(state), Path(CASES[case].new)) == answers["labels"][state]
        classes = load_model(Path(state)).predict(inputs_of(case))
        assert classes.tolist() == answers["classes"][state]


def test_remembered_peers_are_read() -> None:
    files = list(Path().rglob(PEERS))
    assert files
    for file in files:
        with StateDirectory(file.parent) as state:
            found = [record.peer for record in state.remembered()]
        assert found == [record["peer"] for record in json.loads(file.read_bytes())]


@pytest.mark.parametrize("stage", STAGES)
@pytest.mark.parametrize("case", CASES)
@pytest.mark.ci
async def test_a_federation_resumes_to_the_same_models(
    case: str, stage: str, answers: dict[str, Any], tmp_path: Path
) -> None:
    plan, folder = plan_of(case), shutil.copytree(Path(stage, case), tmp_path / case)
    states = [folder / f"peer-{index}" for index in range(plan.n)]
    forget_ports(folder)
    before = files_in(folder)
    reached = [load_model(state).checkpoint.t for state in states]
    assert all((t == plan.rounds) == (stage == "finished") for t in reached)
    ran: set[tuple[int, int]] = set()

    await federate(case, folder, lambda _, row: ran.add((row.index, row.t)))

    assert_originals_kept(folder, before)
    assert ran == {(i, t + 1) for i in range(plan.n) for t in range(reached[i], plan.rounds)}
    for index, state in enumerate(states):
        old, model = Path("finished", case, state.name), f"models/peer-{index:03}.safetensors"
        assert_same_weights(state / model, old / model)
        assert predict_file(state, Path(CASES[case].new)) == answers["labels"][old.as_posix()]
        losses = [{row.t: row.loss for row in read_metrics(run)} for run in (state, old)]
        assert losses[0] == pytest.approx(losses[1], abs=1e-3)  # the test rows are the same


@pytest.mark.parametrize("case", CASES)
def test_a_state_exports_the_same_tensors_and_card(case: str, tmp_path: Path) -> None:
    new, old = tmp_path / "new.safetensors", Path("exports", f"{case}.safetensors")
    export_model(Path("finished", case, "peer-0"), new)
    assert_same_weights(new, old, tolerance=0)
    with safe_open(new, "numpy") as ours, safe_open(old, "numpy") as theirs:
        now, before = ours.metadata(), theirs.metadata()
    assert (now["plan"], now["round"]) == (before["plan"], before["round"])
    assert read_card(now["card"], new) == read_card(before["card"], old)


@pytest.mark.parametrize("case", PROGRAMS)
def test_a_state_exports_the_same_program(
    case: str, answers: dict[str, Any], tmp_path: Path
) -> None:
    state, rows = f"finished/{case}/peer-0", torch.from_numpy(inputs_of(case))
    export_model(Path(state), tmp_path / "new.pt2")
    old = torch.export.load(f"exports/{case}.pt2").module()(rows)
    assert old.argmax(1).tolist() == answers["classes"][state]
    torch.testing.assert_close(torch.export.load(tmp_path / "new.pt2").module()(rows), old)


def test_the_tree_of_a_coordinator_is_drawn(tmp_path: Path) -> None:
    out = tmp_path / "tree.svg"
    arguments = ["tree", "finished/cfl/bootstrap", "--out", str(out)]
    assert CliRunner().invoke(bootstrap_app, arguments, catch_exceptions=False).exit_code == 0
    assert "<svg" in out.read_text(encoding="utf-8")


@pytest.mark.ci
def test_a_run_is_reported_and_exported(tmp_path: Path) -> None:
    run = shutil.copytree("run", tmp_path / "run")
    (run / "rounds.csv").unlink()
    simulate("report", str(run))
    assert "panm-grad" in (run / "report.html").read_text(encoding="utf-8")
    assert_same_table(run / "rounds.csv", Path("run/rounds.csv"))
    simulate("export", str(run), "--to", "csv", "--out", str(tmp_path / "rows.csv"))
    stored = pd.read_json(run / "metrics.jsonl", lines=True)
    columns = ["t", "index", "accuracy", "loss"]
    np.testing.assert_allclose(pd.read_csv(tmp_path / "rows.csv")[columns], stored[columns])


@pytest.mark.ci
def test_states_are_merged_into_a_report(tmp_path: Path) -> None:
    states = ["finished/unit/peer-0", "finished/unit/peer-1"]
    simulate("report", *states, "--out", str(tmp_path / "run"))
    stored = [read_json(Path(state, "summary.json"))["accuracy_mean"] for state in states]
    summary = read_json(tmp_path / "run" / "summary.json")
    assert summary["accuracy_mean"] == pytest.approx(np.mean(stored))


@pytest.mark.ci
def test_the_command_of_a_run_gives_the_same_run(tmp_path: Path) -> None:
    run = tmp_path / "run"
    simulate("run", *DEALT, "--backend", "laboratory", "--out", str(run))
    ours, theirs = read_json(run / "summary.json"), read_json(Path("run/summary.json"))
    for key in theirs.keys() - {"wall_s", "version"}:
        assert ours[key] == pytest.approx(theirs[key], abs=1e-4), key
    for index in range(theirs["n"]):
        model = f"models/peer-{index:03}.safetensors"
        assert_same_weights(run / model, Path("run", model), tolerance=1e-4)


@pytest.mark.ci
@pytest.mark.parametrize("name", COMPARISONS)
def test_a_comparison_is_reported(name: str, tmp_path: Path) -> None:
    out = shutil.copytree(name, tmp_path / name)
    simulate("report", str(out))
    assert "panm-grad" in (out / "report.html").read_text(encoding="utf-8")
