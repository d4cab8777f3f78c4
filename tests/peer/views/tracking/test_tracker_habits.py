"""Trackers' own rules: the order of steps, names, limits, secrets, and how runs end."""

from __future__ import annotations

import json
import logging
import os
import signal
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from peer.errors import UserError
from peer.views.tracking import tracker as tracker_module
from peer.views.tracking.exports import track_run
from peer.views.tracking.targets import Target
from peer.views.tracking.tracker import FederationTrackers, PeerTrackers, Tracker
from tests.peer.views.tracking.test_trackers import PLAN, record, row, scalars
from tests.support.clocks import ManualClock
from tests.support.live_federation import alone, small, wait_for


class Notes:
    """A tracker's run that notes what it is told; `before` is called before each round."""

    def __init__(self, before: Callable[[], object] = lambda: None) -> None:
        self.before = before
        self.told: list[int | str] = []

    def log(self, step: int, _: object) -> None:
        self.before()
        self.told.append(step)

    def flush(self) -> None:
        pass

    def close(self, outcome: str) -> None:
        self.told.append(outcome)


def noting(monkeypatch: pytest.MonkeyPatch, sink: Notes, place: str = "x") -> Target:
    monkeypatch.setattr(Target, "open", lambda *_: sink)
    monkeypatch.setattr(Target, "load", lambda _: None)
    return Target("mlflow", place)


def test_rounds_that_lack_a_peer_are_tracked_in_order(monkeypatch: pytest.MonkeyPatch) -> None:
    sink = Notes()
    with FederationTrackers([noting(monkeypatch, sink)], "run", PLAN) as trackers:
        for t in range(1, 6):
            for index in range(PLAN.n - (t in (2, 3))):
                trackers.add(row(t, index))
        trackers.add(row(4, 0))  # a peer that started again repeats a round
    assert sink.told == [1, 2, 3, 4, 5, "FINISHED"]


@pytest.mark.parametrize(("error", "outcome"), [(OSError, "FAILED"), (KeyboardInterrupt, "KILLED")])
def test_a_run_that_breaks_off_is_not_called_finished(
    error: type[BaseException], outcome: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    sink = Notes()
    trackers = FederationTrackers([noting(monkeypatch, sink)], "run", PLAN)
    trackers.add(row(1, 0))
    with pytest.raises(error), trackers:
        raise error
    assert sink.told == [1, outcome]


def test_an_export_waits_while_there_is_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    clock, looked = ManualClock(), threading.Semaphore(0)

    def look() -> float:
        if threading.current_thread() is threading.main_thread():
            looked.release()
        return clock()

    def a_minute() -> None:
        assert looked.acquire(timeout=60)
        clock.now += 60

    monkeypatch.setattr(tracker_module, "monotonic", look)
    monkeypatch.setattr(tracker_module, "WAITING", 3)
    sink = Notes(a_minute)
    tracker = Tracker(noting(monkeypatch, sink), "run", PLAN, wait=True)
    for t in range(10):
        tracker.log(t, {})
    tracker.close()
    assert (sink.told, tracker.failures) == ([*range(10), "FINISHED"], 0)


def test_an_export_gives_up_without_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tracker_module, "STALL_SECONDS", 0.1)
    release = threading.Event()
    tracker = Tracker(noting(monkeypatch, Notes(release.wait)), "run", PLAN, wait=True)
    tracker.log(1, {})
    tracker.close()
    release.set()
    assert tracker.failures == 1


@pytest.mark.parametrize("padding", [0, 155], ids=["whole", "cut before the @"])
def test_a_password_is_not_logged(
    padding: int, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    place = f"http://me:hunter2{'x' * 40}@127.0.0.1:5000"

    def fail() -> None:
        raise ConnectionError(f"{'.' * padding}API request to {place}/api failed")

    tracker = Tracker(noting(monkeypatch, Notes(fail), place), "run", PLAN)
    tracker.log(1, {})
    tracker.close()
    assert "mlflow:…@127.0.0.1:5000 fails" in caplog.text
    with pytest.raises(UserError) as caught:
        Target.parse(f"mlfow:{place}")
    assert "hunter2" not in caplog.text + caught.value.message


def test_a_library_is_imported_before_the_first_round(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    imported: list[str] = []
    monkeypatch.setattr("peer.views.tracking.targets.import_module", imported.append)
    PeerTrackers([Target(kind, "x") for kind in ("mlflow", "tensorboard", "wandb")], tmp_path)
    assert imported == ["mlflow", "torch.utils.tensorboard", "wandb"]


def test_a_repeated_run_replaces_the_first_in_tensorboard(tmp_path: Path) -> None:
    pytest.importorskip("tensorboard")
    run, folder = record(tmp_path / "run"), tmp_path / "tb" / "run"
    target = Target.parse(f"tensorboard:{folder.parent}")
    assert track_run(run, [target]) == 0
    (first,) = folder.iterdir()
    first.rename(folder / "events.out.tfevents.0000000001")  # files are read by name
    assert track_run(run, [target]) == 0
    assert [step for step, _ in scalars(folder, "accuracy/mean")] == [*range(1, 9)]


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Any:
    """The client of an MLflow store in a file."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("MLFLOW_DISABLE_TELEMETRY", "true")
        pytest.importorskip("sqlalchemy")
        mlflow = pytest.importorskip("mlflow")
        folder = tmp_path_factory.mktemp("mlflow")
        patch.chdir(folder)
        yield mlflow.MlflowClient(f"sqlite:///{folder / 'mlflow.db'}")


def tracked(store: Any, name: str, rounds: list[dict[str, float]]) -> Tracker:
    plan = PLAN.model_copy(update={"name": name})
    tracker = Tracker(Target("mlflow", store.tracking_uri), "run", plan, wait=True)
    for t, figures in enumerate(rounds, 1):
        tracker.log(t, figures)
    tracker.close()
    return tracker


def runs(store: Any, name: str) -> list[Any]:
    found = store.get_experiment_by_name(name)
    return [] if found is None else store.search_runs([found.experiment_id])


@pytest.mark.ci
def test_another_peer_makes_the_experiment_first(
    store: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    create = type(store).create_experiment

    def overtaken(client: Any, name: str) -> str:
        create(store, name)
        return create(client, name)

    monkeypatch.setattr(type(store), "create_experiment", overtaken)
    assert tracked(store, "race", [{"accuracy": 0.5}]).failures == 0
    assert [run.data.metrics for run in runs(store, "race")] == [{"accuracy": 0.5}]


@pytest.mark.ci
def test_mlflow_gets_many_rounds_a_request(store: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    sizes, queued, log_batch = [], threading.Event(), type(store).log_batch

    def counted(client: Any, run: str, metrics: Any = (), **more: Any) -> None:
        assert queued.wait(60)
        sizes.append(len(metrics))
        log_batch(client, run, metrics, **more)

    monkeypatch.setattr(type(store), "log_batch", counted)
    plan = PLAN.model_copy(update={"name": "long"})
    tracker = Tracker(Target("mlflow", store.tracking_uri), "run", plan, wait=True)
    for t in range(1200):
        tracker.log(t, {"accuracy": 0.5})
    queued.set()
    tracker.close()
    (run,) = runs(store, "long")
    assert len(store.get_metric_history(run.info.run_id, "accuracy")) == 1200
    assert sizes == [0, 1000, 200]


@pytest.mark.ci
def test_names_that_mlflow_refuses_are_replaced(store: Any) -> None:
    names = {
        "accuracy": "accuracy", "recall@5": "recall_5", "top 1 (%)/mean": "top 1 ___/mean",
        "../a//b/": "_./a/_/b/_", "größe": "größe", "x" * 300: "x" * 240,
    }  # fmt: skip
    assert tracked(store, "names", [dict.fromkeys(names, 1.0)]).failures == 0
    assert set(runs(store, "names")[0].data.metrics) == set(names.values())


@pytest.mark.ci
def test_a_deleted_experiment_is_named_with_its_remedy(
    store: Any, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.WARNING)
    number = store.create_experiment("gone")
    store.delete_experiment(number)
    assert tracked(store, "gone", [{"accuracy": 0.5}]).failures == 1
    assert f"mlflow experiments restore --experiment-id {number}" in caplog.text


@pytest.mark.ci
@pytest.mark.parametrize(("given", "then"), [(None, "true"), ("false", "false")])
def test_mlflows_telemetry_is_off_unless_asked_for(
    given: str | None, then: str, store: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DO_NOT_TRACK", "true")  # whatever the product does
    monkeypatch.delenv("MLFLOW_DISABLE_TELEMETRY")
    if given is not None:
        monkeypatch.setenv("MLFLOW_DISABLE_TELEMETRY", given)
    assert tracked(store, "quiet", [{"accuracy": 0.5}]).failures == 0
    assert os.environ["MLFLOW_DISABLE_TELEMETRY"] == then


@pytest.mark.release
@pytest.mark.timeout(300)
def test_sigterm_ends_a_peers_run(store: Any, tmp_path: Path) -> None:
    plan = small(
        name="ended", n=2, rounds=100_000, method="local", model="sklearn-sgd",
        matching={"l": 1, "k": 1},
    )  # fmt: skip
    (tmp_path / "plan.toml").write_text(plan.to_toml(), encoding="utf-8")
    flags = ["--track", f"mlflow:{store.tracking_uri}"]
    peer = alone(tmp_path / "plan.toml", 0, tmp_path / "state", "--replicas", "2", *flags)

    def begun() -> int:
        return sum(bool(run.data.metrics) for run in runs(store, "ended"))

    peer.start()
    try:
        wait_for(lambda: not peer.running or begun() == 2, 200)
        assert peer.running, peer.tail()
        peer.send(signal.SIGTERM)
        assert peer.process.wait(60) == 0
    finally:
        peer.kill()
    assert [run.info.status for run in runs(store, "ended")] == ["KILLED", "KILLED"]


@pytest.mark.ci
def test_the_real_wandb_keeps_repeated_rounds_offline(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("DIR", "CACHE_DIR", "CONFIG_DIR", "DATA_DIR"):
        monkeypatch.setenv(f"WANDB_{name}", str(tmp_path))
    monkeypatch.setenv("WANDB_MODE", "offline")
    monkeypatch.setenv("WANDB_ERROR_REPORTING", "false")
    wandb = pytest.importorskip("wandb")
    from wandb.proto.wandb_internal_pb2 import Record

    monkeypatch.setattr(tracker_module, "CLOSE_SECONDS", 100.0)
    trackers = PeerTrackers([Target.parse("wandb:things")], tmp_path / "state")
    for t in (1, 2, 5, 3, 4):
        trackers.update(PLAN, row(t, 0))
    trackers.close()
    wandb.teardown()
    # A header of 7 bytes, then records as in LevelDB's log; these fit its first block.
    (file,) = tmp_path.glob("wandb/offline-run-*/*.wandb")
    data, rounds = file.read_bytes()[7:32768], []
    while len(data) > 7 and data[6] == 1:
        end = 7 + int.from_bytes(data[4:6], "little")
        items = Record.FromString(data[7:end]).history.item
        rounds += [json.loads(i.value_json) for i in items if "round" in (i.key, *i.nested_key)]
        data = data[end:]
    assert rounds == [1, 2, 5, 3, 4]
