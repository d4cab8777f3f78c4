"""Every round records how the learning goes, and no test sample has a part in that."""

import json
import re

import pandas as pd
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset
from typer.testing import CliRunner

from panmesh import run, simulate_sites
from peer.learning.training.torch_learner import TorchLearner
from peer.storage.runs.rows import read_metrics
from simulations.cli.main import app as simulate
from simulations.running.folders import runs_within
from tests.simulations.python.samples import Net, arrays, houses

pytestmark = [pytest.mark.ci, pytest.mark.filterwarnings("ignore::peer.errors.PanmeshWarning")]

ROUNDS = 4


def site(index, parts=2, *, turns_tests=False):
    x, y, test_x, test_y = arrays(2 * index)
    sides = [(x[:40], y[:40]), (x[40:], y[40:])] if parts == 3 else [(x, y)]
    sides.append((test_x, 1 - test_y if turns_tests else test_y))
    return tuple(DataLoader(TensorDataset(*side), 16) for side in sides)


def sites(parts=2, **options):
    return {name: site(index, parts, **options) for index, name in enumerate("abc")}


def step(module, batches, t):
    optimiser, losses = torch.optim.SGD(module.parameters(), 0.1), []
    for x, y in batches:
        optimiser.zero_grad()
        losses.append(nn.functional.cross_entropy(module(x), y))
        losses[-1].backward()
        optimiser.step()
    return {"loss": losses, "<round>": t, "remark": "a text"}


def hits(module, batches):
    return {"accuracy": torch.cat([module(x).argmax(1) == y for x, y in batches])}


CODES = {
    "module": {},
    "step": {"train": step},
    "evaluate": {"evaluate": hits},
    "both": {"train": step, "evaluate": hits},
}


def curves_of(result, method):
    return pd.DataFrame(result.curves).query("method == @method").set_index(["site", "round"])


@pytest.mark.parametrize("code", CODES)
@pytest.mark.parametrize("samples", ["validation loader", "held out"])
def test_every_round_has_the_figures_of_its_training_and_validation(code, samples):
    plan = {"training.hold_out": samples == "held out"}
    data = sites(3 if samples == "validation loader" else 2)
    result = simulate_sites(
        data, model=Net, methods="auto,fedavg", rounds=ROUNDS, plan=plan, **CODES[code]
    )
    for method in ("auto", "fedavg"):
        curves = curves_of(result, method)
        assert [*curves.index] == [(name, t) for name in "abc" for t in range(1, ROUNDS + 1)]
        assert curves[["train/loss", "validation/accuracy"]].notna().all(axis=None)
        losses = curves["train/loss"].groupby("round").mean()
        assert losses[ROUNDS] < losses[1]
        if "train" in CODES[code]:  # and not what it has returned for a model alone, or a tuning
            assert curves["train/<round>"].tolist() == 3 * [*range(1, ROUNDS + 1)]
    assert "training loss" in result.report and "validation accuracy" in result.report
    assert "<round>" not in result.report


def test_the_figures_are_those_of_the_rounds_batches_and_of_the_validation_loader():
    data = sites(3)
    plan = {"training.lr": 1e-12, "training.epochs": 1, "training.batch": 40, "final.blend": False}
    result = simulate_sites(data, model=Net, methods="fedavg", rounds=1, plan=plan)
    for name, (train, validation, _) in data.items():
        network, figures = result.models[name].network(), curves_of(result, "fedavg").loc[name, 1]
        for figure, loader in (("train/loss", train), ("validation/loss", validation)):
            x, y = loader.dataset.tensors
            loss = nn.functional.cross_entropy(network(x), y).item()
            assert figures[figure] == pytest.approx(loss, rel=1e-4)


def test_samples_give_no_validation_score_once_they_are_trained_on():
    result = simulate_sites(sites(), model=Net, methods="auto", rounds=8)
    validated = curves_of(result, "auto")["validation/accuracy"].dropna()
    assert set(validated.index.get_level_values("round")) == {1, 2, 3, 4}


@pytest.mark.usefixtures("small_forests")
def test_a_table_has_curves_up_to_its_final_ensemble():
    plan = {"training.hold_out": True}
    result = simulate_sites(houses(), "price", "city", methods="auto", rounds=3, plan=plan)

    curves = curves_of(result, "auto")
    assert curves[["train/loss", "validation/rmse"]].notna().all(axis=None) and len(curves) == 9


def test_no_network_trains_on_a_sample_that_is_held_out():
    seen = {True: set(), False: set()}

    class Watching(Net):
        def forward(self, x):
            seen[self.training].update(x[:, 0, 0, 0].tolist())
            return super().forward(x)

    data = sites()
    simulate_sites(data, model=Watching, methods={"auto": {}}, rounds=3)
    given = {
        value for train, _ in data.values() for value in train.dataset[:][0][:, 0, 0, 0].tolist()
    }
    # The dry run of the module takes the loader's first batches as they are.
    never_trained = given - seen[True]
    assert (
        never_trained <= seen[False] and len(given) // 10 <= len(never_trained) <= len(given) // 5
    )


def test_only_final_models_meet_the_test_samples_and_none_does_so_twice(monkeypatch):
    scored, outputs = [], TorchLearner.outputs

    def noting(self, model, inputs):
        if len(inputs) == 40:
            scored.append((id(self), model.tobytes()))
        return outputs(self, model, inputs)

    monkeypatch.setattr(TorchLearner, "outputs", noting)
    kept = []  # or two learners could have the same id
    begin = TorchLearner.__init__
    monkeypatch.setattr(
        TorchLearner, "__init__", lambda self, *a, **k: (kept.append(self), begin(self, *a, **k))[1]
    )
    simulate_sites(sites(), model=Net, methods="auto", rounds=6)
    assert scored and len(scored) == len(set(scored))


@pytest.mark.parametrize("code", ["module", "both"])
@pytest.mark.parametrize("method", ["auto", "fedavg"])
def test_devices_record_the_same_figures_and_keep_what_train_returns(code, method, tmp_path):
    result = simulate_sites(sites(3), model=Net, methods=method, rounds=3, **CODES[code])
    devices = run(result.plan, data=sites(3), model=Net, state=tmp_path, **CODES[code])
    for device in devices:
        rows = {row.t: row for row in read_metrics(device.state)}
        for t, row in rows.items():
            simulated = curves_of(result, method).loc[device.site, t].drop(["method", "seed"])
            assert row.learning.figures == simulated.dropna().to_dict()
            told = row.for_others(result.plan).learning
            assert told.returned is None and told.validation == row.learning.validation
        assert [*rows] == [1, 2, 3]


def test_export_and_view_find_every_run_of_the_folder(tmp_path):
    simulate_sites(sites(3), model=Net, methods="cfl,auto", rounds=2, out=tmp_path / "out")
    methods = [
        json.loads((run / "summary.json").read_text())["method"] for run in runs_within(tmp_path)
    ]
    assert sorted(methods) == ["auto", "cfl", "local"]
    assert [run.name.partition("-")[0] for run in runs_within(tmp_path / "out")] == [
        "cfl",
        "auto",
        "local",
    ]
    done = CliRunner().invoke(simulate, ["export", str(tmp_path / "out"), "--to", "csv"])
    assert re.match("wrote 18 rows", done.stdout), done.output
    table = pd.read_csv(tmp_path / "out" / "metrics.csv").query("method != 'local'")
    assert table[["train/loss", "validation/accuracy"]].notna().all(axis=None)
    assert table.dropna(subset="accuracy").t.unique().tolist() == [2]
    assert len(pd.read_csv(tmp_path / "out" / "curves.csv")) == 12
