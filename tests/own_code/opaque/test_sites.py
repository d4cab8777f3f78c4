"""`simulate_sites` and `simulate sites` with the user's own measure."""

import json
import warnings

import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset
from typer.testing import CliRunner

import panmesh
from peer.base.sources import UNMEASURED
from peer.errors import UserError
from peer.metrics import METRICS
from simulations.cli.main import app
from simulations.experiments.sites.python import running
from simulations.running import workers
from tests.own_code.opaque.programs import hits, loader, network, site, step

pytestmark = [pytest.mark.ci, pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning")]


def three_sites(**options):
    return {name: site(seed, train=12, **options) for seed, name in enumerate("abc")}


def numbers(module, batches):
    found = float(hits(module, batches))
    return {"hits": found, "debt": -5 - found}


def simulate(sites, **arguments):
    usual = {"model": network, "train": step, "evaluate": numbers, "rounds": 3}
    return panmesh.simulate_sites(
        sites, **usual | {"metric": "debt", "direction": "min"} | arguments
    )


class Drawing:
    """A loader with a state of its own: each pass has another order."""

    def __init__(self, seed):
        self.batches = [*loader(24, seed)]
        self.passes = 0

    def __iter__(self):
        self.passes += 1
        first = self.passes % len(self.batches)
        return iter(self.batches[first:] + self.batches[:first])


@pytest.mark.parametrize("methods", [["local"], ["auto"]])
def test_local_is_the_plain_loop_on_a_loader_with_a_state(methods):
    start = network()
    sites = [(Drawing(seed), loader(16, 7), loader(16, 8)) for seed in (0, 1)]
    result = simulate(sites, model=start, methods=methods)
    if methods == ["local"]:
        assert [train.passes for train, _, _ in sites] == [3, 3]
        assert (result.verdicts, result.verdict) == ({}, None)
    batches = Drawing(1)
    for t in (1, 2, 3):
        step(start, batches, t)
    found = result.models_by_method["local"]["1"].network()
    assert all(map(torch.equal, found.parameters(), start.parameters()))


def test_every_score_is_that_of_evaluate_on_the_export(tmp_path):
    sites = three_sites(validates=True)
    result = simulate(sites, methods=["auto", "fedavg"], seeds=[0, 1], out=tmp_path)
    rows = {(row["method"], row["seed"], row["site"]): row for row in result.scores}
    assert len(rows) == 5 * 2 * 3
    for method in ("auto", "fedavg", "blended-fedavg", "local"):
        path = tmp_path / "models" / method / "b.safetensors"
        module = panmesh.load_model(path, model=network).network()
        assert numbers(module, sites["b"][-1]).items() <= rows[method, 0, "b"].items()
    told = result.verdicts["b"]
    assert [rows["auto", 0, "b"]["chosen"]] == [*told["parts"]]
    assert told["federated"] == rows["auto", 0, "b"]["debt"]
    assert told["alone"] == rows["best-alone", 0, "b"]["debt"]
    differences = [own["difference"] for own in result.verdicts.values()]
    assert result.verdict["difference"] == pytest.approx(sum(differences) / 3)
    assert result.predictions == []
    assert not (tmp_path / "predictions.csv").exists()
    assert (result.plan.task.metric, result.plan.task.direction) == ("debt", "min")
    assert result.plan.tailored
    assert "--evaluate" in (tmp_path / "plan.toml").read_text()
    assert "mean debt -5." in str(result)
    assert "mean debt -5." in result.report


@pytest.mark.parametrize("validates", [False, True])
def test_the_model_alone_is_trained_once_for_all_methods(validates):
    calls = []

    def counting(module, batches, t):
        calls.append(t)
        step(module, batches, t)

    sites = three_sites(validates=validates)
    simulate(sites, train=counting, methods=["fedavg", "random"], plan={"final.blend": False})
    of_held_out = 0 if validates else 3
    assert len(calls) == 3 * (len(["local", "alone", "fedavg", "random"]) * 3 + of_held_out)


def test_sites_with_one_test_loader_do_not_count_as_independent():
    test = loader(80, 5)
    result = simulate([(loader(12, seed), test) for seed in range(3)], methods="fedavg")
    widths = [high - low for low, high in (own["interval"] for own in result.verdicts.values())]
    low, high = result.verdict["interval"]
    assert high - low == pytest.approx(sum(widths) / 3)


def test_a_single_batch_has_no_interval_and_no_rows():
    sites = {name: ([*train], [*test][:1]) for name, (train, test) in three_sites(size=40).items()}
    result = simulate(sites, methods="fedavg")
    assert result.verdicts["a"]["interval"] is None
    for text in (str(result), result.report):
        assert "evaluate gives no values of single samples" in text
        assert "too few test rows" not in text
        assert "1 test row" not in text


def test_without_a_measure_no_method_chooses_by_one_and_nothing_is_claimed():
    result = simulate(three_sites(), evaluate=UNMEASURED, metric=None, direction=None, rounds=2)
    assert [*result.models_by_method] == ["auto", "panm-grad", "cfl", "fedavg", "local"]
    assert result.verdict["outcome"] == "unclear"
    for text in (str(result), result.report):
        assert "give evaluate=" in text
        assert "accuracy" not in text


def test_an_uncertain_guess_gives_no_scores_and_no_advice():
    def ranking(module, batches, t):
        optimiser = torch.optim.SGD(module.parameters(), 0.1)
        for x, y in batches:
            optimiser.zero_grad()
            (module(x).sum(1) * (y - 1)).tanh().mean().backward()
            optimiser.step()

    result = panmesh.simulate_sites(three_sites(), model=network, train=ranking, rounds=1)
    assert "panm-loss" not in result.models_by_method
    assert result.verdict["measured_by"] == "nothing"
    assert "accuracy" not in str(result) + result.report + str(result.scores)
    assert "No method has shown" not in str(result)


def test_no_default_method_chooses_on_the_test_loader():
    sites = [(both, both) for both in (loader(8, 0), loader(8, 1))]
    with pytest.warns(panmesh.PanmeshWarning, match="panm-loss is left out"):
        assert "panm-loss" not in simulate(sites, rounds=1).models_by_method


@pytest.mark.release
def test_evaluate_decides_where_panmesh_trains():
    sites = three_sites()
    result = simulate(sites, train=None, methods=["fedavg", "auto"], rounds=2)
    for name, (_, test) in sites.items():
        found = numbers(result.models[name].network(), test)["debt"]
        assert result.verdicts[name]["federated"] == found


@pytest.mark.parametrize(
    ("wrong", "cause"),
    [
        ({"direction": None}, "nothing says whether more debt is better"),
        ({"direction": "up"}, "direction"),
        ({"metric": "dice"}, "evaluate returns hits, debt, but the metric is dice"),
        (
            {"metric": None, "direction": None},
            "^evaluate returns hits, debt, but no metric is named",
        ),
        ({"metric": None}, "^evaluate returns hits, debt, but no metric is named"),
        ({"metric": "dept"}, "metric='debt' and direction='min'"),
        ({"metric": hits}, "evaluate="),
        ({"data": site(0)}, "one site only"),
        ({"data": {"a": site(0), "b": loader(8, 0)}}, r"data\['b'\]"),
    ],
)
def test_a_mistake_is_named(wrong, cause):
    with pytest.raises(UserError, match=cause):
        simulate(wrong.pop("data", three_sites()), methods="fedavg", rounds=1, **wrong)


def test_the_command_takes_a_function_of_the_sites(tmp_path):
    flags = f"--model {__name__}:network --train {__name__}:step --evaluate {__name__}:hits"
    flags += f" --direction max --methods fedavg --rounds 2 --out {tmp_path}"
    ran = CliRunner().invoke(app, ["sites", f"{__name__}:three_sites", *flags.split()])
    assert ran.exit_code == 0, ran.output
    assert "evaluate decides by its score; higher is better" in ran.output
    verdicts = json.loads((tmp_path / "verdicts.json").read_text())
    assert verdicts["methods"]["fedavg"]["verdicts"]["federation"]["measured_by"] == "evaluate"


def test_ctrl_c_keeps_the_scores_of_the_finished_seeds(tmp_path):
    def until_the_second_seed(module, batches, t):
        if (tmp_path / "scores.csv").exists():
            raise KeyboardInterrupt
        step(module, batches, t)

    with pytest.raises(KeyboardInterrupt):
        simulate(
            three_sites(), train=until_the_second_seed, methods="local", seeds=[0, 1], out=tmp_path
        )
    assert (tmp_path / "scores.csv").read_text().count("local,0,") == 3


@pytest.mark.release
@pytest.mark.parametrize("method", ["auto", "fedavg"])
def test_real_peers_with_the_plan_reach_the_same_scores(method):
    sites = three_sites(validates=True)
    result = simulate(sites, methods=method)
    peers = panmesh.run(result.plan, data=sites, model=network, train=step, evaluate=numbers)
    assert [peer.score for peer in peers] == [own["federated"] for own in result.verdicts.values()]


@pytest.mark.release
def test_workers_give_the_same_scores(monkeypatch):
    here = simulate(three_sites(validates=True), methods=["auto", "cfl"])
    monkeypatch.setattr(workers, "cores", lambda: 2)
    monkeypatch.setattr(running, "METRICS", {})
    monkeypatch.setattr(running, "_SECONDS_WITHOUT_WORKERS", 0)
    with warnings.catch_warnings():
        warnings.filterwarnings("error", "one core")
        there = simulate(three_sites(validates=True), methods=["auto", "cfl"])
    assert (there.scores, there.verdicts) == (here.scores, here.verdicts)


def masks(classes, **arguments):
    """Federate masks without `evaluate`; with one class they are binary."""

    def images(seed):
        draws = torch.Generator().manual_seed(seed)
        y = torch.randint(max(classes, 2), (12, 4, 4), generator=draws)
        x = y[:, None] + torch.randn(12, 1, 4, 4, generator=draws)
        return DataLoader(TensorDataset(x, y if classes > 1 else y[:, None].float()), 6)

    sites = [(images(seed), images(seed + 2)) for seed in (0, 1)]
    return panmesh.simulate_sites(
        sites, model=lambda: nn.Conv2d(1, classes, 1), methods="fedavg", rounds=1, **arguments
    )


@pytest.mark.parametrize("metric", ["f1", "dice", "hit_rate"])
def test_a_metric_that_masks_lack_points_to_evaluate(metric, monkeypatch):
    monkeypatch.setitem(METRICS, "dice", lambda labels, predicted: 1.0)
    with pytest.raises(UserError, match=f"{metric}.*evaluate"):
        masks(3, metric=metric)


def test_binary_masks_have_f1_and_say_what_they_leave_out(monkeypatch):
    monkeypatch.setitem(METRICS, "dice", lambda labels, predicted: 1.0)
    with pytest.warns(panmesh.PanmeshWarning, match="dice.*evaluate"):
        result = masks(1, metric="f1")
    assert 0 <= result.verdicts["0"]["federated"] <= 1


def test_the_model_alone_has_the_frozen_weights_that_its_step_has_changed():
    def with_twin():
        return nn.ModuleDict({"own": network(), "twin": network().requires_grad_(False)})

    def copying(module, batches, t):
        step(module.own, batches, t)
        module.twin.load_state_dict(module.own.state_dict())

    result = simulate(
        three_sites(),
        model=with_twin,
        train=copying,
        evaluate=lambda module, batches: numbers(module.twin, batches),
        methods="fedavg",
    )
    debts = {row["method"]: row["debt"] for row in result.scores if row["site"] == "b"}
    assert result.verdicts["b"]["alone"] == debts["local"]
