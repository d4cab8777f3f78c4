"""Federations of real processes, really killed: whatever dies, the others go on.

`tests/stories/test_time_outs.py` bounds the time that these faults take.
"""

from __future__ import annotations

import json
import random
import shutil
import signal
import time
from pathlib import Path
from statistics import fmean

import numpy as np
import psutil
import pytest

from peer.metrics.rows import MetricRow
from peer.storage.runs.rows import read_metrics
from simulations.running.launcher import ManagedProcess, free_port
from tests.support.live_federation import (
    NETWORK,
    Start,
    alone,
    checkpoint,
    choices,
    finished,
    identity,
    kill_at_random,
    log,
    rows,
    small,
    wait_for,
)
from tests.support.startup import with_startup


def resources(worker: ManagedProcess) -> tuple[int, int]:
    """Return how many file descriptors and child processes a process has."""
    assert worker.process is not None
    process = psutil.Process(worker.process.pid)
    return process.num_fds(), len(process.children())


def accuracy(row: MetricRow) -> float:
    assert row.accuracy is not None
    return row.accuracy


@pytest.mark.release
def test_a_killed_peer_goes_on_where_it_was(federation: Start) -> None:
    # However long a busy machine takes to start it again, the others wait for it.
    plan = small(n=3, network={**NETWORK, "request_timeout": 60.0, "suspicion": 60.0})
    run = federation(plan)
    victim, *others = run.peers
    run.wait_for(lambda: finished(victim) >= 12, 300)
    before, _ = resources(others[0])
    victim.kill()
    who, last = identity(victim), checkpoint(victim)
    victim.start()
    run.wait_for(lambda: min(map(finished, others)) >= 36, 300)
    after, children = resources(others[0])
    assert after <= before + 2
    assert children == 0
    run.wait(300)

    assert identity(victim) == who
    assert [row.t for row in rows(victim)] == list(range(1, plan.rounds + 1))
    # In stage 2, with NAEM at t = 1000 only, the bag stays what it was.
    assert choices(victim)[last.t + 1].bag == last.matcher["bag"] != []
    assert all(finished(other) == plan.rounds for other in others)


@pytest.mark.ci
def test_killed_at_any_moment_it_resumes(federation: Start) -> None:
    plan = small(n=3, rounds=20)
    run = federation(plan)
    victim = run.peers[1]
    run.wait_for((victim.directory / "identity.json").exists, 90)
    rng = random.Random(0)
    kill_at_random(run, victim, 1, rng, longest_life=0.3)
    # On a busy machine, every kill would otherwise come before the first checkpoint.
    run.wait_for(lambda: finished(victim) >= 2, 300)
    kill_at_random(run, victim, 2, rng, longest_life=0.6)
    run.wait(300)
    assert all(finished(worker) == plan.rounds for worker in run.peers)
    assert (victim.directory / "summary.json").exists()
    assert not list(victim.directory.rglob("*.new"))


@pytest.mark.ci
def test_sigterm_ends_a_peer_that_trains_and_the_others_are_told(tmp_path: Path) -> None:
    # Neither a round nor a time-out ends within this test, however busy the machine is.
    patient = NETWORK | {"probe_timeout": 60.0, "suspicion": 60.0}
    endless = {"epochs": 1000, "batch": 1}
    plan = small(n=2, model="cnn", training=endless, rounds=2, matching={}, network=patient)
    file = tmp_path / "plan.toml"
    file.write_text(plan.to_toml())
    where = f"127.0.0.1:{free_port()}"
    stays = alone(file, 0, tmp_path / "stays", "--listen", where)
    goes = alone(file, 1, tmp_path / "goes", "--peer", where)
    try:
        stays.start()
        goes.start()
        wait_for(lambda: stays.log.exists() and "peer 1 joined" in log(stays), 90)
        time.sleep(1)  # both are in the middle of round 1
        for worker, number in ((goes, signal.SIGTERM), (stays, signal.SIGINT)):
            worker.send(number)
            assert worker.process is not None
            code = worker.process.wait(60)
            assert code == (0 if number == signal.SIGTERM else 130)
            if worker is goes:
                wait_for(lambda: "peer 1 left" in log(stays), 60)
                assert "suspected" not in log(stays)
        assert "Traceback" not in log(goes) + log(stays)
        assert f"stopped; the state stays in {tmp_path / 'stays'}" in log(stays).splitlines()[-1]
    finally:
        stays.kill()
        goes.kill()


@pytest.mark.release
def test_the_bootstrap_node_is_needed_to_meet_only(federation: Start) -> None:
    """It dies; two peers that die too meet again all the same; it returns; a late one joins."""
    # Rounds enough for the late one to be there before the others are done.
    plan = small(n=4, min_peers=3, rounds=240)
    run = federation(plan, peers=4, start=3)
    early, late = run.peers[:3], run.peers[3]
    run.wait_for(lambda: min(map(finished, early)) >= 5, 300)
    indices = [identity(worker) for worker in early]
    run.bootstrap.kill()
    for worker in early[:2]:
        worker.kill()
    for worker in early[:2]:
        worker.start()
    run.wait_for(lambda: min(map(finished, early)) >= 15, 300)

    run.bootstrap.start()
    late.start()
    run.wait(300)
    assert [identity(worker) for worker in early] == indices
    assert identity(late)[1] == 3
    first, last = rows(late)[0], rows(late)[-1]
    assert first.t > 15
    assert "caught_up_with" in first.notes
    assert last.t == plan.rounds
    # Its first model is one of the others' after a round, no beginner's.
    for row, least in ((first, 0.2), (last, 0.1)):
        theirs = [accuracy(other) for w in early for other in rows(w) if other.t == row.t]
        assert accuracy(row) > fmean(theirs) - least
    for worker, (_, other) in zip(early[:2], reversed(indices[:2]), strict=True):
        life = log(worker).rpartition("resuming after round")[2]
        # Or the third has told that it was dead, before it was there again.
        words = ("joined", "moved", "returned")
        assert any(f"peer {other} {word}" in life for word in words)


@pytest.mark.release
def test_all_killed_at_once_go_on_together(federation: Start) -> None:
    """As after a power cut; not even the bootstrap node comes back to tell where the others are."""
    plan = small(n=3, rounds=30)
    run = federation(plan)
    run.wait_for(lambda: min(map(finished, run.peers)) >= 10, 300)
    for worker in (run.bootstrap, *run.peers):
        worker.kill()
    last = [checkpoint(worker).t for worker in run.peers]
    for worker in run.peers:
        worker.start()
    run.wait(300)
    for worker in run.peers:
        assert [row.t for row in rows(worker)] == list(range(1, 31))
        # They waited for each other. Rounds that some had finished already are lost to the others.
        assert all(choices(worker)[later].neighbours for later in range(max(last) + 1, 31))


@pytest.mark.release
def test_a_peer_that_stood_still_catches_up(federation: Start) -> None:
    """As a laptop that was closed: taken for dead, it wakes up far behind."""
    plan = small(n=3, rounds=60)
    run = federation(plan)
    sleeper, *others = run.peers
    run.wait_for(lambda: finished(sleeper) >= 5, 300)
    sleeper.send(signal.SIGSTOP)
    run.wait_for(lambda: min(map(finished, others)) >= finished(sleeper) + 15, 300)
    sleeper.send(signal.SIGCONT)
    run.wait(300)
    assert any("caught_up_with" in row.notes for row in rows(sleeper))
    assert all(finished(worker) == plan.rounds for worker in run.peers)


@pytest.mark.release
def test_a_peer_that_comes_back_when_all_have_left_finishes_alone(federation: Start) -> None:
    plan = small(n=2, rounds=20, network=NETWORK | {"request_timeout": 1.0})
    run = federation(plan)
    victim, *others = run.peers
    run.wait_for(lambda: finished(victim) >= 10, 300)
    victim.kill()
    run.wait_for(lambda: not any(other.running for other in others), 300)
    run.bootstrap.kill()
    victim.start()
    run.wait(30)
    assert [row.t for row in rows(victim)] == list(range(1, 21))


@pytest.mark.release
def test_a_lockstep_federation_repeats_exactly(federation: Start) -> None:
    plan = small(n=3, rounds=10, matching={"l": 1, "k": 1, "t1": 5, "tau": 2})

    def chosen(name: str) -> dict[tuple[int, int], tuple[list[int], list[int]]]:
        run = federation(plan, name)
        run.wait(300)
        return {
            (row.index, row.t): (row.neighbours, row.bag)
            for worker in run.peers
            for row in choices(worker).values()
        }

    first, second = chosen("first"), chosen("second")
    assert first == second
    assert len(first) == plan.n * plan.rounds


@pytest.mark.ci
def test_replicas_log_json_and_settings_come_from_everywhere(
    federation: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = tmp_path / "peer.toml"
    config.write_text('log = "json"\nreplicas = 1\n')
    monkeypatch.setenv("PANMESH_CONFIG", str(config))
    monkeypatch.setenv("PANMESH_REPLICAS", "3")  # above the file
    monkeypatch.setenv("PANMESH_LISTEN", "no address")  # below the flag
    plan = small(n=3, rounds=3, matching={"t1": 2})
    # Of several bootstrap nodes one is enough.
    flags = ["--listen", "127.0.0.1:0", "--bootstrap", f"127.0.0.1:{free_port()}"]
    run = federation(plan, peers=1, peer_flags=flags)
    run.wait(300)
    states = sorted(run.peers[0].directory.iterdir())
    assert [path.name for path in states] == ["replica-0", "replica-1", "replica-2"]
    lines = [json.loads(line) for line in log(run.peers[0]).splitlines()]
    done = {(line["replica"], line["t"]) for line in lines if "accuracy" in line}
    assert done == {(replica, t) for replica in range(3) for t in (1, 2, 3)}
    assert {row.index for path in states for row in read_metrics(path)} == {0, 1, 2}


def own_data(folder: Path, index: int, *, table: bool) -> str:
    """Write data that only this peer has, and return their spec."""
    rng = np.random.default_rng(index)
    y = rng.integers(0, 3, 90)
    x = rng.normal(size=(90, 4)) + 3 * np.eye(3, 4)[y]
    if not table:
        np.savez(folder / f"{index}.npz", x=x, y=y)
        return f"npz:{folder}/{index}.npz"
    lines = [",".join(map(str, [*features, label])) for features, label in zip(x, y, strict=True)]
    (folder / f"{index}.csv").write_text("\n".join(["a,b,c,d,kind", *lines]) + "\n")
    return f"csv:{folder}/{index}.csv#label=kind"


FACTORY = """
from torch import nn

def small(shape, classes):
    return nn.Sequential(nn.Flatten(), nn.Linear(shape[0], 8), nn.ReLU(), nn.Linear(8, classes))

def other(shape, classes):
    return nn.Sequential(nn.Flatten(), nn.Linear(shape[0], classes))
"""


@pytest.mark.ci("custom")
@pytest.mark.parametrize("model", ["custom", "sklearn-sgd"])
def test_own_data_and_own_models(
    federation: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, model: str
) -> None:
    (tmp_path / "factory.py").write_text(FACTORY)
    monkeypatch.setenv("PYTHONPATH", with_startup(tmp_path))
    plan = small(
        n=3,
        rounds=6,
        model=model,
        data="own",
        classes=3,
        partition={},
        matching={"t1": 3},
        training={"epochs": 5},
    )
    flags = ["--model", "factory:small"] if model == "custom" else []
    # Named columns and inputs without names do not go together.
    table = model == "custom"
    single = {index: ["--data", own_data(tmp_path, index, table=table)] for index in range(3)}
    run = federation(plan, peer_flags=flags, one_peer_flags=single)
    run.wait(300)
    for worker in run.peers:
        last = rows(worker)[-1]
        assert last.t == plan.rounds
        assert accuracy(last) > 0.8


@pytest.mark.release
def test_two_processes_with_one_id_harm_nobody(federation: Start) -> None:
    """A copied state directory: the others stay with the one that they knew, and the second ends
    with one line."""
    network = NETWORK | {"suspicion": 60.0}  # nobody is taken for dead, however slow the machine is
    plan = small(n=3, rounds=100_000, matching={"l": 2, "k": 2, "t1": 100_000}, network=network)
    run = federation(plan)
    first, *others = run.peers
    run.wait_for(lambda: min(map(finished, run.peers)) >= 5, 100)
    first.send(signal.SIGSTOP)  # so that what is copied is whole
    second = ManagedProcess(
        name="copy",
        command=[
            part.replace(str(first.directory), f"{first.directory}-copy") for part in first.command
        ],
        directory=first.directory.with_name(f"{first.directory.name}-copy"),
    )
    shutil.copytree(first.directory, second.directory)
    first.send(signal.SIGCONT)
    second.start()

    def all_reach(workers: list[ManagedProcess], rounds: int) -> None:
        """Wait until all have finished so many rounds more than the first of them has by now."""
        goal = max(map(finished, workers)) + rounds
        run.wait_for(lambda: min(map(finished, workers)) >= goal, 100)

    assert second.process is not None
    assert second.process.wait(60) == 2
    assert identity(second) == identity(first)
    assert "this peer's state directory is a copy of that of a peer that runs at" in log(second)
    all_reach([first, *others], 10)
    for worker in (first, *others):
        # No round was skipped or run twice, and in none was anybody missing.
        seen = rows(worker)
        assert [row.t for row in seen] == list(range(1, len(seen) + 1))
        assert all(len(row.neighbours) == 2 for row in choices(worker).values())
