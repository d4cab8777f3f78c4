"""macOS and Windows, imitated by taking away what they lack. tests/windows has Windows' Python."""

from __future__ import annotations

import json
import os
import resource
import shutil
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest

import panmesh
from peer.base.files.user_files import parse_toml
from peer.base.user_code import user_code_errors
from peer.errors import UserError
from peer.plan import Plan
from peer.runtime.health.file_limit import allow_open_files
from peer.storage.run_directory import TOPOLOGY
from peer.storage.runs.writer import RunWriter
from peer.system import abilities, files
from peer.system.memory import free_for_processes
from simulations.engine.children import ROOT
from simulations.experiments.sites import trials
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
WITHOUT_FORKS = """
import os, sys
from peer.system import abilities

abilities.can_fork = lambda: False
os.sched_getaffinity = lambda _: {0, 1}
del os.fork
if "--multiprocessing-fork" in sys.orig_argv:
    open(f"spawned-{os.getpid()}", "w").close()
"""
UNGUARDED = """
import panmesh
from net import Net, loaders
from simulations.experiments.sites.python import running

running._gains_by_workers = lambda *_: True  # so few rounds would not
print("the script begins", flush=True)
sites = {"north": loaders(0), "south": loaders(1), "east": loaders(2), "west": loaders(3)}
print(panmesh.simulate_sites(sites, model=Net, methods=["auto", "fedavg"], rounds=2))
"""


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


@pytest.mark.release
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
        "print(len(directory.passing_addresses()), directory.Addresses().advertised()[0].port)"
    )
    assert on_macos(tmp_path, "-c", program) == "0 7700\n"


def test_without_cgroups_the_memory_of_the_machine_counts(monkeypatch, tmp_path):
    monkeypatch.setattr("peer.system.memory._OWN_CGROUPS", tmp_path / "absent")
    monkeypatch.setattr("psutil.virtual_memory", lambda: SimpleNamespace(available=10**15))
    assert free_for_processes() == 10**15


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
    ("words", "what"),
    [
        (["bench"], "the benchmarks need"),
        (["sweep", "PLAN", "--grid", "plan.seed=0,1", "--ray", "local"], "--ray needs"),
    ],
)
def test_what_windows_lacks_gets_one_line(words, what, monkeypatch, tmp_path):
    from simulations.cli.main import app

    monkeypatch.chdir(tmp_path)
    (tmp_path / "PLAN").write_text("[plan]\nn = 4\nrounds = 1\n")
    monkeypatch.setattr(abilities, "sys", SimpleNamespace(platform="win32"))
    with pytest.raises(UserError, match=f"^{what} Linux or macOS$"):
        app(words)
    with pytest.raises(UserError, match=r"^--backend docker needs Linux or macOS$"):
        containers.check_possible()
    with pytest.raises(UserError, match="on Linux"):
        namespaces.check_possible(2)


@pytest.mark.ci
def test_the_readmes_module_runs_with_spawned_workers_from_an_unguarded_script(tmp_path):
    shutil.copy(ROOT / "examples" / "net.py", tmp_path)
    (tmp_path / "script.py").write_text(UNGUARDED)
    done = python(tmp_path, WITHOUT_FORKS, "script.py")
    assert done.returncode == 0, done.stderr
    assert done.stdout.count("the script begins") == 1
    assert "fedavg" in done.stdout
    assert "cannot be sent to workers" not in done.stderr
    assert len([*tmp_path.glob("spawned-*")]) == 2


@pytest.mark.parametrize(
    ("system", "names"), [("linux", ["Aux.1", "Console"]), ("win32", ["0-Aux.1", "1-Console"])]
)
def test_no_site_gets_the_file_name_of_a_device(monkeypatch, system, names):
    monkeypatch.setattr(files, "sys", SimpleNamespace(platform=system))
    assert trials._file_names(Plan(n=2, devices=("Aux.1", "Console"))) == names


@pytest.mark.parametrize("system", ["linux", "darwin", "win32"])
def test_a_loader_whose_workers_run_the_script_anew_gets_a_hint(monkeypatch, system):
    monkeypatch.setattr(abilities, "sys", SimpleNamespace(platform=system))
    with pytest.raises(UserError) as caught, user_code_errors("the step failed"):
        raise RuntimeError("DataLoader worker (pid(s) 1208) exited unexpectedly")
    assert ("__main__" in caught.value.hint) == (system != "linux")


@pytest.mark.parametrize("path", [r"C:\My Data", r"C:\Users\me"])
def test_a_path_with_backslashes_in_toml_gets_a_hint(path):
    with pytest.raises(ValueError, match="single quotes"):
        parse_toml(f'state = "{path}"')
    assert parse_toml(f"state = '{path}'") == {"state": path}


@pytest.mark.parametrize(("method", "count"), [("random", 2), ("fedavg", 3)])
def test_no_log_of_rounds_stays_open(tmp_path, monkeypatch, method, count):
    """Windows could not move it at a change of the plan."""
    append, writers = RunWriter.append, set()

    def append_to_closed(writer, *rows):
        open_paths = {Path(file.path) for file in psutil.Process().open_files()}
        assert writer.path / "lock" in open_paths
        assert writer.path / TOPOLOGY not in open_paths
        writers.add(writer.path)
        append(writer, *rows)

    monkeypatch.setattr(RunWriter, "append", append_to_closed)
    panmesh.run(Plan(n=2, rounds=3, method=method), state=tmp_path)
    assert len(writers) == count
