"""The wheel in clean environments, at both ends of what pyproject.toml allows.

`lowest` has the lowest Python and the lowest version of each dependency; `newest` has the newest of
all. Neither has pytest or the checkout: the tests run the installed commands from outside.
`make installs` hides from uv what was published after the day of lock.txt; `make newest` does not.
"""

from __future__ import annotations

import csv
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import time
import tomllib
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from packaging.requirements import Requirement
from packaging.version import Version
from safetensors.numpy import load_file

from peer.storage.runs.rows import read_metrics, read_topology
from simulations.running.launcher import free_port
from simulations.scenarios.real.namespaces import Namespaces
from tests.flower.apps import APIS, by_flower, write_app
from tests.simulations.scenarios.real.test_namespaces import needs_root

PYPROJECT = Path(__file__).parents[2] / "pyproject.toml"
README = PYPROJECT.with_name("README.md")
PEERS_PAGE = PYPROJECT.parent / "docs/reference/running.md"
PROJECT = tomllib.loads(PYPROJECT.read_text(encoding="utf-8"))["project"]
UV = [sys.executable, "-m", "uv", "--quiet"]
SITES = ("north.csv", "south.parquet", "west.xlsx")
ROUNDS = 8
NEWEST_LOCKED_PYTHON = "python=3.15.1"
IMPORT_ALL = """
import importlib, pkgutil, bootstrap, panmesh, peer, simulations
for top in (bootstrap, peer, simulations):
    for module in pkgutil.walk_packages(top.__path__, top.__name__ + "."):
        try:
            if not module.name.endswith("__main__"):
                importlib.import_module(module.name)
        except ModuleNotFoundError as error:
            print(error.name)
"""
ROUND_TRIP = """
import json, pathlib, sys, peer
file, runtime = sys.argv[1:]
peer.export_model(pathlib.Path("state-0"), pathlib.Path(file))
if runtime == "torch":
    import torch
    module = torch.export.load(file).module()
    call = lambda x: module(torch.from_numpy(x))
elif runtime == "onnxruntime":
    import onnxruntime
    onnxruntime.disable_telemetry_events()
    session = onnxruntime.InferenceSession(file)
    call = lambda x: session.run(None, {session.get_inputs()[0].name: x})[0]
else:
    from onnx.reference import ReferenceEvaluator
    session = ReferenceEvaluator(file)
    call = lambda x: session.run(None, {session.input_names[0]: x})[0]
cells = peer.load_model("state-0").cells("north.csv")
print(json.dumps([call(x).ravel().tolist() for x in (cells, cells[:7])]))
"""
ACCURACY_OF_NORTH = """
import panmesh
from net import Net, loaders
network = panmesh.load_model("north", model=Net).network()
x, y = loaders(0)[1].dataset.tensors
print(float((network(x).argmax(1) == y).float().mean()))
"""

pytestmark = [pytest.mark.ci, pytest.mark.install, pytest.mark.timeout(900)]


@dataclass(frozen=True)
class Install:
    """A virtual environment, and the folder in which its commands run."""

    lowest: bool
    wheel: Path
    home: Path
    folder: Path

    def add(self, *arguments: str) -> None:
        """Install the wheel and its dependencies, with further arguments of `uv pip install`."""
        # The wheel's dependencies are direct ones, and so the lowest, only by pyproject.toml.
        resolution = "lowest-direct" if self.lowest else "highest"
        command = [*UV, "pip", "install", "--python", self.home, "--resolution", resolution]
        command += ["--only-binary", ":all:", "--requirements", PYPROJECT, self.wheel]
        subprocess.run([*command, *arguments], check=True)

    def start(self, program: str, *arguments: str) -> subprocess.Popen[str]:
        """Start an installed command; of its output, the caller reads stdout."""
        own = {key: value for key, value in os.environ.items() if not key.startswith("PYTHON")}
        command = [self.home / "bin" / program, *arguments]
        return subprocess.Popen(
            command, cwd=self.folder, env=own, stdout=subprocess.PIPE, text=True
        )

    def run(self, *commands: list[str]) -> str:
        """Run commands side by side, of which all must succeed; return what the last printed."""
        with ExitStack() as stack:
            processes = [stack.enter_context(self.start(*command)) for command in commands]
            for process in processes:
                stack.callback(process.kill)
            for process in processes:
                printed = process.communicate(timeout=300)[0]
                assert process.returncode == 0, process.args
        return printed

    def assert_at_bounds(self, requirements: list[str]) -> None:
        """Fail if a version is above its lower bound: no test would have tried that bound."""
        listing = [*UV, "pip", "list", "--python", self.home, "--format", "json"]
        found = {
            own["name"]: own["version"] for own in json.loads(subprocess.check_output(listing))
        }
        for requirement in map(Requirement, requirements):
            if requirement.marker is not None and not requirement.marker.evaluate():
                continue  # it is for another system
            (bound,) = (Version(s.version) for s in requirement.specifier if s.operator == ">=")
            release = Version(found[requirement.name]).release
            assert release[: len(bound.release)] == bound.release, (requirement, release)


def lowest_python() -> str:
    version = PROJECT["requires-python"].removeprefix(">=")
    return sys.executable if sys.version.startswith(f"{version}.") else version


def newest_python(prefix: Path) -> str:
    if named := os.environ.get("NEWEST_PYTHON"):
        return named
    if shutil.which("micromamba") is None:
        hint = "install micromamba, or run: make newest NEWEST_PYTHON=/path/to/python3"
        pytest.fail(f"there is no way to the newest Python: {hint}", pytrace=False)
    create = ["micromamba", "create", "--quiet", "--yes", "--prefix", str(prefix)]
    python = NEWEST_LOCKED_PYTHON if "UV_EXCLUDE_NEWER" in os.environ else "python"
    subprocess.run([*create, "--override-channels", "-c", "conda-forge", python], check=True)
    return str(prefix / "bin" / "python")


@pytest.fixture(
    scope="module",
    params=[pytest.param(end, marks=pytest.mark.xdist_group(end)) for end in ("lowest", "newest")],
)
def install(
    request: pytest.FixtureRequest, made: Path, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Install]:
    lowest, large = request.param == "lowest", tmp_path_factory.mktemp("environment")
    (wheel,) = made.glob("*.whl")
    install = Install(lowest, wheel, large / "venv", tmp_path_factory.mktemp(request.param))
    try:
        python = lowest_python() if lowest else newest_python(large / "python")
        subprocess.run([*UV, "venv", "--python", python, install.home], check=True)
        install.add()
        if lowest:
            install.assert_at_bounds(PROJECT["dependencies"])
        yield install
    finally:
        shutil.rmtree(large)  # gigabytes, which pytest would keep


@pytest.fixture(scope="module")
def prices(install: Install) -> pd.Series:
    """Write a table for each site, run the laboratory on them, and return north's labels."""
    rng = np.random.default_rng(0)
    tables = []
    for _ in SITES:
        area, kind = rng.uniform(30, 200, 200).round(1), rng.choice(["flat", "house"], 200)
        price = (2 * area + 80 * (kind == "house") + rng.normal(0, 5, 200)).round(1)
        area[::25] = np.nan
        tables.append(pd.DataFrame({"area": area, "kind": kind, "price": price}))
    tables[0].to_csv(install.folder / SITES[0], index=False)
    tables[1].to_parquet(install.folder / SITES[1], index=False)
    tables[2].to_excel(install.folder / SITES[2], index=False)
    options = f"--methods panm-loss --rounds {ROUNDS} --set network.quantisation=4"
    install.run(["simulate", "sites", *SITES, "--label", "price", *options.split(), "--out", "lab"])
    return tables[0]["price"]


@pytest.fixture(scope="module")
def predicted(install: Install, prices: pd.Series) -> list[float]:
    """Run the laboratory's plan live, with keys; return what north predicts for its rows."""
    install.run(["peer", "federation", "new", "federation.toml"])
    address, keys = f"127.0.0.1:{free_port()}", "--federation federation.toml"
    peers = [
        f"peer --bootstrap {address} {keys} --index {i} --state state-{i} --data {site} --quiet"
        for i, site in enumerate(SITES)
    ]
    node = f"bootstrap --plan lab/plan.toml --listen {address} {keys} --key bootstrap.pem"
    install.run(*map(str.split, [*peers, f"{node} --state node --exit-when-done"]))
    printed = install.run(["peer", "predict", "--state", "state-0", SITES[0], "--csv"])
    return [float(row["prediction"]) for row in csv.DictReader(printed.splitlines())]


def assert_round_trip(install: Install, file: str, runtime: str, predicted: list[float]) -> None:
    whole, few = json.loads(install.run(["python", "-c", ROUND_TRIP, file, runtime]))
    np.testing.assert_allclose(whole, predicted, rtol=1e-4)
    np.testing.assert_allclose(few, predicted[:7], rtol=1e-4)


def test_every_module_imports_or_lacks_only_an_extra(install: Install) -> None:
    lacking = set(install.run(["python", "-c", IMPORT_ALL]).split())
    of_windows = "ntsecuritycon"  # the first module of pywin32 that peer.system.windows imports
    assert lacking <= {"flwr", "nicegui", "opacus", "prometheus_client", "ray", of_windows}


def test_a_federation_with_keys_and_quantisation_learns_tables(
    install: Install, prices: pd.Series, predicted: list[float]
) -> None:
    plan = tomllib.loads((install.folder / "lab" / "plan.toml").read_text(encoding="utf-8"))
    assert plan["network"]["quantisation"] == 4
    for i in range(len(SITES)):
        rows = read_metrics(install.folder / f"state-{i}")
        assert [row.t for row in rows] == [*range(1, ROUNDS + 1)]
        assert any(row.neighbours for row in read_topology(install.folder / f"state-{i}"))
    assert np.std(prices - predicted) < 0.5 * np.std(prices)


def test_the_mlp_of_scikit_learn_takes_class_weights(install: Install) -> None:
    plan = 'n = 2\nrounds = 1\nmethod = "local"\nmodel = "sklearn-mlp"\n'
    plan += '[task]\nclass_weights = "balanced"\n'
    (install.folder / "weighted.toml").write_text(plan, encoding="utf-8")
    install.run(["simulate", "run", "weighted.toml", "--backend", "laboratory", "--out", "mlp"])
    assert json.loads((install.folder / "mlp" / "summary.json").read_text())["finished"] == 2


def test_the_laboratory_writes_its_reports(install: Install, prices: pd.Series) -> None:
    assert "north" in (install.folder / "lab" / "report.html").read_text(encoding="utf-8")
    plan = 'n = 4\nrounds = 3\nmethod = "kith"\n[matching]\nl = 3\nk = 1\n'
    (install.folder / "digits.toml").write_text(plan, encoding="utf-8")
    install.run(["simulate", "run", "digits.toml", "--backend", "laboratory", "--out", "digits"])
    install.run(["simulate", "report", "digits"])
    assert json.loads((install.folder / "digits" / "summary.json").read_text())["finished"] == 4
    page = (install.folder / "digits" / "report.html").read_text(encoding="utf-8")
    assert "data:image/png" in page


@needs_root
def test_eight_peers_on_one_machine_run_as_written(install: Install, tmp_path: Path) -> None:
    section = PEERS_PAGE.read_text(encoding="utf-8").partition("## Without tickets")[2]
    script = re.findall(r"```console\n(.*?)```", section, flags=re.DOTALL)[0].replace("$ ", "")
    variables = {key: value for key, value in os.environ.items() if not key.startswith("PYTHON")}
    variables["PATH"] = f"{install.home / 'bin'}{os.pathsep}{variables['PATH']}"
    with Namespaces(2) as made:
        command = made.command(None, ["bash", "-ec", f"{script}wait $!"])
        subprocess.run(command, cwd=tmp_path, env=variables, timeout=300, check=True)
    assert read_metrics(tmp_path / "eight" / "replica-7")[-1].accuracy > 0.85


@needs_root
def test_the_readme_s_device_commands_run_as_written(install: Install, tmp_path: Path) -> None:
    """The node and two devices behind routers, each in a namespace and a folder of its own."""
    readme = README.read_text(encoding="utf-8")
    module = re.findall(r"```python\n(.*?)```", readme, flags=re.DOTALL)[0]
    section = readme.partition("## On devices")[2].partition("## In")[0]
    *founding, north, east = re.findall(r"^\$ (.*)", section, flags=re.M)
    folders = {None: tmp_path, 0: tmp_path / "first", 1: tmp_path / "second"}
    variables = {key: value for key, value in os.environ.items() if not key.startswith("PYTHON")}
    variables["PATH"] = f"{install.home / 'bin'}{os.pathsep}{variables['PATH']}"
    with Namespaces(2, ["port-restricted", "symmetric"]) as made, ExitStack() as stack:
        running = {}

        def shell(line: str, i: int | None) -> str:
            command = made.command(i, ["bash", "-c", f"exec {line}"])
            how = {"cwd": folders[i], "env": variables, "text": True}
            if "# keeps running" not in line:
                ended = subprocess.run(
                    command, stdout=subprocess.PIPE, timeout=120, check=False, **how
                )
                assert ended.returncode == 0, f"{line}\n{ended.stdout}"
                return ended.stdout
            log = folders[i] / "running.log"
            stack.callback(lambda: print(log.read_text(encoding="utf-8")))  # shown on a failure
            stderr = stack.enter_context(log.open("w", encoding="utf-8"))
            running[i] = stack.enter_context(subprocess.Popen(command, stderr=stderr, **how))
            stack.callback(running[i].kill)
            return ""

        for line in founding:
            shell(line, None)
        # A peer waits for its node, but `peer doctor` reports at once that nobody listens.
        deadline = time.monotonic() + 120
        while "meets at" not in (tmp_path / "running.log").read_text(encoding="utf-8"):
            assert time.monotonic() < deadline
            assert running[None].poll() is None
            time.sleep(0.1)
        doctor = north.replace("peer", "peer doctor").partition("--name")[0]
        for i in (0, 1):
            folders[i].mkdir()
            shutil.copy(tmp_path / "fleet.ticket", folders[i])
            (folders[i] / "net.py").write_text(module, encoding="utf-8")
        assert "training and" in shell(doctor, 0)
        shell(north, 0)
        shell(east, 1)
        deadline = time.monotonic() + 300
        states = (folders[0] / "north", folders[1] / "east")
        while not all((state / "usable.safetensors").exists() for state in states):
            assert time.monotonic() < deadline
            assert [process.poll() for process in running.values()] == [None] * 3
            time.sleep(0.2)
        assert "relays carry its bytes" in shell(doctor, 0)
        assert float(shell(f"python -c {shlex.quote(ACCURACY_OF_NORTH)}", 0)) > 0.8
        shell("peer report --state north --out report.html", 0)
        assert "north" in (folders[0] / "report.html").read_text(encoding="utf-8")
        assert "east" in shell("peer audit --state north", 0)
        status = shell("bootstrap status", None)
        assert all(word in status for word in ("north", "east", "2 running", "alone"))
        shell("bootstrap revoke east", None)
        assert running[1].wait(30) == 2


def test_torch_gives_the_same_predictions(install: Install, predicted: list[float]) -> None:
    assert_round_trip(install, "model.pt2", "torch", predicted)


def test_onnx_gives_the_same_predictions(install: Install, predicted: list[float]) -> None:
    """Late, so that the others run without the extra's packages."""
    # onnxruntime's wheels follow a new Python by months: ONNX's own evaluator runs the file there.
    runtime = "onnxruntime" if install.lowest else "onnx"
    install.add("--extra", "onnx", *(["onnxruntime>=1.20"] if install.lowest else []))
    if install.lowest:
        install.assert_at_bounds(PROJECT["optional-dependencies"]["onnx"])
    assert_round_trip(install, "model.onnx", runtime, predicted)


def test_flower_apps_run_at_both_bounds(install: Install) -> None:
    """Last, because Flower replaces some of the other packages by the versions that it pins."""
    install.add("--extra", "flower")
    if install.lowest:
        install.assert_at_bounds(PROJECT["optional-dependencies"]["flower"])
    for api in APIS:
        app = write_app(install.folder / api, api)
        options = ["--flower", str(app), "--method", "fedavg", "--peers", "4"]
        install.run(["simulate", "run", *options, "--out", str(app / "run")])
        arrays = load_file(app / "run" / "models" / "peer-000.safetensors")
        np.testing.assert_allclose(max(arrays.values(), key=len), by_flower(app, 4)[0], atol=1e-6)
