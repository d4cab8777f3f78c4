"""The validation errors of all sites choose how far a module is tuned."""

import numpy as np
import pytest
import torch
from torch import nn

from peer.learning.blend.candidates import FEDERATED, STOPPED_EARLY, TUNED_HEAVILY
from peer.learning.build import prepare
from peer.plan import Plan
from peer.plan.module_settings import module_training
from peer.runtime.python.objects import sources_of
from simulations.populations.reference import ReferencePopulation
from tests.own_code.made_up import loaders

pytestmark = pytest.mark.ci("0")


def mean_weights(seed, inputs, samples, difference):
    """Return the sites' mean weight of each candidate. Their labels are noisy linear functions,
    whose slopes have so large a `difference`. No matching can part these sites."""
    torch.manual_seed(seed)
    training = module_training({}) | {"tailor": [], "steps": 4, "lr": 0.1}
    plan = Plan(
        n=8, seed=seed, rounds=12, method="random", data="own", model="custom", tailored=True,
        task={"kind": "regression"}, training=training, final={"blend": True},
    )  # fmt: skip
    common = torch.randn(inputs)

    def learner(index):
        slopes = (common + difference * torch.randn(inputs)) / inputs**0.5

        def draw(count):
            x = torch.randn(count, inputs, 1)
            return x, x[..., 0] @ slopes + 0.5 * torch.randn(count)

        def model():
            return nn.Sequential(nn.Flatten(), nn.Linear(inputs, 1))

        site = loaders(draw, samples)["north"]
        return prepare(plan, index, sources=sources_of(site, {}, model=model))[0]

    peers = ReferencePopulation(plan, plan.method, learners=[*map(learner, range(plan.n))])
    for _ in range(plan.rounds):
        peers.step(evaluate=False)
    parts = [own.verdict.parts for own in peers.learners]
    names = (FEDERATED, STOPPED_EARLY, TUNED_HEAVILY)
    return {name: np.mean([own.get(name, 0) for own in parts]) for name in names}


@pytest.mark.parametrize("seed", range(3))
def test_heavy_tuning_gets_little_weight_where_it_only_learns_noise(seed):
    weights = mean_weights(seed, inputs=20, samples=25, difference=0)
    assert weights[TUNED_HEAVILY] < 0.15
    assert weights[FEDERATED] + weights[STOPPED_EARLY] > 0.4  # neither is tuned


@pytest.mark.parametrize("seed", range(3))
def test_heavy_tuning_gets_much_weight_where_the_sites_differ(seed):
    weights = mean_weights(seed, inputs=10, samples=60, difference=1)
    assert weights[TUNED_HEAVILY] > 0.3  # the model alone is as good here, and gets as much
    assert weights[FEDERATED] < 0.1
