"""No line of `simulate_sites` depends on the others, nor on what its folder held before."""

import json
import random
import warnings
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

from bootstrap.tickets.first_plan import Wishes, plan_text
from panmesh import Plan, run, simulate_sites
from peer.errors import PanmeshWarning, UserError
from peer.learning.blend.alone.own_models import OwnModels
from simulations.reports.collection import read_collection
from simulations.running import run_tasks
from simulations.running.run import changed
from tests.simulations.python.samples import houses
from tests.support.softmax_learner import Softmax

pytestmark = [pytest.mark.ci, pytest.mark.filterwarnings("ignore::peer.errors.PanmeshWarning")]

METHODS = ["auto", "panm-grad", "panm-loss", "cfl", "ifca", "fedavg"]
ENDED = ["panm-grad", "panm-loss", "cfl", "ifca"]
WIDTH = 3


def network():
    layers = nn.Conv1d(1, WIDTH, 2), nn.BatchNorm1d(WIDTH), nn.ReLU()
    return nn.Sequential(*layers, nn.Flatten(), nn.Linear(3 * WIDTH, 2))


def step(module, batches, t):
    optimiser = torch.optim.SGD(module.parameters(), 0.1)
    for x, y in batches:
        optimiser.zero_grad()
        nn.functional.cross_entropy(module(x), y).backward()
        optimiser.step()


def hits(module, batches):
    return torch.cat([module(x).argmax(1) == y for x, y in batches]).float()


def site(index, *, parts=2, light=1.0):
    """Return loaders of uneven classes, whose inputs have a scale of the site's own."""
    draws = torch.Generator().manual_seed(index)
    loaders = []
    for _ in range(parts):
        x = torch.randn(32, 1, 4, generator=draws)
        y = (x.sum(dim=(1, 2)) > 1.5 * (index - 1)).long()
        samples = TensorDataset(light * (1 + index) * x + 3 * index, y)
        loaders.append(DataLoader(samples, 16, shuffle=True, generator=draws))
    return tuple(loaders)


def arguments(code):
    if code == "table":
        return {"data": houses(rows=90), "label": "garden", "site": "city"}
    parts = 3 if code in ("evaluate", "both") else 2
    given = {"data": {name: site(at, parts=parts) for at, name in enumerate("abc")}}
    if code == "vectors":  # whose blends have trees, too
        arrays = {name: train.dataset.tensors for name, (train, _) in given["data"].items()}
        data = {name: (x.flatten(1), y) for name, (x, y) in arrays.items()}
        return {"data": data, "model": lambda: nn.Linear(4, 2)}
    if code in ("step", "both"):
        given["train"] = step
    if code in ("evaluate", "both"):
        given |= {"evaluate": hits, "metric": "accuracy"}
    return given | {"model": network}


def compare(methods, out, code="module", plan=None, **given):
    """Return the scores and the verdicts of each line."""
    plan = {"training.steps": 2} | (plan or {}) if code in ("module", "table") else plan
    given = arguments(code) | given
    result = simulate_sites(**given, methods=methods, rounds=3, plan=plan, out=out)
    verdicts = json.loads((out / "verdicts.json").read_text())["methods"]
    lines = {}
    for row in result.scores:
        lines.setdefault(row["method"], [verdicts.get(row["method"])]).append(row)
    return lines


@cache
def of_all_methods(code):
    with TemporaryDirectory() as out:
        return compare(METHODS, Path(out), code)


@pytest.mark.ci("0-module", "1-module", "0-both", "1-both", "0-table", "1-table")
@pytest.mark.usefixtures("small_forests")
@pytest.mark.parametrize("code", ["module", "vectors", "step", "evaluate", "both", "table"])
@pytest.mark.parametrize("seed", range(2))
def test_no_score_or_verdict_depends_on_the_other_methods_or_their_order(code, seed, tmp_path):
    draw = random.Random(f"{code} {seed}")
    methods = draw.sample(METHODS, seed + 1)
    lines = compare(methods, tmp_path, code)
    assert lines.keys() >= {*methods, "local", "best-alone"}
    assert lines == {name: of_all_methods(code)[name] for name in lines}


@pytest.mark.release
@pytest.mark.parametrize("code", ["module", "both"])
def test_the_further_line_is_what_the_key_of_the_blend_gives(code, tmp_path):
    def scores(lines, name):
        return [row["accuracy"] for row in lines[name][1:]]

    usual = of_all_methods(code)
    assert usual.keys() == {*METHODS, "blended-fedavg", "local", "best-alone"}
    bare = compare([*ENDED, "fedavg"], tmp_path / "bare", code, {"final.blend": False})
    assert bare.keys() == {*ENDED, "fedavg", "local", "best-alone"}
    assert scores(bare, "fedavg") == scores(usual, "fedavg")
    blended = compare(["fedavg"], tmp_path / "blended", code, {"final.blend": True})
    assert scores(blended, "fedavg") == scores(usual, "blended-fedavg")


@pytest.mark.release
def test_the_ending_saves_a_method_from_the_statistics_of_other_sites():
    sites = {name: site(at) for at, name in enumerate("abc")}
    result = simulate_sites(sites, model=network, methods=["cfl", "fedavg"], rounds=4)
    bare = simulate_sites(
        sites, model=network, methods="cfl", rounds=4, plan={"final.blend": False}
    )
    mean = {"bare-cfl": sum(row["accuracy"] for row in bare.scores if row["method"] == "cfl") / 3}
    for name in ("cfl", "fedavg", "blended-fedavg", "best-alone"):
        mean[name] = sum(row["accuracy"] for row in result.scores if row["method"] == name) / 3
    assert min(mean["cfl"], mean["blended-fedavg"]) > mean["best-alone"] - 0.03
    assert max(mean["bare-cfl"], mean["fedavg"]) < mean["best-alone"] - 0.1
    assert [*result.models_by_method] == ["cfl", "fedavg", "blended-fedavg", "local"]
    states = [model.network().state_dict() for model in result.models_by_method["fedavg"].values()]
    assert all(torch.equal(state["4.weight"], states[0]["4.weight"]) for state in states)


@pytest.mark.release
def test_all_runs_train_alike_and_as_a_new_fleet_does(tmp_path):
    simulate_sites(**arguments("module"), methods=METHODS, rounds=1, out=tmp_path)
    runs = [Plan.load(file) for file in tmp_path.glob("cells/*/plan.toml")]
    assert len(runs) == len(METHODS) + 2
    groups = read_collection(tmp_path).groups
    assert {group.name for group in groups} == of_all_methods("module").keys() - {"best-alone"}
    assert not any(group.labels for group in groups)
    fleets = [Plan.from_toml(plan_text(Wishes("a", model="custom", method=m))) for m in METHODS]
    (training,) = {plan.training for plan in runs}
    chosen = {"training.optimiser": training.optimiser, "training.lr": training.lr}
    assert {changed(plan, chosen).training for plan in fleets} == {training}
    assert {plan.matching.weighting for plan in runs + fleets} == {"samples"}
    assert [plan.method for plan in fleets if plan.blends and plan.prior] == ["auto", *ENDED]


def test_a_table_and_a_custom_task_keep_the_bare_methods():
    assert not any(name.startswith("blended") for name in of_all_methods("table"))
    for wishes in ({}, {"model": "custom", "task": "tasks:Mine"}):
        assert not Plan.from_toml(plan_text(Wishes("a", method="cfl", **wishes))).blends


@pytest.mark.parametrize("method", ["panm-grad", "cfl"])
def test_a_learner_of_ones_own_still_runs_a_new_fleets_plan(method, tmp_path):
    text = plan_text(Wishes("a", model="custom", method=method, rounds=2))
    plan = changed(Plan.from_toml(text), {"n": 3, "matching.k": 1})
    results = run(plan, state=tmp_path, make_learner=Softmax)
    assert [peer.rounds for peer in results] == [2, 2, 2]


def test_the_table_has_the_mean_over_all_test_rows_of_unequal_sites():
    sites = {name: site(at) for at, name in enumerate("abc")}
    small = TensorDataset(*sites["a"][1].dataset[:8])
    sites["a"] = sites["a"][0], DataLoader(small)
    result = simulate_sites(sites, model=network, methods="fedavg", rounds=1)
    rows = [row for row in result.scores if row["method"] == "fedavg"]
    right = sum(row["accuracy"] * row["test"] for row in rows)
    (line,) = (line for line in repr(result).splitlines() if line.startswith("fedavg  "))
    assert line.split()[2] == f"{100 * right / 72:.1f}" != line.split()[1]


def test_a_rate_beside_an_own_step_is_named_but_not_the_usual_one():
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        simulate_sites(**arguments("step"), methods="fedavg", rounds=1)
    assert not any("no effect" in str(warning.message) for warning in caught)
    with pytest.warns(PanmeshWarning, match="training.lr has no effect beside training code"):
        simulate_sites(**arguments("step"), methods="fedavg", rounds=1, plan={"training.lr": 0.5})


@pytest.mark.release
@pytest.mark.usefixtures("small_forests")
def test_on_vectors_a_line_shows_its_method_and_no_models_from_sums():
    given = arguments("vectors") | {"rounds": 2}
    result = simulate_sites(**given, methods=["cfl", "auto"])
    assert result.plan.blends and not result.plan.has_sums
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        simulate_sites(**given, methods="auto", plan={"final.sums": False})
        simulate_sites(**given, methods="auto", plan={"final.groups": False})
    assert not any("no effect" in str(warning.message) for warning in caught)


def test_the_remedy_of_a_blend_works_with_privacy():
    plan = {"privacy.noise": 3.0, "final.blend": True}
    result = simulate_sites(**arguments("vectors"), methods="cfl", rounds=1, plan=plan)
    assert result.plan.blends and not result.plan.final.sums


@pytest.mark.usefixtures("small_forests")
def test_a_gain_over_a_weak_model_alone_is_doubted(monkeypatch):
    """The module knows the task and learns nothing, and a site's own trees have few samples."""
    draws = torch.Generator().manual_seed(0)
    knowing = nn.Linear(20, 2)
    knowing.weight.data = 5 * torch.randn(2, 20, generator=draws)
    inputs = {name: torch.randn(230, 20, generator=draws) for name in "abcd"}
    labels = {name: knowing(x).argmax(1) for name, x in inputs.items()}
    sites = {n: (x[:30], labels[n][:30], x[30:], labels[n][30:]) for n, x in inputs.items()}
    plan = {"training.lr": 1e-9, "final.blend": False}
    result = simulate_sites(sites, model=knowing, methods="cfl", rounds=1, plan=plan)
    assert result.verdict["outcome"] != "gain"
    assert {verdict["alone_model"] for verdict in result.verdicts.values()} == {"initial"}
    monkeypatch.setattr(OwnModels, "better_plain_one", lambda *_: None)
    result = simulate_sites(sites, model=knowing, methods="cfl", rounds=1, plan=plan)
    assert "But cfl does not beat local" in repr(result)


@pytest.fixture
def made(monkeypatch):
    """The names of the run directories that are made."""
    names = []
    run_population = run_tasks.run_population

    def noting(plan, folder, **options):
        names.append(folder.name.rpartition("-")[0])
        return run_population(plan, folder, **options)

    monkeypatch.setattr(run_tasks, "run_population", noting)
    return names


@pytest.mark.parametrize("code", ["module", "both"])
def test_a_finished_experiment_makes_only_the_runs_of_further_methods(code, made, tmp_path):
    expected = of_all_methods(code)
    compare(["fedavg"], tmp_path, code)
    made.clear()
    lines = compare(["cfl", "fedavg"], tmp_path, code)
    assert made == ["cfl"]
    assert lines == {name: expected[name] for name in lines}
    assert len([*tmp_path.glob("models/fedavg/*")]) == 3


@pytest.mark.ci("data")
@pytest.mark.parametrize("edit", ["model", "data", "settings", "methods"])
def test_other_inputs_are_refused_and_nothing_is_lost(edit, tmp_path, monkeypatch):
    out = tmp_path / "out"
    compare(["auto"], out)
    before = {file: file.read_bytes() for file in out.rglob("*") if file.is_file()}
    given = {"methods": ["fedavg"] if edit == "methods" else ["auto", "fedavg"]}
    if edit == "model":
        monkeypatch.setitem(globals(), "WIDTH", 2)
    elif edit == "data":
        given["data"] = {name: site(at, light=0.5) for at, name in enumerate("abc")}
    elif edit == "settings":
        given["plan"] = {"training.lr": 0.01}
    with pytest.raises(UserError, match=f"holds a finished .*{edit}"):
        compare(out=out, **given)
    assert {file: file.read_bytes() for file in out.rglob("*") if file.is_file()} == before
    assert compare(out=out, overwrite=True, **given) == compare(out=tmp_path / "fresh", **given)


@pytest.mark.ci("True")
@pytest.mark.parametrize("is_edited", [False, True])
def test_a_stopped_experiment_goes_on_unless_its_code_has_changed(
    is_edited, made, tmp_path, monkeypatch
):
    run_population = run_tasks.run_population

    def until_the_second_run(plan, folder, **options):
        if made:
            raise KeyboardInterrupt
        return run_population(plan, folder, **options)

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(run_tasks, "run_population", until_the_second_run)
        compare(["auto", "fedavg"], tmp_path / "out")
    made.clear()
    monkeypatch.setitem(globals(), "WIDTH", WIDTH + is_edited)
    lines = compare(["auto", "fedavg"], tmp_path / "out")
    assert ("auto" in made) == is_edited
    assert lines == compare(["auto", "fedavg"], tmp_path / "fresh")
