"""A user's code: a network of 5 MB, its step, and each site's images.

The benchmark copies this file beside the processes, and names the images' folder in `SAMPLES`.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import torch
from safetensors.torch import load_file
from torch import Tensor, nn
from torch.utils.data import DataLoader, TensorDataset


def network() -> nn.Module:
    """Return a classifier of images [m, 1, 28, 28]."""
    hidden = [nn.Linear(784, 1024), nn.ReLU(), nn.Linear(1024, 432), nn.ReLU()]
    return nn.Sequential(nn.Flatten(), *hidden, nn.Linear(432, 10))


def loaders(site: int) -> tuple[DataLoader[Any], DataLoader[Any]]:
    """Return a site's training and test images."""
    own = load_file(Path(os.environ["SAMPLES"], f"site-{site}.safetensors"))
    training = TensorDataset(own["train_x"], own["train_y"])
    test = TensorDataset(own["test_x"], own["test_y"])
    return DataLoader(training, 32, shuffle=True), DataLoader(test, 500)


def step(module: nn.Module, batches: Iterable[list[Tensor]], _t: int) -> None:
    """Train for one epoch by SGD with momentum."""
    optimiser = torch.optim.SGD(module.parameters(), 0.03, momentum=0.9)
    for x, y in batches:
        optimiser.zero_grad()
        torch.autograd.backward(nn.functional.cross_entropy(module(x), y))
        optimiser.step()
