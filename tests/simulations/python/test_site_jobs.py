"""How `simulate_sites` shares the work of a user's network, and where it trains."""

import subprocess
import sys
from collections import Counter
from functools import partial, partialmethod

import networkx as nx
import numpy as np
import pandas as pd
import pytest
from typer.testing import CliRunner

from panmesh import load_model, run, simulate_sites, simulate_topology
from peer.cli.main import app
from peer.learning.ending.model_alone import ModelAlone
from peer.learning.training.torch_learner import TorchLearner
from peer.storage.runs.rows import read_metrics
from simulations.engine.children import environment
from simulations.experiments.sites import jobs
from simulations.experiments.sites.python import running
from tests.simulations.python.samples import Net, sites
from tests.simulations.python.test_sources import PLAN, Smoothed, X, two_sites

pytestmark = pytest.mark.filterwarnings("ignore::peer.errors.PanmeshWarning")


@pytest.mark.ci("auto-keys0", "auto-keys1", "cfl-keys2", "fedavg-keys5")
@pytest.mark.parametrize(
    ("method", "keys"),
    [
        ("auto", {}),
        ("auto", {"training.prior": False}),
        ("cfl", {"training.prior": False, "training.lr": 0.01}),
        ("auto", {"training.prior": False, "training.fine_tune": 1}),
        ("panm-grad", {"matching.ema": 0.5}),
        ("fedavg", {"training.personal": ["head"]}),
    ],
)
def test_splitting_and_sharing_change_no_result(method, keys, tmp_path, monkeypatch):
    def found(out):
        result = simulate_sites(
            two_sites(), model=Net, methods=method, rounds=3, plan=keys, out=out
        )
        rows = read_metrics(next(out.glob("*/local-*")))
        return result.scores, result.verdicts, [row.model_dump(exclude={"time"}) for row in rows]

    split = found(tmp_path / "split")
    monkeypatch.setattr(jobs.Trial, "has_costly_networks", False)
    assert found(tmp_path / "whole") == split


def test_all_lines_share_one_model_alone(monkeypatch):
    rounds = Counter()
    fit = TorchLearner.fit

    def counted(self, model, t):
        rounds[t] += 1
        return fit(self, model, t)

    monkeypatch.setattr(TorchLearner, "fit", counted)
    # With a prior or a rate of its own, a model alone is another network than that of `local`.
    monkeypatch.setattr(
        ModelAlone, "_at_best_rate", partialmethod(ModelAlone._first_rounds, rate=1)
    )
    plan = {"training.prior": False}
    simulate_sites(sites(), model=Net, methods="auto,cfl,fedavg", rounds=3, plan=plan)
    lines = ["auto", "cfl", "fedavg", "blended-fedavg", "best-alone"]
    assert rounds[3] == len(lines) * len(sites())


@pytest.mark.parametrize(("seconds", "expected"), [(1e-6, False), (1e6, True)])
def test_only_long_work_goes_to_workers(seconds, expected, monkeypatch):
    asked = []

    def workers(modules, *, in_process, fits_tables):
        assert not fits_tables
        asked.append(in_process)
        return jobs.Workers(modules, in_process=True)

    monkeypatch.setattr(running, "Workers", workers)
    monkeypatch.setattr(running, "METRICS", {})
    monkeypatch.setattr(running, "_SECONDS_WITHOUT_WORKERS", seconds)
    simulate_sites(two_sites(), model=Net, methods="fedavg", rounds=1)
    assert asked == [expected]


def test_a_custom_task_has_a_baseline_and_verdicts():
    result = simulate_sites(two_sites(), model=Net, task=Smoothed, methods="auto", rounds=2)
    loss = pd.DataFrame(result.scores).set_index(["method", "site"]).loss
    assert (loss["best-alone"].to_numpy() <= 1.0001 * loss["local"].to_numpy()).all()
    for site in "01":
        assert result.verdicts[site]["alone"] == pytest.approx(loss["best-alone", site], rel=1e-3)
        assert result.verdicts[site]["federated"] == pytest.approx(loss["auto", site], rel=1e-3)
    assert "Verdict of the federation" in repr(result)


class OnGpu(Net):
    def forward(self, x):
        return super().forward(x.to("cuda"))


@pytest.mark.usefixtures("gpu")
def test_every_call_and_command_takes_a_device(tmp_path):
    given = {"data": two_sites(), "model": OnGpu, "device": "cuda"}
    simulated = simulate_sites(**given, methods="auto", rounds=1)
    assert len(simulated.models[0].predict(X)) == len(X)
    on_graph = partial(simulate_topology, nx.path_graph(2), PLAN)
    assert on_graph(**given).rows
    assert on_graph(**given | {"model": lambda: Net().to("cuda")}).rows
    result = run(PLAN, **given)[0]
    expected = load_model(result.state, device="cuda").predict(X)
    assert np.array_equal(result.predict(X), expected)
    np.savez(tmp_path / "x.npz", x=X)
    for line in (f"predict {tmp_path}/x.npz", f"export --out {tmp_path}/model.safetensors"):
        done = CliRunner().invoke(app, f"{line} --state {result.state} --device cuda".split())
        assert done.exit_code == 0, done.output


SCRIPT = """
import os, threading, warnings
import panmesh
from simulations.running import workers
from simulations.experiments.sites.python import running
from tests.simulations.python.samples import Net, sites
from tests.simulations.python.test_sources import Smoothed, step

PROGRAM = os.getpid()

class Mine(Net):
    def forward(self, x):
        from peer.base.logs import warn_once

        if os.getpid() != PROGRAM:
            warn_once("in a worker")
        return super().forward(x)

def found(seconds, **given):
    running._SECONDS_WITHOUT_WORKERS = seconds
    with warnings.catch_warnings(record=True) as notes:
        warnings.simplefilter("always")
        result = panmesh.simulate_sites(sites(), model=Mine, methods="auto", rounds=2, **given)
    print(sum(str(note.message) == "in a worker" for note in notes), end=" ")
    return result.scores, result.verdicts

workers.cores = lambda: 2
own = {"task": Smoothed(0.2), "train": lambda *arguments: step(*arguments)}
print(found(1e6) == found(0))
print(found(1e6, **own) == found(0, **own))
Mine.lock = threading.Lock()
print(found(1e6) == found(0))
"""


@pytest.mark.release
@pytest.mark.cold("multiprocessing's own start of a script is what is tested")
def test_a_programs_own_code_gives_the_same_scores_and_its_notes_in_workers(tmp_path):
    command = [sys.executable, "-c", SCRIPT]  # like a notebook, it has no file and no main guard
    done = subprocess.run(
        command, cwd=tmp_path, env=environment(), capture_output=True, text=True, check=False
    )
    assert done.stdout == "0 1 True\n0 1 True\n0 0 True\n", done.stderr


@pytest.mark.quick
def test_a_trial_and_its_workers_start_without_the_libraries_of_tables():
    code = (
        "import sys, simulations.experiments.sites.python.running;"
        "print({'sklearn', 'pandas', 'scipy.stats', 'matplotlib'} & set(sys.modules))"
    )
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "set()\n"
