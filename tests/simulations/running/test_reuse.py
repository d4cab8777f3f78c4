"""One rule says when a run is reused, for compare, sweep and topology."""

import importlib
import random
import shutil
import subprocess
import sys
from dataclasses import dataclass, replace
from pathlib import Path

import networkx as nx
import numpy as np
import pytest

from panmesh import TopologyResult, UserError, simulate_topology
from peer.base.sources import Sources
from peer.learning import from_samples
from peer.matching import registry
from peer.matching.common import BaseMatcher
from peer.plan import Plan
from peer.storage.run_directory import SUMMARY, read_json, write_json
from peer.storage.runs.rows import read_metrics
from peer.system.children import python_command
from simulations.engine import children
from simulations.experiments.sweep import make_cells, run_sweep
from simulations.running.maker import ComputeOptions
from simulations.running.reuse import INPUTS, StudyFolder, Wanted
from simulations.running.study import Study, StudySetting, Variant, run_studies
from simulations.scenarios.spec.scenario import Scenario

pytestmark = [pytest.mark.ci, pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning")]

CODE = """
# {comment}
from torch import nn

WIDTH = {width}

def activation():
    return nn.{activation}()

def make(shape, classes):
    return nn.Sequential(nn.Linear(shape[0], WIDTH), activation(), nn.Linear(WIDTH, classes))
"""
KEYS = {
    "n": 3,
    "rounds": 2,
    "data": "own",
    "model": "custom",
    "matching": {"l": 2, "k": 1},
    "partition": {"train_per_peer": 20, "test_per_peer": 10},
}
PLAN = Plan.model_validate(KEYS)
METHODS = ("local", "random", "panm-grad", "fedavg")
MODEL = "edited_net:make"
DATA = "rows.csv#label=y"
COMPUTE = ComputeOptions(sources=Sources(data=DATA, model=MODEL))


@dataclass(frozen=True)
class Project:
    """What a user's files hold, but for comments."""

    width: int = 3
    activation: str = "ReLU"
    data_seed: int = 0

    def write(self, comment=""):
        """Write the files, and forget module and data as a new command would."""
        Path("edited_net.py").write_text(CODE.format(comment=comment, **vars(self)))
        x = np.random.default_rng(self.data_seed).normal(size=(150, 2))
        Path("rows.csv").write_text("u,v,y\n" + "".join(f"{u},{v},{u > v}\n" for u, v in x))
        sys.modules.pop("edited_net", None)
        importlib.invalidate_caches()
        from_samples._shared.clear()


@pytest.fixture(autouse=True)
def in_project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)  # it misses an edit within a second
    monkeypatch.setattr(TopologyResult, "figures", {})
    Project().write()
    yield
    sys.modules.pop("edited_net", None)
    from_samples._shared.clear()


def scores_of(run):
    return [(row.t, row.index, row.accuracy, row.loss) for row in read_metrics(run)]


def compare(methods, out, **options):
    variants = [Variant(name, name) for name in methods]
    study = Study(PLAN, [StudySetting({})], variants, seeds=[0])
    lines = run_studies([(study, replace(COMPUTE, reference=True))], out, **options)
    return {
        line.variant: (line.figures | {"seconds": 0}, scores_of(line.runs[0])) for line in lines
    }


def sweep(methods, out, **options):
    grid = [("plan.method", methods)]
    cells = make_cells(Scenario(plan=PLAN), grid, out, compute=COMPUTE)
    results = run_sweep(cells, out, **options)
    return {
        cell.plan.method: (summary | {"wall_s": 0}, scores_of(cell.folder))
        for cell, summary in results
    }


def topology(methods, out, **options):
    code = {"data": "rows.csv", "label": "y", "model": importlib.import_module("edited_net").make}
    result = simulate_topology(nx.cycle_graph(3), KEYS, methods=methods, out=out, **code, **options)
    return {run.method: (run.line(), [*run.rows()]) for run in result.runs}


def edited(project, draws):
    edits = {"width": [3, 5], "activation": ["ReLU", "Tanh"], "data_seed": [0, 1]}
    name = draws.choice([*edits, None, None])
    if name is None:
        return project
    (other,) = set(edits[name]) - {getattr(project, name)}
    return replace(project, **{name: other})


@pytest.mark.parametrize("seed", [0, *(pytest.param(n, marks=pytest.mark.release) for n in (1, 2))])
@pytest.mark.parametrize("study", [compare, sweep, topology])
def test_each_figure_is_that_of_the_method_alone_in_a_fresh_folder(study, seed):
    """A call is refused only if the folder has runs of other code or data."""
    draws = random.Random(seed)
    project = Project()
    fresh = {}
    used = set()
    outcomes = []
    for step in range(8):
        project = edited(project, draws)
        project.write(comment=step)
        methods = draws.sample(METHODS, draws.randint(1, 3))
        try:
            figures = study(methods, Path("out"))
            outcomes.append("reused" if used else "begun")
        except UserError as error:
            refusal = error.message
            assert "holds a finished run, which differs in" in refusal
            assert used - {project}
            outcomes.append("refused")
            figures = study(methods, Path("out"), overwrite=True)
            if study is not topology:  # whose result has only the runs that are named
                used.clear()
        used.add(project)
        assert [*figures] == methods
        for method in methods:
            if (project, method) not in fresh:
                fresh[project, method] = study([method], Path(f"fresh-{len(fresh)}"))[method]
            assert figures[method] == fresh[project, method]
    assert {"reused", "refused"} <= set(outcomes)
    # Every edit changes the figures, or a stale run could not be told from a new one.
    assert len({repr(figures) for figures in fresh.values()}) == len(fresh)


@pytest.mark.parametrize("study", [compare, sweep, topology])
def test_a_moved_project_with_new_comments_is_reused(study, tmp_path, monkeypatch):
    study(["local"], Path("out"))
    moved = tmp_path / "moved"
    shutil.copytree("out", moved / "out")
    monkeypatch.chdir(moved)
    monkeypatch.syspath_prepend(moved)
    Project().write(comment="Two\n# lines.")
    (summary,) = Path("out").rglob(SUMMARY)
    written = summary.stat().st_mtime_ns
    study(["local"], Path("out"))
    assert summary.stat().st_mtime_ns == written


def pending_in(out, methods, *, overwrite=False):
    """Pretend to run the methods, and return those that were not reused."""
    wanted = {out / name: Wanted(Plan(n=2, method=name)) for name in methods}
    with StudyFolder(out, ComputeOptions(), overwrite=overwrite) as kept:
        pending = kept.pending(wanted, out.glob("*/"))
        for folder in pending:
            folder.mkdir(parents=True, exist_ok=True)
            (folder / "plan.toml").write_text(wanted[folder].plan.to_toml())
            write_json(folder / SUMMARY, {"method": folder.name})
            kept.record(folder)
    return [folder.name for folder in pending]


def test_an_edited_method_is_refused_and_spares_the_others(monkeypatch):
    out = Path("out")
    monkeypatch.setitem(registry._methods, "mine", type("Mine", (BaseMatcher,), {"gamma": 1}))
    assert pending_in(out, ["mine", "local"]) == ["mine", "local"]
    assert pending_in(out, ["mine", "local"]) == []
    monkeypatch.setitem(registry._methods, "mine", type("Mine", (BaseMatcher,), {"gamma": 2}))
    with pytest.raises(UserError, match="differs in the method mine"):
        pending_in(out, ["mine", "local"])
    assert pending_in(out, ["mine"], overwrite=True) == ["mine"]
    assert pending_in(out, ["mine", "local"]) == []


def test_a_run_that_was_never_recorded_is_made_again():
    folder = Path("out/local")
    with StudyFolder(Path("out"), ComputeOptions(), overwrite=False) as kept:
        kept.pending({folder: Wanted(PLAN)})
        folder.mkdir(parents=True)
        (folder / "plan.toml").write_text(PLAN.to_toml())
        write_json(folder / SUMMARY, {"method": "local"})
    assert pending_in(Path("out"), ["local"]) == ["local"]


def test_a_run_that_was_killed_before_its_record_is_made_again():
    assert pending_in(Path("out"), ["local", "random"]) == ["local", "random"]
    write_json(Path("out/local", SUMMARY), {"format": 4})
    Path("out/local", INPUTS).unlink()
    assert pending_in(Path("out"), ["local", "random"]) == ["local"]


def test_a_topology_study_with_a_record_of_no_format_is_only_replaced():
    topology(["local"], Path("out"))
    (file,) = Path("out").rglob(INPUTS)
    write_json(file, {name: own for name, own in read_json(file).items() if name != "format"})
    write_json(file.with_name(SUMMARY), read_json(file.with_name(SUMMARY)) | {"format": 3})
    with pytest.raises(UserError, match="gets no further runs"):
        topology(["local", "random"], Path("out"))
    assert [*Path("out").rglob(SUMMARY)] == [file.with_name(SUMMARY)]
    topology(["local"], Path("out"), overwrite=True)
    assert "format" in read_json(file)


@pytest.mark.parametrize("processes", ["1", pytest.param("2", marks=pytest.mark.release)])
def test_a_sweep_on_workers_has_the_rows_of_this_process(processes):
    """Each run has a process of its own, so the module notes as many as there are runs."""
    Path("s.toml").write_text(Scenario(plan=PLAN).to_toml())
    with Path("edited_net.py").open("a") as module:
        module.write("import os\nopen(f'{os.getpid()}.pid', 'w').close()\n")
    methods = ["random", "fedavg", "local"]
    words = f"sweep s.toml --grid plan.method={','.join(methods)} --data {DATA} --model {MODEL}"
    command = [*python_command("simulations"), *words.split(), "--processes", processes]
    subprocess.run([*command, "--out", "out"], env=children.environment(), check=True)
    assert len([*Path().glob("*.pid")]) >= 1 + len(methods)
    here = sweep(methods, Path("here"))
    written = {file: file.stat().st_mtime_ns for file in Path("out").glob(f"cells/*/{SUMMARY}")}
    assert sweep(methods, Path("out")) == here
    assert {file: file.stat().st_mtime_ns for file in written} == written != {}
