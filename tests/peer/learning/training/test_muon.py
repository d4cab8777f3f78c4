"""Muon's step, and which tensors it trains."""

import numpy as np
import pytest
import torch
from torch import nn

from peer.learning.learner import innermost
from peer.learning.training.muon import hidden_matrices, orthogonalised
from tests.own_code.made_up import clouds
from tests.own_code.test_tailored import fleet_plan, learner_of

pytestmark = pytest.mark.filterwarnings("ignore::panmesh.PanmeshWarning")


@pytest.mark.parametrize("shape", [(8, 40), (40, 8)])
def test_all_singular_values_come_near_1(shape):
    matrix = torch.randn(shape, generator=torch.Generator().manual_seed(0))
    found = orthogonalised(1e-3 * matrix)
    left, _, right = torch.linalg.svd(matrix, full_matrices=False)
    core = left.T @ found @ right.T
    assert torch.allclose(core, core.diagonal().diag(), atol=1e-3)
    assert 0.65 < core.diagonal().min() <= core.diagonal().max() < 1.25


def test_kernels_count_as_matrices_but_embeddings_and_the_head_do_not():
    layers = {"words": nn.Embedding(9, 4), "kernel": nn.Conv1d(4, 6, 3), "frozen": nn.Linear(6, 6)}
    module = nn.ModuleDict(layers | {"head": nn.Linear(6, 2)})
    module["frozen"].requires_grad_(False)
    assert hidden_matrices(module, ["head.weight", "head.bias"]) == ["kernel.weight"]


def small():
    return nn.Sequential(nn.Flatten(), nn.Linear(6, 12), nn.Tanh(), nn.Linear(12, 3))


@pytest.mark.ci
def test_a_round_is_that_of_torchs_optimisers(monkeypatch):
    monkeypatch.setattr(torch.Tensor, "bfloat16", torch.Tensor.clone)  # its Muon would round
    torch.manual_seed(0)
    keys = {
        "optimiser": "muon",
        "lr": 0.03,
        "steps": 5,
        "batch": 500,
        "cosine": False,
        "prior": False,
    }
    dotted = {f"training.{key}": value for key, value in keys.items()}
    plan = fleet_plan(n=2, method="local", **dotted, **{"final.blend": False})
    learner = innermost(learner_of(plan, 0, clouds(60), small))
    ours = learner.manifest.unflatten(learner.fit(learner.initial(), 1))

    module = small()
    start = learner.manifest.unflatten(learner.initial())
    module.load_state_dict({name: torch.tensor(value) for name, value in start.items()})
    hidden, *others = module.parameters()
    optimisers = [
        torch.optim.Muon([hidden], 0.03, weight_decay=0.05, momentum=0.9),
        torch.optim.AdamW(others, 0.01, weight_decay=0.15),
    ]
    x, y = learner._feed.scored(np.arange(learner.samples))
    for _ in range(5):
        module.zero_grad()
        nn.functional.cross_entropy(module(x), y).backward()
        for optimiser in optimisers:
            optimiser.step()
    for name, theirs in module.state_dict().items():
        moved = np.linalg.norm(theirs.numpy() - start[name])
        assert np.linalg.norm(ours[name] - theirs.numpy()) < 0.005 * moved


@pytest.mark.ci
@pytest.mark.parametrize(("width", "suits"), [(None, False), (32, True), (600, False)])
def test_muon_races_only_where_it_has_work_and_is_cheap(width, suits):
    def model():
        if width is None:
            return nn.Sequential(nn.Flatten(), nn.Linear(6, 3))
        hidden = [nn.Linear(6, width), nn.ReLU(), nn.Linear(width, width), nn.ReLU()]
        return nn.Sequential(nn.Flatten(), *hidden, nn.Linear(width, 3))

    assert innermost(learner_of(fleet_plan(n=2), 0, clouds(60), model)).suits_muon() == suits
