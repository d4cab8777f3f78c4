"""One scenario in the laboratory, on the virtual network and on real processes."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from peer.errors import UserError
from peer.storage.run_directory import MODELS, SUMMARY, read_json
from peer.storage.runs.rows import final_rows, read_metrics, read_topology
from simulations.cli.main import app
from simulations.running.maker import ComputeOptions
from simulations.scenarios.backends import BACKENDS, check_backend, run_on
from tests.support.backends import (
    ARROWS_IN_TURN,
    REWIRED_ARROWS,
    check_same_models,
    check_same_run,
    small_scenario,
)

EXACT = ComputeOptions(exact=True)
AWAY_AT_FIRST = {"churn": {"trace": {0: [[3, 9]]}, "unit": "rounds", "notice": True}}


@pytest.mark.parametrize(
    ("tables", "plan"),
    [
        pytest.param(ARROWS_IN_TURN, {}, id="dpsgd-in-turn"),
        pytest.param(REWIRED_ARROWS, {}, id="dpsgd-rewired"),
        pytest.param(ARROWS_IN_TURN, {"method": "epidemic"}, id="epidemic"),
        pytest.param(REWIRED_ARROWS, {"method": "panm-grad"}, id="panm-grad"),
        pytest.param(ARROWS_IN_TURN, {"method": "panm-loss"}, id="panm-loss"),
        pytest.param(ARROWS_IN_TURN, {"network": {"quantisation": 1e-3}}, id="quantised"),
    ],
)
def test_the_laboratory_gives_the_run_of_the_virtual_network(
    tables: dict[str, Any], plan: dict[str, Any], tmp_path: Path
) -> None:
    scenario = small_scenario(tables, **plan)
    for backend in ("virtual", "laboratory"):
        summary = run_on(backend, scenario, tmp_path / backend, compute=EXACT, evaluate_every=2)
    check_same_run(tmp_path / "laboratory", tmp_path / "virtual")
    assert "virtual_s" not in summary
    is_measured = [distance is not None for distance in summary["consensus_distances"]]
    assert is_measured == [False, True, False, True, True]


def test_the_laboratory_runs_a_coordinator(tmp_path: Path) -> None:
    scenario = small_scenario({}, method="fedavg")
    for backend in ("virtual", "laboratory"):
        summary = run_on(backend, scenario, tmp_path / backend, compute=EXACT)
    check_same_models(tmp_path / "laboratory", tmp_path / "virtual")
    assert summary["consensus_distance"] == 0


def test_the_laboratory_counts_the_bytes_of_each_sender(tmp_path: Path) -> None:
    run_on("laboratory", small_scenario(ARROWS_IN_TURN), tmp_path, models=False)
    model = 4 * (64 + 1) * 10
    last = final_rows(read_metrics(tmp_path))
    assert [row.payload_sent for row in last] == [7 * model, 3 * model, 5 * model]
    assert [row.payload_received for row in last] == [3 * model, 7 * model, 5 * model]
    assert not (tmp_path / MODELS).exists()


@pytest.mark.ci("rewired")
@pytest.mark.parametrize("tables", [ARROWS_IN_TURN, REWIRED_ARROWS], ids=["in-turn", "rewired"])
def test_all_backends_agree_on_a_directed_graph_that_changes(
    tables: dict[str, Any], tmp_path: Path
) -> None:
    scenario = small_scenario(tables)
    for backend in BACKENDS:
        summary = run_on(backend, scenario, tmp_path / backend, compute=EXACT, evaluate_every=2)
        check_same_run(tmp_path / backend, tmp_path / "virtual")
    assert summary["real_s"] > 0
    assert summary["common_mean"] != summary["accuracy_mean"]
    assert all(row.weights for row in read_topology(tmp_path / "processes"))
    assert not [*tmp_path.rglob("measured-*")]


@pytest.mark.release
@pytest.mark.parametrize("notice", [True, False])
def test_real_peers_miss_the_rounds_that_churn_has_drawn(notice: bool, tmp_path: Path) -> None:
    churn = {"rate": 0.2, "downtime": 2, "notice": notice}
    scenario = small_scenario({"churn": churn, "topology": {"kind": "ring"}}, n=4, rounds=9)
    assert sum(away.back <= 9 for away in scenario.absences) > 1
    missed = {(t, away.peer) for away in scenario.absences for t in range(away.first, away.back)}
    expected = [(t, i) for t in range(1, 10) for i in range(4) if (t, i) not in missed]
    for backend in ("virtual", "processes"):
        run_on(backend, scenario, tmp_path / backend, evaluate_every=9)
        assert [(row.t, row.index) for row in read_metrics(tmp_path / backend)] == expected


@pytest.mark.release
def test_a_real_peer_comes_first_in_the_round_of_its_trace(tmp_path: Path) -> None:
    run_on("processes", small_scenario(AWAY_AT_FIRST), tmp_path)
    assert [row.t for row in read_metrics(tmp_path) if row.index == 0] == [3, 4, 5]


@pytest.mark.parametrize(
    ("tables", "plan", "cause"),
    [
        ({"churn": {"rate": 0.1}}, {"method": "fedavg"}, "churn with a coordinator"),
        (AWAY_AT_FIRST, {"method": "auto", "final": {"sums": True}}, "churn with masked sums"),
        ({"script": [{"round": 2, "do": "kill", "peers": [0]}]}, {}, "the event kill"),
        ({"script": [{"second": 2, "do": "remove-edge", "edge": (0, 1)}]}, {}, "at a second"),
        ({"peers": {"attack": "sign-flip"}}, {}, "attackers"),
        ({}, {"network": {"staleness": "async"}}, "network.staleness = async"),
    ],
)
def test_the_laboratory_names_what_it_cannot_run(
    tables: dict[str, Any], plan: dict[str, Any], cause: str, tmp_path: Path
) -> None:
    scenario = small_scenario(tables, **plan)
    with pytest.raises(UserError, match=f"cannot run .*{cause}"):
        run_on("laboratory", scenario, tmp_path / "run")
    assert not (tmp_path / "run").exists()
    check_backend(scenario, EXACT, "virtual")


@pytest.mark.parametrize(
    ("backend", "compute", "method", "message"),
    [
        ("cloud", EXACT, "dpsgd", "there is no backend 'cloud'"),
        ("processes", ComputeOptions(precision="bfloat16"), "dpsgd", "on the CPU, in float32"),
        ("processes", EXACT, "fedavg", "fedavg is central"),
    ],
)
def test_what_a_backend_cannot_do_is_refused_beforehand(
    backend: str, compute: ComputeOptions, method: str, message: str
) -> None:
    with pytest.raises(UserError, match=message):
        check_backend(small_scenario({}, method=method), compute, backend)


@pytest.mark.ci("laboratory")
@pytest.mark.parametrize(
    ("backend", "tables", "clock"),
    [
        ("laboratory", ARROWS_IN_TURN, "Without time"),
        ("laboratory", {"script": [{"round": 2, "do": "kill", "peers": [0]}]}, "Virtual time"),
        ("processes", ARROWS_IN_TURN, "Time:"),
    ],
    ids=["laboratory", "falls-back", "processes"],
)
def test_the_command_prints_the_figures_on_every_backend(
    backend: str,
    tables: dict[str, Any],
    clock: str,
    tmp_path: Path,
    caplog: pytest.LogCaptureFixture,
) -> None:
    file, out = tmp_path / "scenario.toml", tmp_path / "run"
    file.write_text(small_scenario(tables).to_toml())
    words = ["run", str(file), "--backend", backend, "--evaluate-every", "5", "--out", str(out)]
    output = CliRunner().invoke(app, words, catch_exceptions=False).output
    for line in ("Common test: accuracy", "Consensus distance: ", "Spectral gap: ", clock):
        assert line in output
    assert ("cannot run the event kill" in caplog.text + output) == (clock == "Virtual time")
    summary = read_json(out / SUMMARY)
    assert summary["consensus_distances"][:4] == [None] * 4
    assert ("virtual_s" in summary) == (clock == "Virtual time")
