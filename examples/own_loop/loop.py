import torch
from sklearn.datasets import load_digits
from torch import nn
from torch.utils.data import DataLoader, TensorDataset


def network() -> nn.Module:
    return nn.Sequential(nn.Linear(64, 64), nn.ReLU(), nn.Linear(64, 10))


def loaders(site: int) -> tuple[DataLoader, ...]:
    """Return the training, validation and test loaders of site 0, 1 or 2."""
    x, y = load_digits(return_X_y=True)
    x, y = torch.tensor(x[site::3] / 16).float(), torch.tensor(y[site::3])
    parts = slice(0, 30), slice(30, 90), slice(90, None)
    return tuple(DataLoader(TensorDataset(x[part], y[part]), batch_size=10) for part in parts)


def train(module: nn.Module, loader: DataLoader, t: int) -> None:
    """Train for one epoch, that of round t."""
    if t == 1:
        module.optimiser = torch.optim.Adam(module.parameters(), lr=0.01)
    for x, y in loader:
        module.optimiser.zero_grad()
        nn.functional.cross_entropy(module(x), y).backward()
        module.optimiser.step()


@torch.no_grad()
def evaluate(module: nn.Module, loader: DataLoader) -> dict[str, torch.Tensor]:
    """Return for each sample whether its class is found."""
    return {"accuracy": torch.cat([module(x).argmax(1) == y for x, y in loader])}
