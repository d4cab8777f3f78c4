"""The laboratory and the virtual network run the user's step and measure."""

import networkx as nx
import pytest
import torch
from safetensors.numpy import load_file
from typer.testing import CliRunner

from panmesh import load_model, simulate_topology
from peer.base.sources import Sources
from peer.errors import UserError
from peer.plan import Plan
from peer.storage.run_directory import read_json
from peer.storage.runs.rows import read_metrics
from simulations.cli.main import app
from simulations.populations.attacks import Threat
from simulations.running.maker import ComputeOptions, PopulationMaker
from simulations.running.run import run_population
from simulations.scenarios.run_scenario import check_virtual, run_scenario
from simulations.scenarios.spec.scenario import checked
from tests.own_code.opaque.programs import hits, network, plan_for, site, step

pytestmark = pytest.mark.ci


def compute_for(sites, **options):
    sources = Sources(dict(enumerate(sites)), network, step=step, evaluate=hits)
    return ComputeOptions(sources=sources, **options)


@pytest.mark.parametrize("method", ["auto", "fedavg"])
def test_a_run_reports_the_measure_and_leaves_the_models(tmp_path, method):
    with PopulationMaker(compute_for([site(i) for i in range(3)])) as maker:
        summary = run_population(plan_for(3, method, rounds=3), tmp_path / "run", maker=maker)
    assert summary["metric"] == "hits"
    assert summary["score_worst"] > 0.7
    models = sorted((tmp_path / "run").glob("models/*.safetensors"))
    assert [load_file(model)["0.weight"].shape for model in models] == [(16, 8)] * 3


def test_an_attack_on_samples_is_refused():
    compute = compute_for([site(i) for i in range(5)], threat=Threat("label-flip", 0.2))
    with pytest.raises(UserError, match="label-flip changes samples, which only your code reads"):
        compute.check(plan_for(5))


def test_one_sites_loaders_are_not_given_to_all_peers():
    compute = ComputeOptions(sources=Sources(site(0), network, step=step, evaluate=hits))
    with pytest.raises(UserError, match="one site's loaders"):
        PopulationMaker(compute).make(plan_for(3))


def complete(plan, **tables):
    return checked({"plan": plan, "topology": {"kind": "complete"}, **tables})


@pytest.mark.ci("fedavg-step", "panm-loss-None")
@pytest.mark.parametrize(
    ("method", "train"), [("auto", step), ("fedavg", step), ("panm-loss", None)]
)
def test_a_virtual_run_has_the_bits_of_the_reference(tmp_path, method, train):
    sites = {str(i): site(i, shift=i % 2, validates=train is not None) for i in range(3)}
    compute = ComputeOptions(sources=Sources(sites, network, step=train, evaluate=hits))
    plan = plan_for(3, method, rounds=3, partition={"kind": "sites", "names": [*sites]})
    run_scenario(complete(plan), tmp_path / "virtual", compute=compute)
    with PopulationMaker(compute) as maker:
        run_population(plan, tmp_path / "reference", maker=maker)

    def outcome(run):
        rows = {(row.t, row.index): (row.metrics, row.verdict) for row in read_metrics(run)}
        models = map(load_file, sorted(run.rglob("models/*.safetensors")))
        return rows, [{name: own.tobytes() for name, own in model.items()} for model in models]

    rows, models = outcome(tmp_path / "virtual")
    assert (len(rows), len(models)) == (9, 3)
    assert (rows, models) == outcome(tmp_path / "reference")


def test_a_scenario_that_changes_samples_is_refused():
    scenario = complete(plan_for(3), peers={"data": 0.5})
    with pytest.raises(UserError, match="only a part of their data, but only your code reads"):
        check_virtual(scenario, compute_for([site(i) for i in range(3)]))


def test_a_topology_is_judged_by_the_users_metric_and_direction(tmp_path):
    result = simulate_topology(
        nx.path_graph(3),
        {"rounds": 3, "method": "dpsgd"},
        events=[{"round": 2, "do": "remove-edge", "edge": (0, 1)}],
        data=site,
        model=network,
        train=step,
        evaluate=misses,
        metric="misses",
        direction="min",
        out=tmp_path,
    )
    (line,) = result.summary
    last = [row["misses"] for row in result.rows if row["round"] == 3]
    assert (line["metric"], line["worst"], line["common_mean"]) == ("misses", max(last), None)
    assert 0 < max(last) < 0.3
    assert "misses" in str(result)
    assert {row["loss"] for row in result.rows} == {None}


class Centred(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.net = network()
        self.mean = torch.full((8,), 9.0)

    def forward(self, x):
        return self.net(x - self.mean)


def centring_step(module, batches, t):
    module.mean = torch.cat([x for x, _ in batches]).mean(0)
    step(module, batches, t)


@pytest.mark.parametrize(
    ("train", "evaluate"), [(centring_step, hits), (centring_step, None), (None, hits)]
)
def test_the_files_of_a_topology_load_with_their_scores(tmp_path, train, evaluate):
    sites = [site(i) for i in range(2)]
    result = simulate_topology(
        nx.path_graph(2),
        {"rounds": 2, "method": "dpsgd"},
        data=sites,
        model=Centred,
        train=train,
        evaluate=evaluate,
        metric="accuracy",
        out=tmp_path,
    )
    files = sorted(tmp_path.rglob("models/peer-*.safetensors"))
    loaded = [load_model(file, model=Centred).network() for file in files]
    scores = [float(hits(module, own[-1])) for module, own in zip(loaded, sites, strict=True)]
    assert scores == pytest.approx([row["accuracy"] for row in result.rows if row["round"] == 2])
    # A further name keeps `load_state_dict` from taking the weights without the step's attributes.
    assert len(load_file(files[0]).keys() ^ Centred().state_dict().keys()) == (train is not None)


def misses(module, batches):
    return 1 - hits(module, batches)


def site_of(index):
    return site(index)


HERE = "tests.own_code.opaque.test_laboratory"
CODE = [
    *("--data", f"{HERE}:site_of", "--model", f"{HERE}:network()", "--train", f"{HERE}:step"),
    *("--evaluate", f"{HERE}:misses", "--metric", "misses", "--direction", "min"),
]
PLAN = 'n = 2\nrounds = 2\nmethod = "random"\nmodel = "custom"\n[partition]\nkind = "none"\n'


@pytest.mark.parametrize(
    "command",
    [
        pytest.param("run plan.toml", id="run", marks=pytest.mark.ci),
        pytest.param(
            "run plan.toml --backend processes", id="processes", marks=pytest.mark.release
        ),
        pytest.param("compare plan.toml --methods random", id="compare", marks=pytest.mark.release),
        pytest.param("run scenario.toml", id="virtual", marks=pytest.mark.release),
        pytest.param("run scenario.toml --backend processes", id="real", marks=pytest.mark.release),
        pytest.param(
            "sweep scenario.toml --grid plan.seed=1", id="sweep", marks=pytest.mark.release
        ),
    ],
)
def test_every_command_takes_evaluate(tmp_path, monkeypatch, command):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "plan.toml").write_text(PLAN)
    (tmp_path / "scenario.toml").write_text(complete(Plan.load(tmp_path / "plan.toml")).to_toml())
    result = CliRunner().invoke(app, [*command.split(), *CODE, "--out", "out"])
    assert result.exit_code == 0, (result.output, result.exception)
    assert "misses" in result.output
    summaries = [read_json(file) for file in tmp_path.glob("out/**/summary.json")]
    assert summaries
    assert all(0 < own["score_mean"] <= own["score_worst"] < 0.5 for own in summaries)
    if command.startswith("run"):
        loaded = load_model(tmp_path / "out/models/peer-000.safetensors", model=network)
        reported = [row for row in read_metrics(tmp_path / "out") if row.index == 0][-1]
        found = float(misses(loaded.network(), site_of(0)[-1]))
        assert found == pytest.approx(reported.metrics["misses"])


@pytest.mark.release
def test_the_number_that_a_validation_step_logs_decides_a_topology():
    import lightning

    class Lit(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.net = network()

        def training_step(self, batch, _):
            return torch.nn.functional.cross_entropy(self.net(batch[0]), batch[1])

        def validation_step(self, batch, number):
            self.log("val_loss", self.training_step(batch, number))

        def configure_optimizers(self):
            return torch.optim.Adam(self.parameters(), 0.02)

    sites = [site(i, validates=True) for i in range(2)]
    plan = {"rounds": 2, "method": "dpsgd"}
    (line,) = simulate_topology(nx.path_graph(2), plan, data=sites, model=Lit).summary
    assert line["metric"] == "val_loss"
    assert 0 < line["mean"] < line["worst"] < 1
