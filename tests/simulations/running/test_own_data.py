"""Data of one's own in the laboratory: what nobody knows of them is not made up."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest
from typer.testing import CliRunner

from peer import run
from peer.base.sources import Sources
from peer.errors import FederationError, UserError
from peer.plan import Plan
from peer.storage.runs.rows import read_metrics, read_topology
from simulations.cli.main import app
from simulations.experiments.compare import usual_methods
from simulations.reports.report import write_report
from simulations.running import run as running
from simulations.running.launcher import ProcessInputs
from simulations.running.maker import ComputeOptions, PopulationMaker
from simulations.running.run import run_population
from simulations.scenarios.run_scenario import Isolation, run_real
from simulations.scenarios.spec.scenario import Scenario

PLAN = Plan.model_validate(
    {
        "name": "own", "n": 2, "rounds": 2, "data": "own", "method": "random",
        "matching": {"l": 1, "k": 1}, "training": {"batch": 10},
    }
)  # fmt: skip


def blobs(file: Path) -> str:
    """Write two clouds of points, and return how --data names them."""
    y = np.arange(80) % 2
    x = np.random.default_rng(0).normal(size=(80, 4)) + 4 * y[:, None]
    np.savez(file, x=x.astype(np.float32), y=y)
    return f"npz:{file}"


def test_no_row_and_no_report_names_a_cluster_that_nobody_knows(tmp_path: Path) -> None:
    out = tmp_path / "run"
    with PopulationMaker(
        ComputeOptions(reference=True, sources=Sources(data=blobs(tmp_path / "a.npz")))
    ) as maker:
        summary = run_population(PLAN, out, maker=maker)
    assert (summary["precision"], summary["recall"]) == (None, None)
    assert {row.cluster for row in read_metrics(out)} == {None}
    assert {row.cluster for row in read_topology(out)} == {None}
    page = write_report(out)[0].read_text()
    assert "clusters not known" in page
    assert "one distribution" not in page
    assert "true cluster" not in page


@pytest.mark.parametrize("method", ["oracle", "ifca"])
@pytest.mark.parametrize("backend", ["laboratory", "one-process"])
def test_methods_that_ask_for_the_true_clusters_are_refused(
    tmp_path: Path, method: str, backend: str
) -> None:
    plan = tmp_path / "plan.toml"
    plan.write_text(PLAN.to_toml())
    data, out = blobs(tmp_path / "a.npz"), tmp_path / "run"
    for command in (
        ["run", str(plan), "--backend", backend, "--method", method, "--data", data],
        ["compare", str(plan), "--methods", f"random,{method}", "--data", data],
    ):
        done = CliRunner().invoke(app, [*command, "--out", str(out)])
        assert isinstance(done.exception, UserError)
        assert "nobody knows of data of one's own" in done.exception.message
    assert not out.exists()


def test_oracle_is_compared_unless_told_otherwise_where_clusters_are_known(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    turned = {"partition": {"kind": "rotation", "clusters": 2}}
    assert "oracle" in usual_methods(Plan(n=4))
    assert "oracle" in usual_methods(Plan.model_validate({"n": 4, "data": "own", **turned}))
    assert "oracle" not in usual_methods(PLAN)
    assert "oracle" not in usual_methods(Plan(n=4), "npz:a.npz")
    asked: list[list[str]] = []
    monkeypatch.setattr(
        "simulations.experiments.compare.compare", lambda *own, **_: asked.append(own[1])
    )
    plan = tmp_path / "plan.toml"
    plan.write_text(PLAN.to_toml())
    done = CliRunner().invoke(app, ["compare", str(plan), "--data", "npz:a.npz"])
    assert done.exit_code == 0, done.output
    assert asked == [["local", "random", "pens", "panm-loss", "panm-grad"]]


# Real processes deal it as the laboratory does

SWAPPED = Plan.model_validate(
    PLAN.model_dump(exclude={"partition"})
    | {"partition": {"kind": "rotation", "clusters": 2, "train_per_peer": 20}}
)


def images(file: Path) -> str:
    """Write images of two classes, and return how --data names them."""
    y = np.arange(80) % 2
    x = np.random.default_rng(0).normal(size=(80, 1, 4, 4)) + y[:, None, None, None]
    np.savez(file, x=x.astype(np.float32), y=y)
    return f"npz:{file}"


def test_live_peers_take_the_shares_that_the_laboratory_deals(tmp_path: Path) -> None:
    data = images(tmp_path / "a.npz")
    with PopulationMaker(ComputeOptions(reference=True, sources=Sources(data=data))) as maker:
        run_population(SWAPPED, tmp_path / "run", maker=maker)
    rows = {(row.t, row.index): row for row in read_metrics(tmp_path / "run")}
    for result in run(SWAPPED, data=data, dealt=True, state=tmp_path / "live"):
        name = f"models/peer-{result.index:03}.safetensors"
        assert (result.state / name).read_bytes() == (tmp_path / "run" / name).read_bytes()
        for row in read_metrics(result.state):
            own = rows[row.t, row.index]
            for column in ("cluster", "accuracy", "loss", "precision", "recall", "bag_size"):
                assert getattr(row, column) == getattr(own, column)
    alone = run(SWAPPED, data=data, state=tmp_path / "whole")[0]
    assert alone.scores.loss != rows[2, 0].loss


def test_dealt_goes_with_data() -> None:
    with pytest.raises(UserError, match="dealt=True needs `data`"):
        run(SWAPPED, dealt=True)


def test_what_the_command_names_reaches_the_processes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    started: list[tuple[Plan, list[str], list[str]]] = []

    def federation(
        plan: Plan, *_: object, peer_flags: list[str], bootstrap_flags: list[str], **__: object
    ) -> None:
        started.append((plan, peer_flags, bootstrap_flags))
        raise FederationError("not now")

    monkeypatch.setattr(running, "FederationProcesses", federation)
    plan = tmp_path / "plan.toml"
    plan.write_text(Plan(n=2, model="custom", method="random").to_toml())
    data = ["--data", "npz:a.npz", "--model", "wide:wide", "--import", "json"]
    command = ["run", str(plan), "--backend", "processes", "--out", str(tmp_path / "run")]
    done = CliRunner().invoke(app, [*command, *data])
    assert isinstance(done.exception, FederationError)
    ((told, peers, bootstrap),) = started
    assert told.data == "own"
    assert peers == [
        "--data", "npz:a.npz", "--dealt", "--model", "wide:wide", "--import", "json",
    ]  # fmt: skip
    assert bootstrap == ["--import", "json"]
    for refused in (["--exact"], ["--device", "cuda"], ["--attack", "sign-flip"]):
        done = CliRunner().invoke(app, [*command, *data, *refused])
        assert isinstance(done.exception, UserError)
        assert "for the laboratory" in done.exception.message
    assert len(started) == 1


def test_containers_do_not_see_this_machine_s_files(tmp_path: Path) -> None:
    with pytest.raises(UserError, match="containers do not see it"):
        run_real(
            Scenario(plan=SWAPPED), tmp_path / "run", isolation=Isolation.CONTAINERS,
            inputs=ProcessInputs(sources=Sources(data=images(tmp_path / "a.npz"))),
        )  # fmt: skip
    assert not (tmp_path / "run").exists()


@pytest.mark.release
def test_peers_of_a_scenario_take_the_shares_that_the_laboratory_deals(tmp_path: Path) -> None:
    data = images(tmp_path / "a.npz")
    with PopulationMaker(ComputeOptions(reference=True, sources=Sources(data=data))) as maker:
        run_population(SWAPPED, tmp_path / "run", maker=maker)
    scenario = Scenario.model_validate({"plan": SWAPPED.model_dump(), "peers": {"speed": 2000}})
    run_real(scenario, tmp_path / "real", inputs=ProcessInputs(sources=Sources(data=data)))
    for i in range(SWAPPED.n):
        name = f"models/peer-{i:03}.safetensors"
        assert (tmp_path / "real" / name).read_bytes() == (tmp_path / "run" / name).read_bytes()
