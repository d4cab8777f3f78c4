"""Whole runs of an app: live, in the laboratory and on the virtual network."""

import csv
import json
import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import networkx as nx
import numpy as np
import pytest
from safetensors.numpy import load_file
from typer.testing import CliRunner

import panmesh
from panmesh import run as _  # noqa: F401 - this import lets `hosted.run` start coordinators
from peer.base.flower_app import FlowerApp
from peer.base.sources import Sources
from peer.cli.main import app as peer_app
from peer.errors import UserError
from peer.plan import Plan
from peer.plan.methods import METHODS
from peer.storage.runs.rows import read_metrics
from simulations.cli.main import app as simulate_app
from simulations.running.maker import ComputeOptions, PopulationMaker
from simulations.running.run import run_population
from simulations.scenarios.run_scenario import run_scenario
from simulations.scenarios.spec.scenario import Scenario
from tests.examples.running import copy_examples
from tests.flower.apps import MEAN, by_flower, calls, write_app
from tests.support import hosted
from tests.support.bootstrapped import federate, power_cut

pytestmark = pytest.mark.ci
DRAWN = {"groups": 2, "jitter": 0.01}


def simulate(*words):
    done = CliRunner().invoke(simulate_app, [*map(str, words)], catch_exceptions=False)
    assert done.exit_code == 0, done.output
    return done.output


def final_arrays(driver, app, keys, run_config=None):
    """Return each peer's exported arrays, the weights before the bias."""
    plan = Plan(model="flower", task={"metric": "accuracy"}, **keys)
    given = {"flower": app, "run_config": run_config}
    if driver == "live":
        hosted.run(plan, state=driver, **given)
    elif driver == "virtual":
        compute = ComputeOptions(sources=Sources(flower=FlowerApp.of(app, run_config)))
        run_scenario(Scenario(plan=plan), Path(driver), compute=compute)
    else:
        maker = PopulationMaker(
            ComputeOptions(sources=Sources(flower=FlowerApp.of(app, run_config)))
        )
        run_population(plan, Path(driver), maker=maker)
    files = sorted(Path(driver).rglob("peer-*.safetensors"), key=lambda file: file.name)
    assert len(files) == plan.n
    return [sorted(load_file(file).values(), key=len, reverse=True) for file in files]


@pytest.mark.ci(
    "messages-fedavg-live",
    "messages-fedavg-laboratory",
    "messages-fedavg-virtual",
    "numpy-client-random-live",
    "numpy-client-random-laboratory",
    "numpy-client-random-virtual",
)
@pytest.mark.parametrize("driver", ["live", "laboratory", "virtual"])
@pytest.mark.parametrize("method", ["fedavg", "random"])
def test_the_mean_of_all_equals_flower_s_fedavg(app, driver, method):
    expected = by_flower(app, 4)
    keys = {"n": 4, "rounds": 4, "method": method, "matching": {"k": 3}}
    for arrays in final_arrays(driver, app, keys):
        for own, flowers in zip(arrays, expected, strict=True):
            np.testing.assert_allclose(own, flowers, rtol=0, atol=1e-6, strict=True)
    assert [call["server-round"] for call in calls(app, "train", 1)] == [1, 2, 3, 4]


@pytest.mark.ci("auto", "cfl")
@pytest.mark.parametrize("method", sorted(METHODS.keys() - {"ditto"}))
def test_all_drivers_agree(tmp_path, method):
    app = write_app(tmp_path)
    keys = {"n": 6, "rounds": 4, "method": method, "matching": {"k": 2, "l": 3}}
    keys["partition"] = {"kind": "natural", "clusters": 2}
    drivers = ("live", "laboratory", "virtual")
    first, *others = ([*map(np.hstack, final_arrays(own, app, keys, DRAWN))] for own in drivers)
    for other in others:
        np.testing.assert_allclose(other, first, rtol=0, atol=1e-6)
    is_marked = method != "auto" and bool(METHODS[method].chooses_by_loss or METHODS[method].gate)
    for run in ("live/replica-0", "laboratory", "virtual"):
        assert (read_metrics(Path(run))[-1].by_app == "optimistic") == is_marked


@pytest.mark.parametrize("driver", ["live", "laboratory", "virtual"])
def test_a_peer_that_has_not_trained_evaluates_in_the_right_round(app, driver):
    final_arrays(
        driver, app, {"n": 4, "rounds": 4, "method": "fedavg", "central": {"fraction": 0.3}}
    )
    for index in range(4):
        assert [call["server-round"] for call in calls(app, "evaluate", index)][:4] == [1, 2, 3, 4]


@pytest.mark.ci("messages-panm-loss")
@pytest.mark.parametrize("method", ["panm-loss", "cfl"])
def test_a_power_cut_changes_nothing_and_the_app_is_remembered(app, tmp_path, method):
    plan = Plan(n=4, rounds=5, method=method, data="own", matching={"k": 1, "l": 2}, **MEAN)
    with power_cut(2, tmp_path / "cut"):
        whole = federate(plan, tmp_path / "whole", flower=app, run_config=DRAWN)
    again = {"flower": app} if method == "cfl" else {}
    for before, after in zip(whole, federate(plan, tmp_path / "cut", **again), strict=True):
        assert np.array_equal(before.model, after.model)
        assert after.scores.metrics["train_calls"] == 5


def test_masked_sums_give_the_plain_mean(tmp_path):
    keys = {"n": 4, "rounds": 4, "method": "fedavg", "matching": {"weighting": "samples"}}
    expected = by_flower(app := write_app(tmp_path), 4)
    for driver in ("live", "laboratory", "virtual"):
        found = final_arrays(driver, app, keys | {"share": "sums"})
        np.testing.assert_allclose(found[0][0], expected[0], atol=1e-4)


@pytest.mark.release
def test_a_comparison_marks_what_has_chosen_by_loss(tmp_path):
    words = [
        "compare",
        "--flower",
        write_app(tmp_path),
        "--run-config",
        "groups=2",
        "--rounds",
        12,
        "--peers",
        8,
    ]
    printed = simulate(*words, "--methods", "fedavg,panm-grad,auto,panm-loss", "--out", "all")
    with Path("all/comparison.csv").open() as file:
        lines = {line["method"]: line for line in csv.DictReader(file)}
    accuracy = {method: float(line["accuracy_mean"]) for method, line in lines.items()}
    assert accuracy["fedavg"] < 0.6
    assert min(accuracy["panm-grad"], accuracy["auto"]) > 0.9
    assert [method for method, line in lines.items() if not line["below_local"]] == ["panm-loss"]
    assert "takes the place of its strategy Slowing" in printed
    assert "optimistic. That holds for panm-loss." in " ".join(printed.split())


def test_an_app_without_accuracy_is_judged_by_its_loss(tmp_path):
    app = write_app(tmp_path, edits={', "eval_acc": accuracy': ""})
    printed = simulate("run", "demo", "--flower", app, "--rounds", 2, "--out", "run")
    summary = json.loads(Path("run/summary.json").read_bytes())
    assert (summary["metric"], summary["dataset"], summary["precision"]) == ("loss", "own", None)
    assert summary["flower"]["run_config"]["optimiser.lr"] == 0.5
    assert "eval_loss" in printed
    assert "train_calls 2" in Path("run/report.html").read_text(encoding="utf-8")


def test_a_result_is_exported_in_the_app_s_order_and_types(tmp_path):
    result = hosted.run({"n": 2, "method": "fedavg"}, flower=write_app(tmp_path))[0]
    result.export("model.npz")
    result.export("model.safetensors")
    arrays = dict(np.load("model.npz"))
    assert result.rounds == 4
    assert [(name, own.dtype) for name, own in arrays.items()] == [("w", "f8"), ("b", "f4")]
    assert np.array_equal(np.hstack([*arrays.values()]), result.model)
    np.testing.assert_equal(load_file("model.safetensors"), arrays)
    with pytest.raises(UserError, match="Flower app"):
        result.predict([[0.0] * 5])


def test_a_topology_has_a_common_score_and_keeps_states_through_churn(tmp_path):
    app = write_app(tmp_path)
    given = {"flower": app, "run_config": {"groups": 2}, "node_config": {"file": "{index}.csv"}}
    plan = {"method": "dpsgd", "rounds": 8}
    apart = nx.Graph([(0, 2), (1, 3)])
    result = panmesh.simulate_topology(apart, plan, churn=0.2, **given)
    (line,) = result.summary
    assert line["rounds_missed"] > 0
    assert line["common_mean"] < 0.6
    assert line["mean"] > 0.8
    for node in apart:
        counts = [row["train_calls"] for row in result.rows if row["node"] == node]
        assert counts == [*range(1, len(counts) + 1)]
    assert calls(app, "train", 3)[0]["file"] == "3.csv"


@pytest.mark.parametrize(
    "arguments",
    [
        {"plan": {"method": "ditto"}},
        {"plan": {"privacy": {"noise": 1.0}}},
        {"peers": {"data": 0.5}},
        {"peers": {"attack": "label-flip"}},
    ],
)
def test_what_an_app_cannot_do_is_not_ignored(tmp_path, arguments):
    with pytest.raises(UserError, match="Flower app"):
        panmesh.simulate_topology(nx.cycle_graph(4), flower=write_app(tmp_path), **arguments)


@pytest.mark.ci("plan")
@pytest.mark.parametrize("kind", ["plan", "scenario"])
@pytest.mark.cold("a warm start has imported torch")
def test_real_processes_need_no_torch_and_no_telemetry(tmp_path, kind):
    check = """
    import sys
    assert "torch" not in sys.modules
    told = [own for name, own in sys.modules.items() if name.startswith("flwr") and "telem" in name]
    assert {own.FLWR_TELEMETRY_ENABLED for own in told} == {"0"}
    margin ="""
    app = write_app(tmp_path, edits={"    margin =": check})
    table = "[links]\nlatency = 0.001\n[plan]\n" * (kind == "scenario")
    Path("own.toml").write_text(f'{table}n = 3\nrounds = 2\nmethod = "auto"\n')
    command = [sys.executable, "-m", "simulations", "run", "own.toml", "--flower", app]
    command += ["--run-config", "optimiser.lr=1", "--backend", "processes", "--out", "run"]
    variables = {name: own for name, own in os.environ.items() if not name.startswith("FLWR")}
    subprocess.run(command, env=variables, check=True)
    assert [call["lr"] for call in calls(app, "train", 2)] == pytest.approx([0.9, 0.81])


@pytest.mark.release
def test_a_network_that_is_made_on_import_follows_the_seed(tmp_path):
    edits = {
        "np.linspace(-0.1, 0.1, 5)": "W",
        "def initial": "import torch\nW = torch.randn(5).numpy()\ndef initial",
    }
    script = (
        "import sys; from tests.flower.apps import learner_of; assert 'torch' not in sys.modules\n"
        "assert (learner_of(sys.argv[1]).initial() == learner_of(sys.argv[1]).initial()).all()"
    )
    command = [sys.executable, "-c", script, write_app(tmp_path, edits=edits)]
    assert subprocess.run(command, cwd=Path(__file__).parents[2], check=False).returncode == 0


def test_a_scenario_is_compared_in_processes_of_its_own(tmp_path):
    Path("own.toml").write_text('[topology]\nkind = "ring"\n[plan]\nn = 4\n')
    words = ["compare", "own.toml", "--flower", write_app(tmp_path), "--run-config", "rounds=2"]
    assert "are optimistic" in simulate(*words, "--methods", "panm-loss", "--out", "all")
    assert "optimistic" in Path("all/sweep.csv").read_text(encoding="utf-8")


@pytest.mark.release
@pytest.mark.timeout(400)
def test_the_benchmark_ends_with_the_weights_of_flower_s_simulation():
    simulate("bench", "--flower", "--repeats", 1, "--json", "rows.json")
    rows = json.loads(Path("rows.json").read_bytes())
    assert [row["difference"] < 1e-5 for row in rows] == [True] * 3


def test_the_app_of_the_guide_runs_by_its_commands():
    guide = (Path(__file__).parents[2] / "docs/guides/flower.md").read_text(encoding="utf-8")
    copy_examples(Path("examples"))
    # tests/examples runs the guide's other command.
    (line,) = re.findall(r"^\$ simulate (compare .*)", guide, flags=re.M)
    simulate(*shlex.split(line))
    (table,) = Path("runs").glob("*/comparison.csv")
    assert "panm-grad" in table.read_text(encoding="utf-8")


def test_layers_in_the_state_leave_no_common_score(tmp_path):
    edits = {
        "    arrays, count =": "    context.state['head'] = ArrayRecord([b])\n    arrays, count ="
    }
    result = panmesh.simulate_topology(nx.cycle_graph(4), flower=write_app(tmp_path, edits=edits))
    assert (result.summary[0]["common_mean"], result.rows[-1]["round"]) == (None, 4)


def test_the_doctor_tries_the_app_and_names_its_metrics_as_leaving(tmp_path):
    app = write_app(tmp_path)
    Path("plan.toml").write_text('n = 2\ndata = "own"\napp_server = "replaced"\n')
    words = ["doctor", "--plan", "plan.toml", "--index", "1", "--flower", str(app)]
    printed = " ".join(CliRunner().invoke(peer_app, words).output.split())
    for said in ("6 weights on 50 examples", "every metric", "and so does rounds = 4"):
        assert said in printed


@pytest.mark.ci("fedavg")
@pytest.mark.parametrize("method", ["panm-grad", "fedavg"])
def test_a_long_run_forgets_nothing_that_a_falling_rate_could_not_learn_again(tmp_path, method):
    app = write_app(tmp_path, edits={"*= 0.9": "*= float(server_round < 4)"})
    keys = {"n": 2, "rounds": 4, "method": method, "model": "flower", "rolling": True, **MEAN}
    short, long = (federate(Plan(**keys, until=t), tmp_path / str(t), flower=app) for t in (4, 12))
    np.testing.assert_allclose(long[0].model, short[0].model, atol=1e-6)
