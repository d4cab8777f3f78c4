"""`panmesh.simulate_sites` takes a program's objects, and answers in Python's terms."""

import html
import pickle
import re
import subprocess
import sys
from functools import partial

import numpy as np
import pandas as pd
import polars as pl
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset
from typer.testing import CliRunner

from panmesh import PanmeshWarning, UserError, load_model, simulate_sites
from peer.base.logs import collected_warnings
from peer.plan.tables.data import TablePlan
from peer.runtime.python.objects import sources_of
from simulations.cli.main import app
from simulations.engine.children import environment
from simulations.experiments.sites.experiment import Experiment
from tests.simulations.python.samples import NAMES, Net, arrays, houses, loaders, sites

pytestmark = pytest.mark.filterwarnings("ignore::peer.errors.PanmeshWarning")
quickly = partial(simulate_sites, methods="fedavg", rounds=1)


def by_city(frame):
    return {city: rows.drop(columns="city") for city, rows in frame.groupby("city")}


@pytest.mark.ci("0-pandas")
@pytest.mark.parametrize(("seed", "form"), [(0, "pandas"), (1, "polars"), (2, "by name")])
@pytest.mark.usefixtures("small_forests")
def test_the_call_and_the_command_predict_the_same(tmp_path, seed, form):
    frame = houses(seed)
    if form == "polars":
        frame["price"] = np.where(frame.price > 200, "dear", "cheap")
    site = None if form == "by name" else "city"
    files = {"all": frame} if site else by_city(frame)
    for name, rows in files.items():
        rows.to_csv(tmp_path / f"{name}.csv", index=False)
    flags = f"--label price --methods auto,cfl --rounds 2 --seeds {seed} --out {tmp_path}/command"
    flags += " --site city" * bool(site)
    done = CliRunner().invoke(app, ["sites", *map(str, tmp_path.glob("*.csv")), *flags.split()])
    assert done.exit_code == 0, done.output
    data = {"pandas": frame, "polars": pl.from_pandas(frame), "by name": files}[form]
    result = simulate_sites(
        data, "price", site, methods=["auto", "cfl"], rounds=2, seeds=seed, out=tmp_path / "call"
    )
    for name in ("predictions.csv", "scores.csv", "verdicts.json", "groups.json", "plan.toml"):
        assert (tmp_path / "call" / name).read_text() == (tmp_path / "command" / name).read_text()
    exported = load_model(tmp_path / "command/models/auto/west.safetensors")
    assert np.array_equal(result.models["west"].scores(frame), exported.scores(frame))
    assert result.plan.partition.names == tuple(result.verdicts) == ("north", "south", "west")


def test_given_test_frames_are_the_test_rows():
    frame = houses().drop(columns="city")
    pairs = {"St. Mary": (frame[:50], frame[50:57]), "St. Paul": (frame[60:120], frame[120:])}
    result = quickly(pairs, "price")
    scores = pd.DataFrame(result.scores).query("method == 'fedavg'").set_index("site")
    assert scores[["train", "test"]].to_numpy().tolist() == [[50, 7], [60, 30]]
    errors = result.models["St. Paul"].predict(frame[120:]) - frame.price[120:]
    assert scores.rmse["St. Paul"] == pytest.approx(np.sqrt(np.mean(errors**2)), rel=1e-4)


@pytest.fixture(scope="module")
def learned(tmp_path_factory):
    out = tmp_path_factory.mktemp("loaders")
    how = {"methods": ["panm-grad", "fedavg"], "rounds": 6, "plan": {"training": {"lr": 0.02}}}
    return simulate_sites(sites(), model=Net, out=out, **how), out


def test_an_own_module_learns_with_the_sites_that_are_alike(learned):
    result, _ = learned
    accuracy = pd.DataFrame(result.scores).set_index(["method", "site"]).accuracy
    assert accuracy["panm-grad"].min() > 0.8 > accuracy["fedavg"].mean()
    assert result.groups == [["north", "east"], ["St. Mary", "a/b"]]
    for index, name in enumerate(NAMES):
        *_, x, y = arrays(index)
        hits = result.models[name].predict(x) == y.numpy()
        assert hits.mean() == pytest.approx(accuracy["panm-grad", name])
        hits = result.models_by_method["fedavg"][name].predict(x) == y.numpy()
        assert hits.mean() == pytest.approx(accuracy["fedavg", name])
    with pytest.raises(KeyError, match="there are north"):
        result.models["south"]


def test_the_result_comes_first_and_prints_briefly(learned):
    result, _ = learned
    lines = repr(result).splitlines()
    accuracy = pd.DataFrame(result.scores).groupby("method").accuracy.mean()
    reached = "With panm-grad, the sites reached a mean accuracy of "
    reached += f"{100 * accuracy['panm-grad']:.1f}"
    assert lines[0].startswith(reached)
    assert f'<p class="opening">{reached}' in result.report
    assert len(lines) < 25


@pytest.mark.ci
@pytest.mark.parametrize("changes", [{}, {"matching.k": 3}])
def test_only_a_k_that_the_user_has_set_is_warned_of(changes):
    sources = sources_of(sites(), {}, model=Net)
    keys = changes | {"model": "custom"}
    with collected_warnings() as notes:
        Experiment(sources, TablePlan(), methods=["auto", "panm-grad"], seeds=[0], changes=keys)
    assert any("matching.k = 3" in note for note in notes) == bool(changes)


def test_a_bare_method_that_loses_gets_the_remedy_unless_the_table_has_it(learned):
    assert "did worse" not in repr(learned[0])
    assert "blended-fedavg is fedavg whose network is then adapted" in repr(learned[0])
    result = simulate_sites(sites(), model=Net, methods=["fedavg", "panm-grad"], rounds=6)
    for text in (repr(result), html.unescape(result.report)):
        assert "fedavg did worse than training alone on average. With plan={'final.blend'" in text
        assert "panm-grad did worse" not in text


def test_with_fedavg_the_sites_networks_tell_the_groups():
    result = quickly(sites(), model=Net)
    assert result.groups == [["north", "east"], ["St. Mary", "a/b"]]
    assert "The sites form 2 groups" in repr(result)


def test_a_result_shows_itself_and_can_be_kept(learned, tmp_path):
    result, out = learned
    assert "Verdict of the federation" in repr(result)
    assert "--" not in repr(result)
    assert result._repr_html_().startswith("<iframe")
    result.report.save(tmp_path / "page.html")
    assert "2 groups" in (tmp_path / "page.html").read_text()
    x = arrays(0)[2]
    expected = result.models["north"].scores(x)
    assert np.array_equal(pickle.loads(pickle.dumps(result)).models["north"].scores(x), expected)
    export = out / "models/panm-grad/north.safetensors"
    assert np.array_equal(load_model(export, model=Net).scores(x), expected)
    named = load_model(export, model=f"{Net.__module__}:Net")
    assert np.array_equal(named.scores(x), expected)
    with pytest.raises(UserError, match=r"may not run"):
        load_model(export)


@pytest.mark.release
def test_every_form_of_samples_and_factory_gives_one_result():
    expected = quickly(sites(), model=Net).scores
    datasets = sites(lambda index: tuple(loader.dataset for loader in loaders(index)))
    as_loaders = {"training.batch": 16}
    assert quickly(datasets, model=lambda: Net(4), plan=as_loaders).scores == expected
    assert (
        quickly(sites(arrays), model=lambda shape, outputs: Net(), plan=as_loaders).scores
        == expected
    )


def test_a_call_leaves_the_program_as_it_was(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    module = Net()
    weights = module[0].weight.clone()
    draws = torch.get_rng_state()
    torch.set_num_threads(2)
    try:
        quickly(sites(), model=module)
        assert torch.get_num_threads() == 2
    finally:
        torch.set_num_threads(1)
    assert torch.equal(module[0].weight, weights)
    assert torch.equal(torch.get_rng_state(), draws)
    assert not any(tmp_path.iterdir())


def test_augmented_samples_are_drawn_anew_and_by_the_seed():
    noises = set()

    class Noisy(TensorDataset):
        def __getitem__(self, row):
            x, y = super().__getitem__(row)
            noise = torch.rand(()).item()
            noises.add(noise)
            return x + noise, y

    data = [Noisy(*arrays(index)[2:]) for index in range(2)]
    first, second = (quickly(data, model=Net, plan={"training.steps": 4}) for _ in range(2))
    assert first.scores == second.scores
    assert first.models[1] is first.models["1"]
    assert len(noises) > 2 * 40


def test_fractions_as_labels_are_a_regression_in_their_unit():
    def site(index):
        x = arrays(index)[0].flatten(1)
        return DataLoader(TensorDataset(x, 500 + 20 * x[:, :1]))

    result = quickly(
        sites(site), model=partial(nn.Linear, 9, 1), rounds=5, plan={"training.lr": 0.03}
    )
    assert result.models["north"].predict(torch.ones(1, 9)) == pytest.approx([520], abs=4)


def test_notes_are_warnings_at_the_callers_line_and_name_what_mends_them():
    frame = houses()
    frame.loc[::7, "area"] = -999
    for _ in range(2):
        with pytest.warns(PanmeshWarning, match="missing='area:-999'") as caught:
            quickly(frame, "price", "city")
        assert caught[0].filename == __file__
    assert "-999" not in quickly(frame, "price", "city", missing="area:-999").report


@pytest.mark.ci("last0")
@pytest.mark.parametrize("last", [nn.Sigmoid(), nn.Softmax(dim=1)])
def test_probabilities_in_place_of_logits_are_warned_of(last):
    with pytest.warns(PanmeshWarning, match="ends in a sigmoid or softmax"):
        quickly(sites(), model=lambda: nn.Sequential(Net(), last))


TABLE = {"data": houses(), "label": "price", "site": "city"}
SAMPLES = {"data": sites(), "label": None, "site": None, "model": Net}


@pytest.mark.parametrize(
    ("name", "wrong"),
    [
        *(("data", {"data": data}) for data in (None, 7, {}, houses().price, "absent.csv")),
        *(("label", {"label": label}) for label in (None, "prize", houses().price)),
        *(("site", {"site": site}) for site in (None, "town", ["city", "kind"])),
        *(("methods", {"methods": methods}) for methods in ([], ["fedavgg"], 3, ["oracle"])),
        *(("model", {"model": model}) for model in (3, "resnet", lambda width: None, lambda: 3)),
        *(("plan", {"plan": plan}) for plan in (3, {"lr": 1}, {"training.lr": -1}, {"n": 9})),
        ("site", {"data": houses().assign(city="one")}),
        ("site", {"data": by_city(houses())}),
        ("seeds", {"seeds": "many"}),
        ("rounds", {"rounds": 0}),
        ("task", {"task": "regresion"}),
        ("metric", {"metric": "auc"}),
        ("share", {"share": "nothing"}),
        ("epsilon", {"epsilon": -1}),
        ("out", {"out": __file__}),
        ("omit", {"omit": ["size"]}),
        ("subject", {"subject": "owner"}),
        ("test", {"test": 20}),
        ("rename", {"rename": {"area": "size"}}),
        ("lable", {"lable": "price"}),
        ("model", SAMPLES | {"model": lambda: nn.Linear(5, 2)}),
        ("subject", SAMPLES | {"subject": "owner"}),
        ("data", SAMPLES | {"data": loaders(0)}),
        ("data", SAMPLES | {"data": {"a": loaders(0), "b": loaders(1)[0]}}),
        ("data", SAMPLES | {"data": [loaders(0)[0], TensorDataset(torch.eye(2), torch.arange(2))]}),
    ],
)
def test_an_error_names_the_wrong_argument_and_no_flag(name, wrong):
    with pytest.raises((UserError, TypeError)) as caught:
        quickly(**TABLE | wrong)
    text = str(caught.value)
    assert re.search(rf"\b{name}\b", text)
    assert not re.search(r"--[a-z]|#[a-z_]+=|python-object", text)


def test_a_column_that_looks_like_a_flag_keeps_its_name():
    with pytest.raises(UserError, match=r"^omit: data has no column '--task X'") as caught:
        quickly(**TABLE, omit=["kind", "--task X"])
    assert (caught.value.option, caught.value.value) == ("omit", "--task X")


SCRIPT = """
import panmesh
from tests.simulations.python.samples import houses

print("begun")
alone = panmesh.simulate_sites(houses(), "price", "city", methods="auto", rounds=2)
from simulations.running import workers
from simulations.experiments.sites.python import running

workers.cores = lambda: 2
running._STEPS_WITHOUT_WORKERS = 0
shared = panmesh.simulate_sites(houses(), "price", "city", methods="auto", rounds=2)
print(shared.scores == alone.scores)
"""


@pytest.mark.release
@pytest.mark.cold("multiprocessing's own start of a script is what is tested")
def test_workers_need_no_main_guard_and_change_no_score(tmp_path):
    (tmp_path / "script.py").write_text(SCRIPT)
    (tmp_path / "simulations.py").write_text("raise SystemExit('a file of the user')")
    command = [sys.executable, "script.py"]
    done = subprocess.run(
        command, cwd=tmp_path, env=environment(), capture_output=True, text=True, check=False
    )
    assert done.stdout == "begun\nTrue\n", done.stderr
