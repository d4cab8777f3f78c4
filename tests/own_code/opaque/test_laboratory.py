"""The laboratory and the virtual network run the user's step and measure."""

import pytest
from safetensors.numpy import load_file

from peer.base.sources import Sources
from peer.errors import UserError
from simulations.populations.attacks import Threat
from simulations.running.maker import ComputeOptions, PopulationMaker
from simulations.running.run import run_population
from tests.own_code.opaque.programs import hits, network, plan_for, site, step

pytestmark = pytest.mark.long


def compute_for(sites, **options):
    sources = Sources(dict(enumerate(sites)), network, step=step, evaluate=hits)
    return ComputeOptions.of(sources, **options)


@pytest.mark.parametrize("method", ["auto", "fedavg"])
def test_a_run_reports_the_measure_and_leaves_the_models(tmp_path, method):
    with PopulationMaker(compute_for([site(i) for i in range(3)])) as maker:
        summary = run_population(plan_for(3, method, rounds=3), tmp_path / "run", maker=maker)
    assert summary["metric"] == "hits"
    assert summary["score_worst"] > 0.7
    models = sorted((tmp_path / "run").rglob("*.safetensors"))
    assert [load_file(model)["0.weight"].shape for model in models] == [(16, 8)] * 3


def test_an_attack_on_samples_is_refused():
    compute = compute_for([site(i) for i in range(5)], threat=Threat("label-flip", 0.2))
    with pytest.raises(UserError, match="label-flip changes samples, which only your code reads"):
        compute.check(plan_for(5))
