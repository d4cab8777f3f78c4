"""A study by `simulate_topology`: its backends, its seeds' graphs, its resuming and its workers."""

import subprocess
import sys
import threading
import warnings
from functools import partial

import networkx as nx
import numpy as np
import pandas as pd
import pytest
import torch
from torch.utils.data import DataLoader, TensorDataset

from panmesh import TopologyResult, UserError, simulate_topology
from peer.matching import registry
from peer.matching.common import BaseMatcher
from simulations.engine.children import environment
from simulations.experiments.topology import spreading
from simulations.running.fingerprints import fingerprint
from simulations.running.runner import run_jobs
from simulations.scenarios import scenario_task
from tests.support.warm.client import WARM_PROGRAM

pytestmark = [pytest.mark.ci, pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning")]
PLAN = {"rounds": 5, "method": "dpsgd", "partition": {"train_per_peer": 20, "test_per_peer": 20}}
RING = nx.cycle_graph("abcd")


@pytest.mark.parametrize(
    ("backend", "clock"),
    [("laboratory", None), pytest.param("processes", "real_s", marks=pytest.mark.release)],
)
def test_every_backend_gives_the_same_models_and_its_own_time(backend, clock, tmp_path):
    study = partial(simulate_topology, RING, PLAN, evaluate_every=2, keep_models=True)
    virtual, other = study(), study(backend=backend, out=tmp_path)
    for node, model in virtual.runs[0].models.items():
        for name, weights in model.items():
            np.testing.assert_allclose(other.runs[0].models[node][name], weights, atol=1e-6)
    for table in ("rows", "summary"):
        expected = pd.DataFrame(getattr(virtual, table)).drop(columns="virtual_s")
        found = pd.DataFrame(getattr(other, table)).drop(columns=[clock] if clock else [])
        if table == "rows" and clock:  # a real peer may end a round before others have fetched
            found["bytes_sent"] = expected["bytes_sent"]
        pd.testing.assert_frame_equal(found, expected, atol=1e-5)
    assert {row["round"] for row in other.rows if row["accuracy"] is not None} == {2, 4, 5}
    assert "virtual" not in str(other)
    assert ("real s" in str(other)) == bool(clock)
    labels = [axes.get_xlabel() for axes in other.figures["scores"].axes]
    assert labels == ["round", "real seconds"][: 1 + bool(clock)]


def test_models_are_kept_only_if_asked_for():
    [run] = simulate_topology(RING, PLAN | {"rounds": 1}).runs
    with pytest.raises(UserError, match="keep_models=True"):
        _ = run.models


def partners(result):
    return [(run.seed, run.mixing_matrix(1).nonzero()[1].tolist()) for run in result.runs]


def test_a_function_of_round_and_seed_is_drawn_for_each_seed():
    def regular(_t, seed):
        return nx.random_regular_graph(3, 8, seed=seed)

    plan = PLAN | {"rounds": 2}
    result = simulate_topology(regular, plan, seeds=[3, 4])
    fixed = [simulate_topology(regular(1, seed), plan | {"seed": seed}) for seed in (3, 4)]
    assert result.rows == fixed[0].rows + fixed[1].rows
    assert partners(result)[0][1] != partners(result)[1][1]
    gaps = [line["spectral_gap"] for line in result.summary]
    assert f" {np.mean(gaps):.3g} " in str(result)
    by_name = simulate_topology(lambda t, *, seed: regular(t, seed), plan | {"seed": 4})
    assert by_name.rows == fixed[1].rows


def test_a_second_parameter_with_a_default_is_no_seed():
    result = simulate_topology(lambda _, n=5: nx.cycle_graph(n), PLAN | {"rounds": 1}, seeds=[2])
    assert len(result.rows) == 5


def loaders(index, shift=0.0):
    x = torch.randn(24, 3, generator=torch.Generator().manual_seed(index)) + shift
    samples = TensorDataset(x, (x[:, 0] > 0).long())
    return DataLoader(samples, 8, shuffle=True), DataLoader(samples, 24)


class Net(torch.nn.Sequential):
    def __init__(self):
        super().__init__(torch.nn.Linear(3, 2))


def stepping(lr):
    def step(module, batches, _t):
        optimiser = torch.optim.SGD(module.parameters(), lr)
        for x, y in batches:
            optimiser.zero_grad()
            torch.nn.functional.cross_entropy(module(x), y).backward()
            optimiser.step()

    return step


def own_study(out=None, **changes):
    code = {"model": Net, "data": loaders, "train": stepping(0.1), "seeds": range(3)}
    arguments = {"graphs": RING, "plan": {"rounds": 2, "method": "dpsgd"}, **code, **changes}
    return simulate_topology(**arguments, out=out)


@pytest.fixture
def no_figures(monkeypatch):
    """Drawing takes longer than these studies."""
    monkeypatch.setattr(TopologyResult, "figures", {})


@pytest.fixture
def made(monkeypatch):
    """The seeds of the runs that this process makes. It is interrupted in that of `made.stop`."""

    class Made(list):
        stop = None

    seeds = Made()
    run_on = scenario_task.run_on

    def noting(backend, scenario, *arguments, progress, **options):
        def stopping(row):
            progress(row)
            if scenario.plan.seed == seeds.stop:
                seeds.stop = None
                raise KeyboardInterrupt

        seeds.append(scenario.plan.seed)
        return run_on(backend, scenario, *arguments, progress=stopping, **options)

    monkeypatch.setattr(scenario_task, "run_on", noting)
    return seeds


@pytest.mark.usefixtures("no_figures")
def test_a_stopped_study_resumes(tmp_path, made, capsys, caplog):
    made.stop = 1
    with pytest.raises(KeyboardInterrupt):
        own_study(tmp_path)
    resumed = own_study(tmp_path)
    assert made == [0, 1, 1, 2]
    assert "1 of 3 runs" in capsys.readouterr().err + caplog.text
    assert resumed.rows == own_study().rows


@pytest.mark.usefixtures("no_figures")
def test_a_stopped_overwriting_resumes_too(tmp_path, made):
    own_study(tmp_path)
    made.stop = 1
    with pytest.raises(KeyboardInterrupt):
        own_study(tmp_path, train=stepping(0.2), overwrite=True)
    own_study(tmp_path, train=stepping(0.2))
    assert made == [0, 1, 2, 0, 1, 1, 2]


@pytest.fixture(scope="module")
def finished(tmp_path_factory):
    out = tmp_path_factory.mktemp("study")
    own_study(out, seeds=[0])
    return out


@pytest.mark.parametrize(
    ("changes", "named"),
    [
        ({"train": stepping(0.2)}, "train"),
        ({"data": partial(loaders, shift=1e-3)}, "data"),
        ({"model": lambda: torch.nn.Linear(3, 2)}, "model"),
        ({"graphs": nx.path_graph("abcd")}, "the graph"),
        ({"plan": {"rounds": 3, "method": "dpsgd"}}, "the plan"),
        ({"plan": {"rounds": 2, "method": "dpsgd", "training.epochs": 2}}, "the plan"),
        ({"churn": 0.1}, "events, churn, links or peers"),
        ({"backend": "laboratory"}, "backend"),
        ({"evaluate_every": 2}, "evaluate_every"),
    ],
)
def test_a_finished_run_of_other_inputs_is_refused(finished, made, changes, named):
    with pytest.raises(UserError, match=f"which differs in {named}; .*overwrite=True"):
        own_study(finished, **changes)
    assert not made


@pytest.mark.usefixtures("no_figures")
def test_a_changed_file_and_a_run_without_a_record_are_refused(tmp_path):
    x = np.random.default_rng(0).normal(size=(200, 2))
    rows = pd.DataFrame({"u": x[:, 0], "v": x[:, 1], "y": x[:, 0] > 0})
    rows.to_csv(file := tmp_path / "rows.csv", index=False)
    study = partial(
        simulate_topology, RING, PLAN | {"rounds": 1}, data=file, label="y", out=tmp_path / "out"
    )
    assert study().rows == study().rows
    rows[::-1].to_csv(file, index=False)
    with pytest.raises(UserError, match="differs in data"):
        study()
    (tmp_path / "out/graph-dpsgd-seed0/inputs.json").unlink()
    with pytest.raises(UserError, match="whose inputs were not recorded"):
        study()


CODE = """
import functools, dataclasses, re, numpy as np, torch
RATE = 0.1
TABLE = np.arange(3)
@functools.cache
def helper(x):
    return [RATE * own for own in x if own in {"a", "b"}]
@dataclasses.dataclass
class Base:
    width: int = 4
    @property
    def wide(self):
        return TABLE + 1
class Mine(Base, torch.nn.Module):
    pattern = re.compile("a+")
    @torch.no_grad()
    def mix(self, depth=2):
        return super().wide, helper(self), Mine
unused = 1
"""


def fingerprint_of(code):
    variables = {"__name__": "__main__"}
    exec(code, variables)  # as a notebook runs a cell
    found = fingerprint(variables["Mine"])
    assert found is not None
    return found


@pytest.mark.parametrize(
    ("old", "new", "counts"),
    [
        ("RATE = 0.1", "# A comment.\n\nRATE = 0.1", False),
        ("unused = 1", "unused = 2", False),
        ("RATE = 0.1", "RATE = 0.2", True),
        ("arange(3)", "arange(4)", True),
        ("RATE * own", "RATE + own", True),
        ('"b"', '"c"', True),
        ("int = 4", "int = 5", True),
        ("TABLE + 1", "TABLE + 2", True),
        ("depth=2", "depth=3", True),
        ("a+", "a*", True),
    ],
)
def test_a_fingerprint_follows_all_that_code_names(old, new, counts):
    assert (fingerprint_of(CODE.replace(old, new)) != fingerprint_of(CODE)) == counts


def test_a_fingerprint_follows_the_users_modules(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "late_helper.py").write_text("RATE = 1\n")
    code = "def Mine():\n    import late_helper\n    return late_helper.RATE"
    before = fingerprint_of(code)
    (tmp_path / "late_helper.py").write_text("RATE = 2\n")
    assert fingerprint_of(code) != before
    settings = type(sys)("settings")
    monkeypatch.setitem(sys.modules, "settings", settings)
    code = "import settings\nsettings.RATE = {}\ndef Mine():\n    return settings.RATE"
    assert fingerprint_of(code.format(1)) != fingerprint_of(code.format(2))


def test_what_cannot_be_looked_into_has_no_fingerprint():
    assert fingerprint([(x for x in "ab")]) is None
    assert fingerprint([threading.Lock(), sys.stderr]) is not None


@pytest.fixture
def spread(monkeypatch):
    """Every study counts as long. The list has the seeds that would have gone to workers."""
    seeds = []

    def noting(tasks, show, finished, workers=1):
        if workers > 1:
            seeds.extend(task.plan.seed for task in tasks)
        run_jobs(tasks, show, finished)

    monkeypatch.setattr(spreading, "SECONDS_WITHOUT_WORKERS", 0)
    monkeypatch.setattr(spreading, "cores", lambda: 2)
    monkeypatch.setattr(spreading, "run_jobs", noting)
    return seeds


def frame(index):
    x = np.random.default_rng(index).normal(size=(60, 2))
    return pd.DataFrame({"u": x[:, 0], "kind": ["a", "b"] * 30, "y": x[:, 0] > 0})


@pytest.mark.parametrize(
    "changes",
    [
        {},
        {"model": Net(), "train": None},
        {"evaluate": lambda module, _: {"accuracy": module[0].bias[0].sigmoid().item()}},
        {"data": frame, "label": "y", "model": None, "train": None},
    ],
)
def test_a_long_study_moves_to_workers_after_its_first_run(spread, changes):
    own_study(**changes)
    assert spread == [1, 2]


def test_a_short_study_stays_in_this_process(spread, monkeypatch):
    monkeypatch.setattr(spreading, "SECONDS_WITHOUT_WORKERS", float("inf"))
    own_study()
    assert not spread


def test_a_step_that_records_in_the_callers_variables_stays_in_this_process(spread):
    seen = []
    own_study(train=lambda _module, _batches, t: seen.append(t))
    assert not spread
    assert len(seen) == 3 * 4 * 2


def test_an_own_method_is_tried_here_before_the_study_moves(spread, monkeypatch):
    seen = []

    class Recording(BaseMatcher):
        def choose(self, now):
            seen.append(now.t)
            return [*now.known]

    monkeypatch.setitem(registry._methods, "recording", Recording)
    own_study(methods=["dpsgd", "recording"])
    assert not spread
    assert len(seen) == 3 * 4 * 2


PROGRAM = """
import os, sys, warnings
import networkx as nx, numpy as np, torch
import panmesh
from peer.metrics import metric
from torch.utils.data import DataLoader, TensorDataset

RATE = float(sys.argv[1])
calls = []

@panmesh.method("lazy")
class Lazy(panmesh.Algorithm):
    def send(self, now):
        return {j: {"x": now.model + now.update} for j in now.receivers}
    def mix(self, now, received):
        weights = dict.fromkeys(received, RATE) | {now.index: 1.0}
        models = {j: message["x"] for j, message in received.items()}
        return now.average(now.model + now.update, models, weights)

@metric("ones")
def ones(labels, predicted):
    return float(np.mean(predicted == 1))

class Net(torch.nn.Sequential):
    def __init__(self):
        super().__init__(torch.nn.Linear(3, 16), torch.nn.Dropout(0.2), torch.nn.Linear(16, 2))

def loaders(index):
    x = torch.randn(24, 3, generator=torch.Generator().manual_seed(index))
    samples = TensorDataset(x, (x[:, 0] > 0).long())
    return DataLoader(samples, 8, shuffle=True), DataLoader(samples, 24)

def step(module, batches, t):
    calls.append(t)
    if t == 3:  # not in the trial that the program's own process makes of the step
        warnings.warn("from the step")
    optimiser = torch.optim.SGD(module.parameters(), 0.1)
    for x, y in batches:
        optimiser.zero_grad()
        (torch.rand(()) * torch.nn.functional.cross_entropy(module(x), y)).backward()
        optimiser.step()

def study(**more):
    plan = {"rounds": 3, "method": "lazy"}
    code = {"model": Net, "data": loaders, "train": step}
    return panmesh.simulate_topology(nx.cycle_graph(4), plan, seeds=range(3), **code, **more)

with warnings.catch_warnings(record=True) as caught:
    spread = study(workers=2, out="out")
print("calls here:", len(calls), *(own.message for own in caught), sep="\\n")
assert spread.rows == study(workers=1).rows
assert all(0 <= row["ones"] <= 1 for row in spread.rows)
"""


def run_program(folder, rate, **more_variables):
    (folder / WARM_PROGRAM).write_text(PROGRAM)
    command = [sys.executable, WARM_PROGRAM, str(rate)]
    variables = environment() | more_variables
    return subprocess.run(
        command, cwd=folder, env=variables, capture_output=True, text=True, check=False
    )


@pytest.mark.release
def test_workers_compute_what_one_core_does_for_a_script_without_a_guard(tmp_path):
    done = run_program(tmp_path, 0.5)
    assert done.returncode == 0, done.stderr
    assert done.stdout.startswith("calls here:\n0\n")
    assert done.stdout.count("from the step") == 1
    assert "train has changed its variables in a worker" in done.stdout


@pytest.mark.release
def test_another_process_resumes_unless_the_algorithm_has_changed(tmp_path):
    assert run_program(tmp_path, 0.5, PYTHONHASHSEED="1").returncode == 0
    again = run_program(tmp_path, 0.5, PYTHONHASHSEED="2")
    assert again.returncode == 0, again.stderr
    assert "3 of 3 runs" in again.stderr
    assert "differs in the method lazy" in run_program(tmp_path, 0.25).stderr


@pytest.mark.release
def test_what_cannot_be_sent_to_workers_runs_here():
    lock = threading.Lock()

    def step(module, batches, t):
        with lock:
            stepping(0.1)(module, batches, t)

    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        result = own_study(train=step, workers=2)
    assert any("one core does the work" in str(own.message) for own in caught)
    assert result.rows == own_study().rows
