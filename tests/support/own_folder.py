"""A folder with a user's module, step, task and data, as docker-compose.yml mounts it."""

from __future__ import annotations

from pathlib import Path

import numpy as np

CODE = """\
import numpy as np
import torch
from own_sizes import HIDDEN
from torch import nn

from panmesh import Task


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.mine = nn.Sequential(nn.Linear(8, HIDDEN), nn.ReLU(), nn.Linear(HIDDEN, 2))

    def forward(self, x):
        return self.mine(x)


class Smooth(Task):
    targets = "classes"

    def loss(self, outputs, labels):
        return nn.functional.cross_entropy(outputs, labels, label_smoothing=0.1, reduction="none")


def step(module, batches, t):
    if t == 2:
        print("own step in round 2")
    optimiser = torch.optim.SGD(module.parameters(), lr=0.3)
    for x, y in batches:
        optimiser.zero_grad()
        nn.functional.cross_entropy(module(x), y).backward()
        optimiser.step()


def load(index):
    with np.load(f"site-{index}.npz") as site:
        return site["x"], site["y"]
"""

LIGHTNING = """\
import lightning
import torch
from own_net import Net, load
from torch.utils.data import DataLoader, TensorDataset


class Lit(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.net = Net()

    def training_step(self, batch, _):
        return torch.nn.functional.cross_entropy(self.net(batch[0]), batch[1])

    def validation_step(self, batch, _):
        self.log("val_loss", self.training_step(batch, _))

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), lr=0.3)


def loaders(index):
    x, y = map(torch.tensor, load(index))
    return tuple(DataLoader(TensorDataset(x[i::3], y[i::3]), batch_size=20) for i in range(3))


def evaluate(module, loader):
    hits = torch.cat([module(x).argmax(1) == y for x, y in loader]).float().mean().item()
    return {"hits": hits, "misses": 1 - hits}
"""


def write_folder(folder: Path, sites: int) -> Path:
    """Write own_net.py, a module that it imports, and site-0.npz and so on; return the folder."""
    folder.mkdir()
    (folder / "own_net.py").write_text(CODE, encoding="utf-8")
    (folder / "own_sizes.py").write_text("HIDDEN = 16\n", encoding="utf-8")
    for index in range(sites):
        x = np.random.default_rng(index).normal(size=(300, 8)).astype(np.float32)
        np.savez(folder / f"site-{index}.npz", x=x, y=(x[:, 0] > x[:, 1]).astype(int))
    for path in (folder, *folder.iterdir()):
        path.chmod(0o755)
    return folder
