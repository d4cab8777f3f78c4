"""Whoever trains and scores a module, `auto` finds its groups and says what it has found."""

import pytest
import torch
from sklearn.datasets import load_digits
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import panmesh

NAMES = "abcdef"


def module():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 24), nn.ReLU(), nn.Linear(24, 10))


def train(network, loader, _t):
    optimiser = torch.optim.Adam(network.parameters(), 0.02)
    for x, y in loader:
        optimiser.zero_grad()
        nn.functional.cross_entropy(network(x), y).backward()
        optimiser.step()


def evaluate(network, loader):
    losses = [nn.functional.cross_entropy(network(x), y).item() for x, y in loader]
    return sum(losses) / len(losses)


def sites(differ):
    digits = load_digits()
    found = {}
    for site, name in enumerate(NAMES):
        x = torch.tensor(digits.images[site::6] / 16).float()
        y = torch.tensor(digits.target[site::6])
        if site % 2:
            x, y = (x, (y + 1) % 10) if differ == "labels" else (x.rot90(2, (1, 2)), y)
        parts = (slice(150), slice(150, 200), slice(200, None))
        found[name] = tuple(DataLoader(TensorDataset(x[own], y[own]), 16) for own in parts)
    return found


@pytest.mark.ci("labels", "inputs")
@pytest.mark.parametrize(
    ("code", "differ", "said"),
    [
        ({}, "labels", "Their labels seem to differ"),
        ({}, "inputs", "Their inputs seem to differ"),
        ({"train": train}, "labels", "Their labels seem to differ"),
        ({"evaluate": evaluate}, "labels", "Their labels seem to differ"),
        ({"train": train, "evaluate": evaluate}, "labels", "it pays to form 2 groups"),
    ],
    ids=["labels", "inputs", "train", "evaluate", "both"],
)
def test_the_result_names_the_groups_and_how_they_differ(code, differ, said):
    options = code | ({"direction": "min"} if "evaluate" in code else {})
    result = panmesh.simulate_sites(
        sites(differ), model=module, methods="auto", rounds=8, **options
    )
    assert result.groups == [["a", "c", "e"], ["b", "d", "f"]]
    text = " ".join(str(result).split())
    assert said in text
    assert "Against training alone, group 1 is" in text
