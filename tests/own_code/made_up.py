"""Small sites and networks for the tests of a user's own code."""

import traceback

import numpy as np
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import panmesh
from peer.data.sources.own_module import trial_runs
from peer.learning.opaque import answers
from peer.learning.training import code_probes

SITES = ("north", "south")


def _is_called_by(*modules):
    callers = {frame.f_globals.get("__name__") for frame, _ in traceback.walk_stack(None)}
    return any(module.__name__ in callers for module in modules)


def is_probed():
    """Tell whether a `forward` is being given the made-up input of its code's probe."""
    return _is_called_by(code_probes, answers)


def is_tried():
    """Tell whether it is being given an input that may be wrong, and so must be on the CPU."""
    return is_probed() or _is_called_by(trial_runs)


def network(inputs, outputs, *after):
    return nn.Sequential(
        nn.Flatten(), nn.Linear(inputs, 24), nn.Tanh(), nn.Linear(24, outputs), *after
    )


def clouds(count, classes=3, shape=(2, 3), spread=0.3):
    """Return inputs around one centre for each class, and their classes."""
    centres = torch.randn(classes, *shape, generator=torch.Generator().manual_seed(1))
    y = torch.randperm(count) % classes
    return centres[y] + spread * torch.randn(count, *shape), y


def loaders(draw, train=120, test=60, **how):
    """Return each site's two loaders. `draw(count)` gives tensors, or a Dataset or a list."""

    def loader(count, shuffle):
        data = draw(count)
        return DataLoader(TensorDataset(*data) if type(data) is tuple else data, 20, shuffle, **how)

    return {site: (loader(train, True), loader(test, False)) for site in SITES}


def federated(sites, model, methods="fedavg", rounds=4, plan=None, **more):
    plan = {"training.lr": 0.02} | (plan or {})
    return panmesh.simulate_sites(
        sites, model=model, methods=methods, rounds=rounds, plan=plan, **more
    )


def reported(result, metric="accuracy", method=None):
    method = method or result.plan.method
    return np.mean([row[metric] for row in result.scores if row["method"] == method])


def pretrained(module, x, y, loss, steps=300):
    optimiser = torch.optim.Adam(module.parameters(), 0.05)
    for _ in range(steps):
        optimiser.zero_grad()
        loss(module(x), y).backward()
        optimiser.step()
    return module


class Calls(nn.Module):
    """Some layers, and a function of them and the inputs as `forward`."""

    def __init__(self, function, *layers):
        super().__init__()
        self.function = function
        self.layers = nn.ModuleList(layers)

    def forward(self, *inputs):
        return self.function(*self.layers, *inputs)
