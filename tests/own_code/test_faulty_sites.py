"""Known faults of `auto` beside a site with a broken sensor. The manual lists them as limits."""

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import panmesh
from tests.own_code.made_up import clouds

pytestmark = pytest.mark.long
SHAPE = (4, 20)


def net():
    return nn.Sequential(nn.Flatten(), nn.Linear(80, 24), nn.ReLU(), nn.Linear(24, 3))


def step(module, batches, t):
    optimiser = torch.optim.SGD(module.parameters(), lr=0.1)
    for x, y in batches:
        optimiser.zero_grad()
        nn.functional.cross_entropy(module(x), y).backward()
        optimiser.step()


def site(samples, sensor=lambda x: x):
    def loader(count):
        x, y = clouds(count, shape=SHAPE, spread=3.3)
        return DataLoader(TensorDataset(sensor(x / 3.3), y), batch_size=16)

    return loader(samples), loader(300)


def accuracy_of(healthy, **others):
    result = panmesh.simulate_sites(healthy | others, model=net, train=step, methods="auto")
    rows = [row for row in result.scores if row["method"] == "auto" and row["site"] in healthy]
    return np.mean([row["accuracy"] for row in rows])


@pytest.mark.xfail(
    raises=AssertionError, reason="auto checks no model in round 1, and caps no weight"
)
@pytest.mark.parametrize(
    ("samples", "sensor"),
    [(60, lambda x: 30 * x), (1200, torch.randn_like)],
    ids=["its training blows up", "it has many samples of noise"],
)
def test_a_faulty_site_costs_the_others_little(samples, sensor):
    healthy = {name: site(60) for name in "abcd"}
    assert accuracy_of(healthy, faulty=site(samples, sensor)) > accuracy_of(healthy) - 0.015
