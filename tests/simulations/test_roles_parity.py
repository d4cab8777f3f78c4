"""Personal and frozen tensors, and restarts: the same bits in every driver."""

import numpy as np
import pytest
from safetensors.numpy import load_file
from torch import nn

from peer import Plan, load_model
from peer.base.sources import Sources
from peer.learning.blend.blend import SINGLE
from peer.plan.methods import METHODS
from peer.storage.runs.rows import read_metrics
from simulations.engine.sharded import ShardedEngine
from simulations.running.maker import ComputeOptions, PopulationMaker
from simulations.running.run import changed, run_population
from simulations.scenarios.run_scenario import run_scenario
from simulations.scenarios.spec.scenario import Scenario
from tests.simulations.engine.test_sharded import LocalShards
from tests.support.bootstrapped import federate, power_cut
from tests.support.stacked import Laboratory

MODEL = f"{__name__}:three_roles"
EXACT = ComputeOptions(exact=True, sources=Sources(model=MODEL))
PLAIN_END = {"training.prior": False, "final.blend": False}


def three_roles(_shape, classes):
    base = nn.Linear(64, 24).requires_grad_(requires_grad=False)
    middle = nn.Linear(24, 16), nn.BatchNorm1d(16), nn.ReLU()
    return nn.Sequential(nn.Flatten(), base, *middle, nn.Linear(16, classes))


def four(method, changes=None):
    table = {
        "n": 4, "rounds": 4, "seed": 5, "method": method, "model": "custom",
        "matching": {"l": 2, "k": 1, "t1": 2, "tau": 1},
        "partition": {"kind": "rotation", "clusters": 2, "train_per_peer": 40, "test_per_peer": 40},
        "training": {"batch": 20, "personal": ["head", "normalisation"]},
    }  # fmt: skip
    return changed(Plan.model_validate(table), changes or {})


def outcome(folder):
    """Return the losses of all peers and rounds, and the final tensors, below a folder."""
    runs = [file.parent for file in folder.rglob("metrics.jsonl") if "bootstrap" not in file.parts]
    losses = {(row.t, row.index): row.loss for run in runs for row in read_metrics(run)}
    models = {file.name: load_file(file) for file in folder.rglob("models/peer-*.safetensors")}
    assert len(models) == 4
    return losses, models


def laboratory(plan, out, compute=EXACT):
    with PopulationMaker(compute, workers=0) as maker:
        run_population(plan, out, maker=maker)
    return outcome(out)


def virtual(plan, out, script=()):
    table = {"plan": plan.model_dump(exclude_none=True), "script": [*script]}
    run_scenario(
        Scenario.model_validate(table | {"peers": {"speed": 80}}), out, compute=EXACT, workers=0
    )
    return outcome(out)


def check_simulations(plan, folder):
    expected = laboratory(
        plan, folder / "reference", ComputeOptions(reference=True, sources=Sources(model=MODEL))
    )
    np.testing.assert_equal(laboratory(plan, folder / "exact"), expected)
    np.testing.assert_equal(virtual(plan, folder / "virtual"), expected)
    return expected


def check_live(plan, folder):
    """All drivers agree, and so do live peers that all die after round 2."""
    expected = check_simulations(plan, folder)
    with power_cut(2, folder / "restarted"):
        federate(plan, folder / "live", model=MODEL)
    federate(plan, folder / "restarted", model=MODEL)
    for name in ("live", "restarted"):
        np.testing.assert_equal(outcome(folder / name), expected)
        arrays = load_model(folder / name / "peer-1").arrays
        tensors = expected[1]["peer-001.safetensors"]
        np.testing.assert_equal(arrays, {key: tensors[key] for key in tensors.keys() - {SINGLE}})
    return expected


@pytest.mark.ci("auto", "cfl", "fedavg", "panm-grad", "panm-loss")
@pytest.mark.parametrize("method", METHODS)
def test_every_method_has_personal_tensors(method, tmp_path):
    _, models = check_simulations(four(method, PLAIN_END), tmp_path)
    first, twin = models["peer-000.safetensors"], models["peer-002.safetensors"]
    assert first.keys() == three_roles((64,), 10).state_dict().keys()
    np.testing.assert_array_equal(first["1.weight"], twin["1.weight"])
    for name in ("3.weight", "3.running_mean", "5.bias"):
        assert not np.array_equal(first[name], twin[name])
    if method == "fedavg":
        np.testing.assert_array_equal(first["2.weight"], twin["2.weight"])


@pytest.mark.ci("panm-loss-changes0", "cfl-changes6")
@pytest.mark.parametrize(
    ("method", "changes"),
    [
        ("panm-loss", {"matching.outer_momentum": 0.5, "matching.ema": 0.5}),
        ("fedavg", {"central.fraction": 0.5}),
        *((method, {}) for method in ("panm-grad", "kith", "ditto", "ifca", "cfl")),
    ],
)
def test_live_peers_do_the_same_with_and_without_a_restart(method, changes, tmp_path):
    check_live(four(method, changes), tmp_path)


@pytest.mark.parametrize("method", ["panm-grad", "fedavg"])
@pytest.mark.parametrize("second", [0.5, 2.5])
def test_a_virtual_peer_forgets_the_training_that_its_death_cut_off(method, second, tmp_path):
    # Nobody has passed the peer by the time that it is back, so nothing else may change.
    script = [{"second": second, "do": "kill", "peers": [1]}]
    script += [{"second": second + 0.1, "do": "restart", "peers": [1]}]
    found = virtual(four(method), tmp_path / "killed", script)
    np.testing.assert_equal(found, virtual(four(method), tmp_path / "undisturbed"))


@pytest.mark.parametrize("sharded", [False, True])
def test_the_engines_own_sums_agree_to_rounding(sharded, tmp_path):
    plan = four("panm-loss", {"defence.gate": True})
    _, expected = laboratory(plan, tmp_path)
    engine = None
    if sharded:
        engine = ShardedEngine(plan, LocalShards(plan, (0, 1, 4), model=MODEL), exact=False)
    with Laboratory(plan, plan.method, model=MODEL, workers=0, engine=engine) as population:
        list(population.run())
        for i, model in enumerate(population.exported):
            found = population.tensors(i, model)
            for name, tensor in expected[f"peer-00{i}.safetensors"].items():
                np.testing.assert_allclose(found[name], tensor, atol=1e-4)
        population.engine.close()
