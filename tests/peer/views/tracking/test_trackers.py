"""What trackers hold after runs: read back from real event files, stores and servers."""

from __future__ import annotations

import csv
import logging
import os
import subprocess
import sys
import threading
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from peer.errors import UserError, install
from peer.metrics.rows import MetricRow, Seconds, TopologyRow
from peer.storage.runs.writer import RunWriter
from peer.views.tracking import tracker as tracker_module
from peer.views.tracking.exports import track_run, write_table
from peer.views.tracking.targets import Target
from peer.views.tracking.tracker import FederationTrackers, PeerTrackers, Tracker, figures_of_round
from simulations.running.launcher import free_port
from tests.support.live_federation import small, wait_for

PLAN = small(n=3, rounds=8)


@pytest.fixture(autouse=True)
def _patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine a tracker's first request can outlast the product's limit."""
    monkeypatch.setattr(tracker_module, "CLOSE_SECONDS", 100.0)
    monkeypatch.setenv("MLFLOW_DISABLE_TELEMETRY", "true")


def row(t: int, index: int, **changes: Any) -> MetricRow:
    figures = {"accuracy": (t + index) / 100, "loss": 1.0 / t, "wire_sent": 1000 * t}
    return MetricRow(t=t, index=index, seconds=Seconds(round=0.5), **(figures | changes))


def record(folder: Path) -> Path:
    with RunWriter(folder, PLAN) as writer:
        for t in range(1, PLAN.rounds + 1):
            for i in range(PLAN.n):
                writer.append(row(t, i), TopologyRow(t=t, index=i))
        writer.write_summary(wall_s=1.0)
    return folder


def scalars(folder: Path, name: str) -> list[tuple[int, float]]:
    """Return what an event file holds by a name."""
    from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

    events = EventAccumulator(str(folder))
    events.Reload()
    return [(event.step, event.value) for event in events.Scalars(name)]


def test_figures_of_a_round_are_means_and_the_worst_without_attackers() -> None:
    rows = [row(1, 0), row(1, 1), row(1, 2, attacker=True, accuracy=0.0)]
    figures = figures_of_round(rows)
    assert figures["accuracy/mean"] == pytest.approx(0.015)
    assert figures["accuracy/worst"] == 0.01
    assert figures["loss/mean"] == 1.0
    assert figures["seconds/mean"] == 0.5
    assert figures["accuracy/peer-001"] == 0.02


def test_tensorboard_holds_every_round(tmp_path: Path) -> None:
    pytest.importorskip("tensorboard")
    run = record(tmp_path / "run")
    assert track_run(run, [Target.parse(f"tensorboard:{tmp_path / 'tb'}")]) == 0
    found = scalars(tmp_path / "tb" / "run", "accuracy/worst")
    assert found == [(t, pytest.approx(t / 100)) for t in range(1, 9)]


def test_a_peer_has_a_run_and_goes_on_with_it(tmp_path: Path) -> None:
    pytest.importorskip("tensorboard")
    target = Target.parse(f"tensorboard:{tmp_path}")
    for first in (1, 5):
        trackers = PeerTrackers([target], tmp_path / "state")
        for t in range(first, first + 4):
            trackers.update(PLAN, row(t, 2))
        trackers.close()
        if first == 1:  # files are read by name, which has the time in whole seconds
            (file,) = tmp_path.glob("*/events.*")
            file.rename(file.with_name("events.out.tfevents.0000000001"))
    found = scalars(tmp_path / f"{PLAN.name}-peer-002", "accuracy")
    assert found == [(t, pytest.approx((t + 2) / 100)) for t in range(1, 9)]


def held_by_mlflow(uri: str) -> tuple[dict[str, str], list[tuple[int, float]]]:
    """Return the parameters of the one run of an experiment, and its accuracy by step."""
    from mlflow.tracking import MlflowClient

    client = MlflowClient(tracking_uri=uri)
    experiment = client.get_experiment_by_name(PLAN.name)
    (run,) = client.search_runs([experiment.experiment_id])
    history = client.get_metric_history(run.info.run_id, "accuracy/mean")
    assert run.info.status == "FINISHED"
    return run.data.params, sorted((m.step, m.value) for m in history)


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    os.environ["MLFLOW_DISABLE_TELEMETRY"] = "true"
    pytest.importorskip("mlflow.server")
    folder, port = tmp_path_factory.mktemp("mlflow"), free_port()
    store = f"sqlite:///{folder / 'mlflow.db'}"
    process = subprocess.Popen(
        [
            sys.executable, "-m", "mlflow", "server", "--host", "127.0.0.1", "--port", str(port),
            "--backend-store-uri", store, "--workers", "1",
        ],
        stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
        # Its job runners are several processes more, which no test needs.
        env={**os.environ, "MLFLOW_SERVER_ENABLE_JOB_EXECUTION": "false"},
    )  # fmt: skip

    def answers() -> bool:
        assert process.poll() is None
        try:
            urllib.request.urlopen(f"http://127.0.0.1:{port}/health", timeout=2).close()
        except OSError:
            return False
        return True

    try:
        wait_for(answers, 240)
        yield f"http://127.0.0.1:{port}"
    finally:
        process.terminate()
        process.wait(60)


@pytest.mark.release
@pytest.mark.timeout(300)
def test_a_real_mlflow_server_holds_every_round_and_the_plan(server: str, tmp_path: Path) -> None:
    run = record(tmp_path / "run")
    assert track_run(run, [Target.parse(f"mlflow:{server}")]) == 0
    parameters, accuracy = held_by_mlflow(server)
    assert parameters["method"] == PLAN.method
    assert parameters["matching.l"] == str(PLAN.matching.l)
    assert accuracy == [(t, pytest.approx((t + 1) / 100)) for t in range(1, 9)]


@pytest.mark.release
@pytest.mark.timeout(300)
def test_a_peer_goes_on_with_its_run_at_a_real_server(server: str, tmp_path: Path) -> None:
    from mlflow.tracking import MlflowClient

    plan = PLAN.model_copy(update={"name": "devices"})
    for state, first in (("mine", 1), ("mine", 5), ("other", 1)):
        trackers = PeerTrackers([Target.parse(f"mlflow:{server}")], tmp_path / state)
        for t in range(first, first + 4):
            trackers.update(plan, row(t, 2))
        trackers.close()
    client = MlflowClient(tracking_uri=server)
    experiment = client.get_experiment_by_name("devices")
    runs = client.search_runs([experiment.experiment_id])
    steps = [
        sorted(m.step for m in client.get_metric_history(run.info.run_id, "accuracy"))
        for run in runs
    ]
    assert sorted(steps, key=len) == [[*range(1, 5)], [*range(1, 9)]]


@pytest.fixture
def wandb(monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """Stand in for wandb, which wants an account: what it was told, in order."""
    told: list[Any] = []

    class Run:
        step = 0

        def define_metric(self, name: str, *, step_metric: str) -> None:
            assert (name, step_metric) == ("*", "round")

        def log(self, figures: dict[str, float], *, step: int, commit: bool) -> None:
            if step >= self.step:  # wandb drops the others
                self.step = step + commit
                told.append((step, figures["round"]))

        def finish(self, *, exit_code: int) -> None:
            told.append("failed" if exit_code else "finished")

    module = ModuleType("wandb")
    module.__spec__ = __import__("importlib.machinery").machinery.ModuleSpec("wandb", None)
    module.init = lambda **named: told.append(named) or Run()  # type: ignore[attr-defined]
    monkeypatch.setitem(sys.modules, "wandb", module)
    return told


def test_wandb_gets_a_run_with_the_plan(wandb: list[Any], tmp_path: Path) -> None:
    assert track_run(record(tmp_path / "run"), [Target.parse("wandb:me/things")]) == 0
    started, *steps, last = wandb
    assert (started["entity"], started["project"], started["name"]) == ("me", "things", "run")
    assert started["config"]["rounds"] == PLAN.rounds
    assert [step for step, _ in steps] == [*range(1, 9)]
    assert last == "finished"


def test_wandb_keeps_a_round_below_its_last_step(wandb: list[Any], tmp_path: Path) -> None:
    trackers = PeerTrackers([Target.parse("wandb:things")], tmp_path)
    for t in (1, 4, 2, 3):
        trackers.update(PLAN, row(t, 0))
    trackers.close(OSError())
    assert wandb[1:] == [(1, 1), (4, 4), (5, 2), (6, 3), "failed"]


class _Broken:
    def __init__(self, *, after: int = 0, until: threading.Event | None = None) -> None:
        self.after, self.until, self.taken = after, until, 0

    def log(self, step: int, figures: Any) -> None:
        if self.until is not None:
            self.until.wait()
        self.taken += 1
        if self.taken > self.after:
            raise ConnectionError("nobody there")

    def flush(self) -> None:
        pass

    def close(self, outcome: str) -> None:
        raise ConnectionError("nobody there")


def broken(monkeypatch: pytest.MonkeyPatch, sink: _Broken) -> Tracker:
    monkeypatch.setattr(Target, "open", lambda *_: sink)
    monkeypatch.setattr(Target, "load", lambda _: None)
    return Tracker(Target("mlflow", "http://nowhere:5000"), "run", PLAN)


def test_a_dead_tracker_is_told_of_once_and_stops_nobody(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.WARNING)
    before = set(threading.enumerate())
    tracker = broken(monkeypatch, _Broken(after=2))
    for t in range(1, 6):
        tracker.log(t, {"accuracy": 0.5})
    tracker.close()
    assert tracker.failures == 4  # three rounds, and the end
    assert [r.message for r in caplog.records] == [
        "mlflow:http://nowhere:5000 fails, and training goes on: ConnectionError: nobody there"
    ]
    assert set(threading.enumerate()) <= before


def test_a_slow_tracker_holds_nobody_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tracker_module, "WAITING", 3)
    monkeypatch.setattr(tracker_module, "CLOSE_SECONDS", 0.1)
    release = threading.Event()
    sink = _Broken(after=99, until=release)
    tracker = broken(monkeypatch, sink)
    for t in range(1, 50):
        tracker.log(t, {})
    tracker.close()
    assert sink.taken == 0
    release.set()
    assert tracker.failures > 40


def test_rounds_that_not_all_finish_are_tracked_at_the_end(monkeypatch: pytest.MonkeyPatch) -> None:
    steps: list[int] = []
    sink = _Broken(after=99)
    monkeypatch.setattr(sink, "log", lambda step, _: steps.append(step))
    monkeypatch.setattr(sink, "close", lambda _: None)
    monkeypatch.setattr(Target, "open", lambda *_: sink)
    monkeypatch.setattr(Target, "load", lambda _: None)
    with FederationTrackers([Target("mlflow", "x")], "run", PLAN) as trackers:
        for t, index in [(1, 0), (1, 1), (2, 0), (1, 2), (3, 0)]:
            trackers.add(row(t, index))
    assert steps == [1, 2, 3]
    assert trackers.failures == 0


def test_a_table_has_a_row_a_peer_and_round(tmp_path: Path) -> None:
    run = record(tmp_path / "run")
    assert write_table([run], tmp_path / "m.csv", "csv") == 24
    with (tmp_path / "m.csv").open() as file:
        rows = list(csv.DictReader(file))
    assert (rows[4]["t"], rows[4]["index"]) == ("2", "1")
    assert float(rows[4]["accuracy"]) == 0.03
    pandas = pytest.importorskip("pandas")
    pytest.importorskip("pyarrow")
    assert write_table([run], tmp_path / "m.parquet", "parquet") == 24
    assert pandas.read_parquet(tmp_path / "m.parquet")["loss"][23] == 0.125


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("tensorboard", "names no tracker"),
        ("clearml:x", "names no tracker"),
        ("mlflow:nowhere", "names no MLflow store"),
        ("mlflow:http://", "names no MLflow store"),
        ("wandb:a b", "names no project"),
        pytest.param(f"tensorboard:{__file__}", "is a file", id="a file"),
    ],
)
def test_what_is_no_tracker_is_refused(text: str, message: str, wandb: list[Any]) -> None:
    pytest.importorskip("mlflow")
    pytest.importorskip("tensorboard")
    with pytest.raises(UserError, match=message):
        Target.parse(text)


def test_a_tracker_that_is_not_installed_names_its_extra(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("peer.views.tracking.targets.find_spec", lambda _: None)
    with pytest.raises(UserError) as raised:
        Target.parse("wandb:things")
    assert raised.value.hint == install("wandb")


@pytest.mark.ci
@pytest.mark.timeout(400)
def test_a_run_is_tracked_while_it_runs_and_exported_after(tmp_path: Path) -> None:
    pytest.importorskip("tensorboard")
    plan = tmp_path / "plan.toml"
    # Without partners, the run's report has two pictures to draw in place of seven.
    plan.write_text(small(n=4, rounds=8, method="local", matching={}).to_toml(), encoding="utf-8")

    def simulate(*words: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [sys.executable, "-m", "simulations", *words],
            capture_output=True, text=True, timeout=300, check=False, cwd=tmp_path,
        )  # fmt: skip

    done = simulate(
        "run", str(plan), "--backend", "laboratory", "--out", "run", "--track", "tensorboard:tb"
    )
    assert done.returncode == 0, done.stderr
    assert [step for step, _ in scalars(tmp_path / "tb" / "run", "accuracy/mean")] == [*range(1, 9)]
    assert simulate("export", "run", "--to", "csv").returncode == 0
    assert (tmp_path / "run" / "metrics.csv").exists()
    refused = simulate("run", str(plan), "--track", "nothing:x", "--out", "other")
    assert refused.returncode == 2
    assert not (tmp_path / "other").exists()
    assert "names no tracker" in refused.stderr
