"""A project with a dependency of its own: a module, its data, its training and its evaluation."""

import numpy as np
import torch
from einops.layers.torch import Rearrange
from sklearn.datasets import load_digits
from sklearn.metrics import cohen_kappa_score
from torch import nn
from torch.utils.data import DataLoader, TensorDataset


def network() -> nn.Module:
    patches = Rearrange("batch (rows h) (columns w) -> batch (rows columns) (h w)", h=4, w=4)
    return nn.Sequential(patches, nn.Linear(16, 16), nn.ReLU(), nn.Flatten(), nn.Linear(64, 10))


def samples(site: int) -> dict[str, np.ndarray]:
    """Return the images and labels of site 0 to 7."""
    digits = load_digits()
    return {"x": digits.images[site::8] / 16, "y": digits.target[site::8]}


def loaders(site: int) -> tuple[DataLoader, ...]:
    return split(samples(site))


def fetched(site: int) -> tuple[DataLoader, ...]:
    """Return the loaders of the file that fetch.py has written in a pod."""
    return split(np.load(f"/data/site-{site}.npz"))


def split(arrays: dict[str, np.ndarray]) -> tuple[DataLoader, ...]:
    """Return training, validation and test data. Sixty images are too few to learn from alone."""
    x, y = torch.tensor(arrays["x"]).float(), torch.tensor(arrays["y"])
    parts = (np.s_[:60], np.s_[60:90], np.s_[90:])
    return tuple(DataLoader(TensorDataset(x[part], y[part]), batch_size=10) for part in parts)


def train(module: nn.Module, loader: DataLoader, _t: int) -> None:
    optimiser = torch.optim.Adam(module.parameters(), lr=0.01)
    for images, labels in loader:
        optimiser.zero_grad()
        nn.functional.cross_entropy(module(images), labels).backward()
        optimiser.step()


@torch.no_grad()
def evaluate(module: nn.Module, loader: DataLoader) -> dict[str, float]:
    images, labels = map(torch.cat, zip(*loader, strict=True))
    scores = module(images)
    loss = nn.functional.cross_entropy(scores, labels).item()
    return {"kappa": cohen_kappa_score(labels, scores.argmax(1)), "loss": loss}
