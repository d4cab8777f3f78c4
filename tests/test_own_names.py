"""A user's own peer, bootstrap or simulations is left alone, and is named if panmesh hides it."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from peer.base.user_code import import_callable
from peer.errors import UserError
from peer.plan import Plan
from simulations.engine.children import environment
from tests.flower.apps import write_app

pytestmark = pytest.mark.cold("Python's own search path is what is tested")

SIMULATE = str(Path(sys.executable).with_name("simulate"))
PLAN = Plan(n=2, rounds=1, method="random", model="custom", partition={"train_per_peer": 20})
MINE = """
import numpy as np

def data():
    x = np.random.default_rng(0).normal(size=(200, 3)).astype("float32")
    return x, (x[:, 0] > 0).astype("int64")

def model(shape, classes):
    from torch import nn
    return nn.Linear(shape[0], classes)
"""
OWN = "--data mine:data --model mine:model --import mine"


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    for name in ("peer", "bootstrap", "simulations"):
        (tmp_path / f"{name}.py").write_text("open('ran', 'a').write(__file__)\n")
    (tmp_path / "mine.py").write_text(MINE)
    (tmp_path / "plan.toml").write_text(PLAN.to_toml())
    return tmp_path


def run(folder: Path, *command: str) -> str:
    """Run a command that must succeed without running a user's script; return its output."""
    done = subprocess.run(
        command, cwd=folder, env=environment(), capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    assert not (folder / "ran").exists(), (folder / "ran").read_text()
    return done.stdout


def test_a_program_imports_panmesh(folder: Path) -> None:
    program = "from panmesh import Plan; print(Plan(n=4).n)"
    assert run(folder, sys.executable, "-c", program) == "4\n"
    (folder / "peer.py").write_text(program)
    assert run(folder, sys.executable, "peer.py") == "4\n"


def test_a_program_keeps_its_own_bootstrap(folder: Path) -> None:
    (folder / "bootstrap.py").write_text("SAMPLES = 7")
    program = "from panmesh import Plan; import bootstrap; print(bootstrap.SAMPLES)"
    assert run(folder, sys.executable, "-c", program) == "7\n"


def test_a_program_that_has_imported_its_own_peer_is_told(folder: Path) -> None:
    with pytest.raises(AssertionError, match=r"ImportError: panmesh needs the name peer.*rename"):
        run(folder, sys.executable, "-c", "import peer, panmesh")


@pytest.mark.parametrize("package", ["bootstrap", "simulations"])
def test_a_package_runs_beside_the_other_names(folder: Path, package: str) -> None:
    (folder / f"{package}.py").unlink()  # Python itself would take it
    assert run(folder, sys.executable, "-m", package, "--version").startswith("panmesh ")


@pytest.mark.release
@pytest.mark.parametrize("backend", ["laboratory", "processes"])
def test_processes_of_a_run_import_the_users_module_and_no_script(
    folder: Path, backend: str
) -> None:
    run(folder, SIMULATE, *f"run plan.toml --backend {backend} --out r {OWN}".split())
    assert (folder / "r" / "summary.json").exists()


@pytest.mark.release
def test_a_sweep_runs_no_script(folder: Path) -> None:
    (folder / "one.toml").write_text("[plan]\nn = 4\nrounds = 1\n")
    run(folder, SIMULATE, "sweep", "one.toml", "--grid=plan.seed=0", "--out=out")
    assert any((folder / "out").rglob("summary.json"))


@pytest.mark.release
def test_workers_of_sites_import_the_users_module_and_no_script(folder: Path) -> None:
    program = (
        "import sys; sys.path.remove('')\n"
        "from simulations.running import workers; workers.cores = lambda: 2\n"
        "sys.path.insert(0, ''); import mine\n"
        "with workers.Workers(['mine']) as pool:\n"
        "    print(len(dict(pool.run({'job': mine.data}))['job'][1]))"
    )
    assert run(folder, sys.executable, "-c", program) == "200\n"


def write(folder: Path, *files: str) -> None:
    for file in files:
        (folder / file).parent.mkdir(parents=True, exist_ok=True)
        (folder / file).write_text("def f(): ...")


def clash(package: str, hidden: Path) -> str:
    remedy = f"give your {package} another name"
    return f"{package} is a package of panmesh, and hides your {hidden}; {remedy}"


def failure(folder: Path, *command: str) -> str:
    """Run a command that must fail; return its errors, with single spaces."""
    done = subprocess.run(
        command, cwd=folder, env=environment(), capture_output=True, text=True, check=False
    )
    assert done.returncode != 0
    return " ".join(done.stderr.split())


@pytest.fixture
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A working directory that is searched last, as it is by a command."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path, str(tmp_path)])
    return tmp_path


@pytest.mark.ci
@pytest.mark.parametrize("package", ["peer", "bootstrap", "simulations"])
def test_a_script_without_panmesh_is_told_of_the_clash(tmp_path: Path, package: str) -> None:
    write(tmp_path, f"{package}/mine.py")
    for program in (f"import {package}.mine", f"from {package} import mine"):
        said = failure(tmp_path, sys.executable, "-c", program)
        assert said.endswith(clash(package, tmp_path / package / "mine.py"))


@pytest.mark.parametrize(
    ("statement", "file", "hidden"),
    [
        ("from simulations import f", "simulations.py", "simulations.py"),
        ("from simulations import f", "simulations/__init__.py", "simulations/__init__.py"),
        ("import simulations.deep.mine", "simulations/deep/mine.py", "simulations/deep"),
        ("from peer.data import f", "peer/data.py", "peer/data.py"),
    ],
)
def test_any_import_of_hidden_code_names_the_clash(
    here: Path, statement: str, file: str, hidden: str
) -> None:
    write(here, file)
    with pytest.raises(ModuleNotFoundError) as caught:
        exec(statement)
    assert str(caught.value) == clash(Path(file).parts[0].removesuffix(".py"), here / hidden)


@pytest.mark.parametrize("has_init", [False, True])
@pytest.mark.parametrize("module", ["simulations.data", "peer.data"])  # panmesh has the second
def test_an_import_path_of_hidden_code_names_the_clash(
    here: Path, module: str, has_init: bool
) -> None:
    package = module.partition(".")[0]
    write(here, f"{package}/data.py")
    if has_init:
        write(here, f"{package}/__init__.py")
    with pytest.raises(UserError) as caught:
        import_callable(f"{module}:f", "data")
    assert caught.value.message == clash(package, here / package / "data.py")


def test_no_clash_is_named_where_no_code_is_hidden(here: Path) -> None:
    write(here, "simulations/other.py", "peer/plan/notes.txt", "bootstrap.py")
    with pytest.raises(ModuleNotFoundError, match=r"No module named 'simulations\.data'"):
        exec("import simulations.data")
    assert import_callable("peer.plan:Plan", "data") is Plan
    assert import_callable("bootstrap.in_process:coordinating", "data")

    write(here, "panmesh.py", "peer/plan/__init__.py")  # another checkout of panmesh
    assert import_callable("peer.plan:Plan", "data") is Plan


def test_a_package_that_the_program_has_imported_is_not_hidden(tmp_path: Path) -> None:
    write(tmp_path, "simulations/__init__.py")
    said = failure(tmp_path, sys.executable, "-c", "import panmesh, simulations.data")
    assert said.endswith("No module named 'simulations.data'")


@pytest.mark.ci
def test_a_command_names_the_clash(tmp_path: Path) -> None:
    write(tmp_path, "simulations/data.py")
    said = failure(tmp_path, SIMULATE, "sites", "simulations.data:f", "--out", "out")
    # A slow machine shows its progress first.
    said = re.sub(r"^(reading the data, and trying the model: [\d:]+ so far )+", "", said)
    assert said == "error: " + clash("simulations", tmp_path / "simulations/data.py")


@pytest.mark.release
def test_a_flower_app_is_told_of_the_clash(tmp_path: Path) -> None:
    app = write_app(tmp_path)
    write(app, "simulations/__init__.py", "simulations/data.py")
    code = app / "small/app.py"
    code.write_text(code.read_text() + "\nfrom simulations import data\n")
    said = failure(tmp_path, SIMULATE, "run", "--flower", str(app), "--method", "fedavg")
    assert said.endswith("error: " + clash("simulations", app / "simulations/data.py"))
