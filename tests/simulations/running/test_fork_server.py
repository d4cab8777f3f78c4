"""Forks are processes like any other: exit codes, signals, streams and random draws of their
own."""

from __future__ import annotations

import gzip
import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from peer.plan import Plan
from peer.system.children import python_command
from peer.system.fork_server import LOST, Fork, ForkServer
from simulations.running.launcher import FederationProcesses, ManagedProcess, preloaded

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="forks are for Linux")

PROGRAM = """
import atexit, gc, gzip, json, os, random, sys, time
import numpy as np, psutil
import loaded

word = sys.argv[1]
if word == "tell":
    draws = [random.random(), np.random.random()]
    me = psutil.Process()
    print(json.dumps([loaded.PID, os.getpid(), os.getpgrp(), me.num_fds(), me.name(), *draws]))
elif word == "sleep":
    time.sleep(60)
elif word == "unclosed":
    atexit.register(gc.freeze)  # as panmesh's commands do
    loaded.file = gzip.open(sys.argv[2], "wt")
    loaded.file.write("written")
elif word == "atexit":
    atexit.register(print, "at exit")
elif word == "raise":
    raise ValueError("its own words")
sys.exit(int(word) if word.isdigit() else 0)
"""


class Forks:
    def __init__(self, folder: Path) -> None:
        self.folder, self.made = folder, []
        self.server = ForkServer("program", ["loaded", "numpy.random"], folder)

    def start(self, *words: str) -> ManagedProcess:
        name, command = f"own-{len(self.made)}", [*python_command("program"), *words]
        self.made.append(ManagedProcess(name, command, self.folder / name, forks=self.server))
        self.made[-1].start()
        return self.made[-1]

    def run(self, *words: str) -> tuple[int, str]:
        own = self.start(*words)
        return own.process.wait(30), own.tail()


@pytest.fixture
def forks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Forks]:
    (tmp_path / "program.py").write_text(PROGRAM)
    (tmp_path / "loaded.py").write_text("import os\nPID = os.getpid()\n")
    monkeypatch.syspath_prepend(tmp_path)
    made = Forks(tmp_path)
    yield made
    for own in made.made:
        own.kill()
    made.server.close()


def test_forks_share_imports_and_nothing_else(forks: Forks) -> None:
    forks.start("sleep")  # the next must not inherit what the server keeps of this one
    one, two = (json.loads(forks.run("tell")[1]) for _ in range(2))
    assert one[0] == two[0] == forks.server.pid
    assert one[1] == one[2] != two[1] == two[2]
    assert one[3] == two[3] <= 4  # three streams, and the listing itself
    assert (one[4], two[4]) == ("own-1", "own-2")
    assert len({*one[5:], *two[5:]}) == 4


def test_a_fork_ends_as_a_new_process_does(forks: Forks, tmp_path: Path) -> None:
    assert forks.run("2") == (2, "")
    code, said = forks.run("raise")
    assert (code, said.splitlines()[-1]) == (1, "ValueError: its own words")
    assert forks.run("unclosed", str(tmp_path / "file")) == (0, "")
    assert gzip.decompress((tmp_path / "file").read_bytes()) == b"written"
    assert forks.run("atexit") == (0, "at exit")
    sleeper = forks.start("sleep")
    with pytest.raises(subprocess.TimeoutExpired):
        sleeper.process.wait(0.01)
    assert sleeper.running
    sleeper.kill()
    assert sleeper.process.returncode == -signal.SIGKILL
    assert all(isinstance(own.process, Fork) for own in forks.made)


@pytest.mark.parametrize("change", ["variables", "folder", "thread", "broken", "macos"])
def test_where_a_fork_would_differ_or_be_unsafe_a_new_process_starts(
    forks: Forks, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, change: str
) -> None:
    more = {
        "thread": "import threading, time\n"
        "threading.Thread(target=time.sleep, args=[60], daemon=True).start()\n",
        "broken": "import sys\nassert sys.argv[1] == 'tell'\n",
    }
    with (tmp_path / "loaded.py").open("a") as file:
        file.write(more.get(change, ""))
    if change == "macos":
        monkeypatch.setattr(sys, "platform", "darwin")
    forks.run("tell")
    if change == "variables":
        monkeypatch.setenv("ANOTHER", "1")
    if change == "folder":
        monkeypatch.chdir(tmp_path)
    importer, itself, *_ = json.loads(forks.run("tell")[1])
    assert importer == itself


def test_a_fork_does_not_outlive_a_killed_server_unseen(forks: Forks) -> None:
    sleeper = forks.start("sleep")
    process = psutil.Process(sleeper.pid)
    os.kill(forks.server.pid, signal.SIGKILL)
    assert sleeper.process.wait(60) == LOST
    _, alive = psutil.wait_procs([process], timeout=2)
    assert all(own.status() == psutil.STATUS_ZOMBIE for own in alive)
    assert forks.run("3")[0] == 3


@pytest.mark.ci
@pytest.mark.parametrize(("model", "method"), [("mlp", "auto"), ("sklearn-sgd", "panm-grad")])
def test_the_peers_of_a_plan_are_forks(tmp_path: Path, model: str, method: str) -> None:
    plan = Plan(n=4, rounds=2, model=model, method=method)
    assert any("torch" in name for name in preloaded(plan)) == (model == "mlp")
    with FederationProcesses(plan, tmp_path) as federation:
        assert all(isinstance(own.process, Fork) for own in federation.peers)
        (server,) = {psutil.Process(own.pid).parent() for own in federation.peers}
        present: list[int] = []
        federation.on_present = present.append
        federation.wait(120)
        assert present[-1] == 4
        assert federation.collect(tmp_path / "run")["finished"] == 4
    assert not server.is_running()
