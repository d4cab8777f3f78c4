import torch
from sklearn.datasets import load_digits
from torch import nn
from torch.utils.data import TensorDataset


def network():
    return nn.Sequential(nn.Flatten(), nn.Linear(64, 32), nn.ReLU(), nn.Linear(32, 10))


def samples():
    digits = load_digits()
    images = torch.tensor(digits.images[:, None] / 16).float()
    return TensorDataset(images, torch.tensor(digits.target))
