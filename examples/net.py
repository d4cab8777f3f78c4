import torch
from sklearn.datasets import load_digits
from torch import nn
from torch.utils.data import DataLoader, TensorDataset


class Net(nn.Sequential):
    def __init__(self, _shape: tuple[int, ...], classes: int) -> None:
        super().__init__(nn.Conv2d(1, 8, 3), nn.ReLU(), nn.Flatten(), nn.Linear(288, classes))


def loaders(site: int) -> tuple[DataLoader, DataLoader]:
    """Return the training and test data of site 0 to 7. Odd sites name the digits differently."""
    digits = load_digits()
    x = torch.tensor(digits.images[site::8, None] / 16).float()
    y = torch.tensor(digits.target[site::8] + site % 2) % 10
    return DataLoader(TensorDataset(x[:100], y[:100])), DataLoader(TensorDataset(x[100:], y[100:]))
