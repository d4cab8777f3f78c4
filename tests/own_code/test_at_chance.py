"""A trial names the site with a broken sensor, whoever trains and whoever measures."""

import numpy as np
import pytest
import torch
from torch.nn import functional
from torch.utils.data import DataLoader, TensorDataset

import panmesh
from peer.learning.measured.judge import _jackknife
from peer.learning.selection.chance import is_next_to_nothing
from tests.own_code.made_up import clouds, network, pretrained

pytestmark = pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning")


def net():
    return network(6, 3)


def step(module, batches, t):
    optimiser = torch.optim.SGD(module.parameters(), lr=0.3)
    for x, y in batches:
        optimiser.zero_grad()
        functional.cross_entropy(module(x), y).backward()
        optimiser.step()


def accuracy(module, batches):
    with torch.no_grad():
        hits = torch.cat([module(x).argmax(1) == y for x, y in batches])
    return {"accuracy": float(hits.float().mean())}


def losses(module, batches):
    with torch.no_grad():
        each = [functional.cross_entropy(module(x), y, reduction="none") for x, y in batches]
    return {"loss": torch.cat(each)}


CODE = {
    "plain": {},
    "step": {"train": step},
    "evaluate": {"evaluate": accuracy},
    "both": {"train": step, "evaluate": losses, "metric": "loss", "direction": "min"},
}


def site(sensor=lambda x: x, tests=300):
    def loader(count):
        x, y = clouds(count)
        return DataLoader(TensorDataset(sensor(x), y), 100 if count == tests else 20)

    return loader(60), loader(30), loader(tests)


def named_in(result):
    return [name for name, own in result.verdicts.items() if "at-chance" in own["warnings"]]


@pytest.mark.ci("plain", "both")
@pytest.mark.parametrize("code", CODE)
def test_the_result_and_the_report_name_the_site(code):
    sites = {"large": site(), "small": site(tests=12), "broken": site(torch.randn_like)}
    result = panmesh.simulate_sites(sites, model=net, methods="auto", rounds=4, **CODE[code])
    assert named_in(result) == ["broken"]
    assert result.verdicts["broken"]["outcome"] != "gain"
    for text in (str(result), result.report):
        assert "(broken): the model is at chance" in text
        assert "sensor, inputs and labels" in text


@pytest.mark.release
def test_a_pretrained_module_that_gains_nothing_is_not_at_chance():
    weights = pretrained(net(), *clouds(200), functional.cross_entropy, steps=50).state_dict()

    def trained():
        module = net()
        module.load_state_dict(weights)
        return module

    sites = {"a": site(), "b": site(), "broken": site(torch.randn_like)}
    code = {"train": step, "evaluate": accuracy}
    result = panmesh.simulate_sites(sites, model=trained, methods="fedavg", rounds=2, **code)
    assert named_in(result) == ["broken"]


@pytest.mark.ci
@pytest.mark.parametrize("has_single_values", [False, True])
def test_how_often_an_accuracy_is_called_at_chance(has_single_values):
    """Among three classes, the untrained network has a third right."""
    rng = np.random.default_rng(0)

    def is_named(samples, right):
        leads = (rng.random(samples) < right).astype(float) - (rng.random(samples) < 1 / 3)
        groups = leads.reshape(samples if has_single_values else 10, -1).mean(axis=1)
        spread = _jackknife((groups.sum() - groups) / (len(groups) - 1))
        return is_next_to_nothing(leads.mean(), spread, samples)

    def share_named(samples, right):
        share = np.mean([is_named(samples, right) for _ in range(500)])
        print(f"{samples} samples, accuracy {right:.0%}: {share:.1%}")
        return share

    assert all(share_named(samples, 0.55) <= 0.03 for samples in (10, 20, 50, 100, 400))
    assert share_named(100, 1 / 3) >= 0.6
    assert share_named(400, 1 / 3) >= 0.9
