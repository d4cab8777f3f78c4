"""What a user of 0.6.0 wrote: modules, a training step, a LightningModule and a Flower app.

Archives and recorded answers depend on these texts, so add to them and change none.
"""

from pathlib import Path

import numpy as np

_MODULES = '''import torch
from torch import nn


class Net(nn.Sequential):
    def __init__(self):
        super().__init__(nn.Flatten(), nn.Linear(8, 6), nn.Tanh(), nn.Linear(6, 2))


class Dividing(Net):
    def forward(self, x):
        return super().forward(x.float() / 255 - 0.5)


class Centring(Net):
    """It runs on floats of any scale, but is written for bytes."""

    def forward(self, x):
        return super().forward((x - 128.0) / 64)


class Price(nn.Sequential):
    def __init__(self, bias=True):
        super().__init__(nn.Flatten(), nn.Linear(8, 6), nn.Tanh(), nn.Linear(6, 1, bias=bias))


class PriceWithoutBias(Price):
    def __init__(self):
        super().__init__(bias=False)


def step(module, batches, t):
    if not hasattr(module, "optimiser"):
        module.optimiser = torch.optim.Adam(module.parameters(), lr=0.05)
        module.schedule = torch.optim.lr_scheduler.ExponentialLR(module.optimiser, 0.8)
    for x, y in batches:
        module.optimiser.zero_grad()
        nn.functional.cross_entropy(module(x), y, label_smoothing=0.1).backward()
        module.optimiser.step()
    module.schedule.step()
'''
_LIGHTNING = """import lightning
import torch
from torch import nn


class Lit(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.net = nn.Sequential(nn.Flatten(), nn.Linear(8, 2))

    def forward(self, x):
        return self.net(x)

    def training_step(self, batch, batch_idx):
        x, y = batch
        return nn.functional.cross_entropy(self(x), y) / (1 + self.current_epoch)

    def configure_optimizers(self):
        optimiser = torch.optim.SGD(self.parameters(), 0.1, momentum=0.9)
        return [optimiser], [torch.optim.lr_scheduler.ExponentialLR(optimiser, 0.8)]
"""
_PROJECT = """[project]
name = "released"
version = "1.0.0"

[tool.flwr.app]
publisher = "tests"
components = { serverapp = "released_app:server", clientapp = "released_app:client" }
config = { num-server-rounds = 4, lr = 0.1 }
"""
_APP = """import numpy as np
from flwr.app import ArrayRecord, ConfigRecord, Message, MetricRecord, RecordDict
from flwr.clientapp import ClientApp
from flwr.serverapp import ServerApp
from flwr.serverapp.strategy import FedAvg

client, server = ClientApp(), ServerApp()


def samples(context, part):
    x = np.random.default_rng([context.node_config["partition-id"], part]).normal(size=(40, 3))
    return x, x @ [2, -1, 1] > 0


@client.train()
def train(message, context):
    own = context.state.setdefault("own", MetricRecord({"calls": 0}))
    own["calls"] += 1
    (w,) = message.content["arrays"].to_numpy_ndarrays()
    x, y = samples(context, 0)
    errors = 1 / (1 + np.exp(-x @ w)) - y
    w = w - message.content["config"]["lr"] / own["calls"] * errors @ x / len(y)
    metrics = MetricRecord({"num-examples": len(y), "calls": own["calls"]})
    return Message(RecordDict({"arrays": ArrayRecord([w]), "metrics": metrics}), reply_to=message)


@client.evaluate()
def evaluate(message, context):
    (w,) = message.content["arrays"].to_numpy_ndarrays()
    x, y = samples(context, 1)
    margins = x @ w * (2 * y - 1)
    loss, accuracy = np.logaddexp(0, -margins).mean(), (margins > 0).mean()
    metrics = MetricRecord({"loss": loss, "accuracy": accuracy, "num-examples": len(y)})
    return Message(RecordDict({"metrics": metrics}), reply_to=message)


@server.main()
def main(grid, context):
    config = ConfigRecord({"lr": context.run_config["lr"]})
    rounds = context.run_config["num-server-rounds"]
    FedAvg().start(grid, ArrayRecord([np.zeros(3)]), rounds, train_config=config)
"""
_FILES = {
    "released_modules.py": _MODULES,
    "released_lightning.py": _LIGHTNING,
    "app/pyproject.toml": _PROJECT,
    "app/released_app.py": _APP,
}


def write_code(folder=Path()):
    """Write the modules into a folder, and the Flower app into its folder `app`."""
    (folder / "app").mkdir()
    for name, text in _FILES.items():
        (folder / name).write_text(text, encoding="utf-8")


def samples(kind, seed, count=60):
    """Return inputs [count, 2, 4] and labels [count] of "signals", "bytes" or "prices"."""
    y = np.arange(count) % 2
    x = np.random.default_rng(seed).normal(0, 0.5, (count, 2, 4)) + (2 * y - 1)[:, None, None]
    if kind == "bytes":
        return np.uint8((128 + 40 * x).clip(0, 255)), y
    if kind == "prices":
        return np.float32(x), np.float32(500 + 80 * x.mean((1, 2)))
    return np.float32(x), y


def write_samples(file, kind, seed, count=60):
    """Write `samples` as an npz file."""
    x, y = samples(kind, seed, count)
    np.savez(file, x=x, y=y)
