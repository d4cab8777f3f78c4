"""What `simulate bench` measures beside the engine's table. No test depends on a time."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from typer.testing import CliRunner

from peer.errors import UserError
from peer.plan import Plan
from simulations.cli.main import app
from simulations.experiments.bench import module_speed, operations
from simulations.experiments.bench.crowd import Watch, crowd_plan
from simulations.experiments.bench.live_speed import PARTS
from simulations.running.launcher import FederationProcesses


def bench(folder: Path, *words: str) -> tuple[dict, str]:
    file = folder / "found.json"
    arguments = ["bench", *words, "--repeats", "1", "--json", str(file)]
    result = CliRunner().invoke(app, arguments, catch_exceptions=False)
    return json.loads(file.read_text()), result.output


@pytest.mark.release
def test_live_peers_beside_the_exact_laboratory(tmp_path: Path) -> None:
    (tmp_path / "plan.toml").write_text(Plan(n=4, rounds=3).to_toml())
    found, said = bench(tmp_path, "--live", str(tmp_path / "plan.toml"))
    assert found["same"]
    for backend in ("live", "exact"):
        command, run, rounds = (found[backend][part] for part in PARTS)
        assert command > run > rounds > 0
    assert f"| {found['live']['run_s'] / found['exact']['run_s']:.2f} |" in said


@pytest.mark.release
def test_a_small_crowd(tmp_path: Path) -> None:
    (found,), said = bench(tmp_path, "--crowd", "--sizes", "8")
    assert (found["rounds"], found["rounds_due"], found["false_deaths"]) == (80, 80, 0)
    assert found["cpu_ratio"] == 1
    assert "| losses equal the exact laboratory's | yes |" in said


def test_an_alarm_is_false_until_its_peer_is_killed(tmp_path: Path) -> None:
    federation = FederationProcesses(crowd_plan(4), tmp_path, peers=1)
    before = "peer 1 dead\npeer 1 is alive, but nobody answers at a\n"
    log, node = federation.peers[0].log, federation.bootstrap.log
    log.write_text(2 * before + "peer 2 dead\nbootstrap node tcp://a:1 lost (late); retrying\n")
    node.write_text("peer 1 lost in round 2\npeer 3 lost in round 2\n")
    watch = Watch(federation, kill=0)
    watch.killed[1] = {log: len(before), node: 0}
    assert watch.false_alarms() == {"false_deaths": 3, "false_unreachable": 1, "node_lost": 1}


@pytest.mark.ci
def test_sites_beside_a_loop(tmp_path: Path) -> None:
    rows = [f"{i % 7},{i % 7 / 3 + i / 100},{'a' if i < 20 else 'b'}" for i in range(70)]
    (tmp_path / "t.csv").write_text("\n".join(["x,y,place", *rows]))
    words = "--sites", str(tmp_path / "t.csv"), "--label", "y"
    found, said = bench(tmp_path, *words, "--site", "place")
    assert (found["n"], found["least"], found["most"], found["task"]) == (2, 16, 40, "regression")
    assert f"{found['loop_s'] / found['batched_s']:.1f} times as fast" in said


@pytest.mark.parametrize(
    ("words", "why"),
    [
        ("--sites t.csv --label y", "go together"),
        ("--label y", "go together"),
        ("--crowd --sizes 20,8 --kill 5", "4 peers that are not killed"),
        ("--crowd --sizes many", "not a list of numbers"),
        ("--live partition-heals", "is a scenario"),
    ],
)
def test_mistakes_are_told_before_anything_is_measured(
    tmp_path: Path, words: str, why: str
) -> None:
    with pytest.raises(UserError, match=why):
        bench(tmp_path, *words.split())


@pytest.mark.ci
def test_the_profile_tells_convolutions_from_products(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(operations, "bench_plan", lambda model, _: Plan(n=4, model=model))
    found, said = bench(tmp_path, "--profile", "--models", "mlp,cnn")
    assert found["mlp"]["convolutions"] == 0 < found["mlp"]["products"]
    assert min(found["cnn"].values()) > 0
    assert sum(found["cnn"].values()) == pytest.approx(1)
    assert said.startswith("mlp: convolutions 0 %")


@pytest.mark.release
def test_an_own_module_beside_a_loop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for size in ("SITES", "ROUNDS", "STEPS"):
        monkeypatch.setattr(module_speed, size, 3)
    found, said = bench(tmp_path, "--own-module")
    assert f"{found['auto_s'] / found['loop_s']:.2f} times as long" in said
