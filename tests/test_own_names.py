"""A user's peer.py, bootstrap.py or simulations.py in the working directory is left alone."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from peer.plan import Plan
from simulations.engine.children import environment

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


@pytest.mark.ci("processes")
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


@pytest.mark.ci
def test_workers_of_sites_import_the_users_module_and_no_script(folder: Path) -> None:
    program = (
        "import sys; sys.path.remove('')\n"
        "from simulations.experiments.sites import workers; workers.cores = lambda: 2\n"
        "sys.path.insert(0, ''); import mine\n"
        "with workers.Workers(['mine']) as pool:\n"
        "    print(len(dict(pool.run({'job': mine.data}))['job'][1]))"
    )
    assert run(folder, sys.executable, "-c", program) == "200\n"
