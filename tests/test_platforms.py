"""macOS and Windows, imitated in processes that lack what those systems lack."""

from __future__ import annotations

import json
import os
import resource
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from peer.base.memory import free_for_processes
from peer.errors import UserError
from peer.runtime.health.file_limit import allow_open_files
from simulations.engine.children import ROOT
from simulations.scenarios.real import containers, namespaces

MACOS = """
import collections, os, sys
import psutil

for name in [name for name in dir(os) if name.startswith("sched_")] + ["memfd_create"]:
    vars(os).pop(name, None)
os.cpu_count = lambda: 2

def full_info(process):
    if process.pid != os.getpid():
        raise psutil.AccessDenied(process.pid)
    return collections.namedtuple("pfullmem", "rss uss")(process.memory_info().rss, 1)

psutil.Process.memory_full_info = full_info

def no_proc(event, arguments):  # psutil reads /proc/PID, as it must on Linux
    absent = ("/proc/self/status", "/proc/net/if_inet6", "/sys/fs/")
    if event == "open" and str(arguments[0]).startswith(absent):
        raise FileNotFoundError(2, "No such file or directory", str(arguments[0]))

sys.addaudithook(no_proc)
"""
WSL = "error: panmesh needs Linux or macOS; on Windows, run it in WSL (wsl --install)\n"


def python(folder: Path, system: str, *words: str) -> subprocess.CompletedProcess[str]:
    """Run Python; it and all that it starts run the program `system` first."""
    (folder / "system").mkdir(exist_ok=True)
    (folder / "system" / "sitecustomize.py").write_text(system)
    return subprocess.run(
        [sys.executable, *words], cwd=folder, capture_output=True, text=True, check=False,
        env=os.environ | {"PYTHONPATH": f"{folder / 'system'}{os.pathsep}{ROOT}"},
    )  # fmt: skip


def on_macos(folder: Path, *words: str) -> str:
    done = python(folder, MACOS, *words)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.ci
def test_the_laboratory_runs_and_measures_its_memory_on_macos(tmp_path: Path) -> None:
    program = (
        "from peer.plan import Plan; from simulations.engine.pool import Engine\n"
        "with Engine(Plan(n=4)) as engine:\n"
        "    engine.train(1)\n"
        "    print(engine.workers, (engine.trained != engine.models).any(), engine.memory() > 300)"
    )
    assert on_macos(tmp_path, "-c", program) == "2 True True\n"


@pytest.mark.release
def test_a_sweep_runs_on_macos(tmp_path: Path) -> None:
    (tmp_path / "one.toml").write_text("[plan]\nn = 4\nrounds = 1\n")
    on_macos(tmp_path, "-m", "simulations", "sweep", "one.toml", "--grid=plan.seed=0", "--out=out")
    (summary,) = (tmp_path / "out").rglob("summary.json")
    assert json.loads(summary.read_text())["rounds"] == 1


def test_memory_is_measured_on_macos(tmp_path: Path) -> None:
    program = (
        "import os; from simulations.running.launcher import Memory\n"
        "from simulations.experiments.bench.measured_peer import peak_memory\n"
        "print(Memory().sample(os.getppid()), peak_memory())"
    )
    assert all(1e7 < int(size) < 1e11 for size in on_macos(tmp_path, "-c", program).split())
    (tmp_path / "t.csv").write_text("x,y\n1,0\n2,1\n")
    reading = ("-m", "simulations.experiments.bench.table_speed", "read_table", "t.csv")
    assert json.loads(on_macos(tmp_path, *reading))[0] > 0


def test_a_node_finds_its_addresses_on_macos(tmp_path: Path) -> None:
    program = (
        "from bootstrap.tickets import directory\n"
        "print(len(directory._passing_addresses()), directory.Addresses().advertised()[0].port)"
    )
    assert on_macos(tmp_path, "-c", program) == "0 7700\n"


def test_without_cgroups_the_memory_of_the_machine_counts(monkeypatch, tmp_path):
    monkeypatch.setattr("peer.base.memory._OWN_CGROUPS", tmp_path / "absent")
    monkeypatch.setattr("psutil.virtual_memory", lambda: SimpleNamespace(available=10**15))
    assert free_for_processes() == 10**15


@pytest.mark.quick
def test_no_other_module_calls_what_only_linux_has() -> None:
    words = ("sched_", "/proc/", "/dev/shm", "memory_full_info", "cpu_affinity", "fdatasync")
    files = [f for top in ("peer", "bootstrap", "simulations") for f in (ROOT / top).rglob("*.py")]
    using = [file for file in files if any(map(file.read_text().__contains__, words))]
    # Each of the three has a test above of what it does on macOS.
    assert using == [
        ROOT / "peer/base/memory.py",
        ROOT / "bootstrap/tickets/directory.py",
        ROOT / "simulations/engine/machine.py",
    ]


def test_open_files_are_raised_where_no_infinite_limit_is_granted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    limits = [256, resource.RLIM_INFINITY]

    def set_limits(_: int, wanted: tuple[int, int]) -> None:
        if wanted[0] == resource.RLIM_INFINITY:
            raise ValueError("current limit exceeds maximum limit")
        limits[:] = wanted

    monkeypatch.setattr(resource, "getrlimit", lambda _: tuple(limits))
    monkeypatch.setattr(resource, "setrlimit", set_limits)
    allow_open_files(20)
    assert limits == [10_240, resource.RLIM_INFINITY]


def test_macos_has_no_namespaces_and_no_ids_of_containers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "platform", "darwin")
    monkeypatch.setattr(containers, "_docker", lambda *_: "1")
    with pytest.raises(UserError, match="on Linux"):
        namespaces.check_possible(2)
    assert containers.Container("peer-0", [], tmp_path, container="peer-0").pid is None


@pytest.mark.parametrize(
    "words",
    [
        ("-c", "import panmesh"),
        ("-m", "peer"),
        ("-c", "from peer.cli.main import main; main()"),
        ("-c", "from bootstrap.cli import main; main()"),
        ("-c", "from simulations.cli.main import main; main()"),
    ],
)
def test_windows_gets_one_line(tmp_path: Path, words: tuple[str, str]) -> None:
    done = python(tmp_path, "import sys; sys.modules.update(fcntl=None, resource=None)", *words)
    assert (done.returncode, done.stdout, done.stderr) == (2, "", WSL)


def test_a_program_on_windows_can_go_on_without_panmesh(tmp_path: Path) -> None:
    program = "try:\n import panmesh\nexcept ImportError as error:\n print('error:', error)\n1 / 0"
    done = python(tmp_path, "import sys; sys.platform = 'win32'", "-c", program)
    assert (done.returncode, done.stdout) == (1, WSL)
    assert "ZeroDivisionError" in done.stderr
