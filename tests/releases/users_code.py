"""The code that users of releases wrote, and its samples.

For 0.6.0 they wrote modules, a training step, a LightningModule and a Flower app. For 0.7.0 they
added a measure, a step that sets attributes, a `validation_step`, an algorithm, and an app with
arrays in `context.state`.

Archives and recorded answers depend on these texts, so add to them and change none.
"""

from pathlib import Path

import numpy as np
import torch
from torch.utils.data import DataLoader, TensorDataset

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
_MEASURED = '''import torch
from torch import nn


class Scaled(nn.Sequential):
    """It answers rightly only with the attributes that `step` sets."""

    def __init__(self):
        super().__init__(nn.Flatten(), nn.Linear(8, 6), nn.Tanh(), nn.Linear(6, 2))
        self.scale = None
        self.rounds = []

    def forward(self, x):
        return super().forward(x if self.scale is None else x / self.scale)


class Large(Scaled):
    """Its weights fill more than 1 MiB. Most are never trained, so an archive of them is small."""

    def __init__(self):
        super().__init__()
        self.table = nn.Parameter(torch.zeros(70_000, 4))

    def forward(self, x):
        return super().forward(x + self.table[-2:])


def step(module, loader, t):
    if not hasattr(module, "optimiser"):
        module.optimiser = torch.optim.Adam(module.parameters(), lr=0.05)
        module.scale = 2 * torch.cat([x for x, _ in loader]).std(0)
    module.rounds.append(t)
    for x, y in loader:
        module.optimiser.zero_grad()
        nn.functional.cross_entropy(module(x), y, label_smoothing=0.1).backward()
        module.optimiser.step()


@torch.no_grad()
def evaluate(module, loader):
    outputs = torch.cat([module(x) for x, _ in loader])
    labels = torch.cat([y for _, y in loader])
    return {
        "hits": (outputs.argmax(1) == labels).float(),
        "surprise": nn.functional.cross_entropy(outputs, labels, reduction="none"),
    }
'''
_VALIDATED = """from torch import nn

from released_lightning import Lit


class Validated(Lit):
    def validation_step(self, batch, batch_idx):
        x, y = batch
        self.log("surprise", nn.functional.cross_entropy(self(x), y))
"""
_PERSONAL_APP = """import numpy as np
from flwr.app import ArrayRecord, Message, MetricRecord, RecordDict
from flwr.clientapp import ClientApp
from flwr.serverapp import ServerApp
from flwr.serverapp.strategy import FedAvg

client, server = ClientApp(), ServerApp()


def samples(context, part, count):
    site = context.node_config["partition-id"]
    x = np.random.default_rng([site, part]).normal(size=(count, 6))
    return x, x @ [2, -1, 1, 1, -2, 1] + site > 0


def own_bias(context):
    (bias,) = context.state.setdefault("bias", ArrayRecord([np.zeros(1)])).to_numpy_ndarrays()
    return bias


@client.train()
def train(message, context):
    (w,) = message.content["arrays"].to_numpy_ndarrays()
    x, y = samples(context, 0, 12)
    errors = 1 / (1 + np.exp(-x @ w - own_bias(context))) - y
    context.state["bias"] = ArrayRecord([own_bias(context) - errors.mean()])
    arrays = ArrayRecord([w - errors @ x / len(y)])
    metrics = MetricRecord({"num-examples": len(y)})
    return Message(RecordDict({"arrays": arrays, "metrics": metrics}), reply_to=message)


@client.evaluate()
def evaluate(message, context):
    (w,) = message.content["arrays"].to_numpy_ndarrays()
    x, y = samples(context, 1, 200)
    margins = (x @ w + own_bias(context)) * (2 * y - 1)
    loss, accuracy = np.logaddexp(0, -margins).mean(), (margins > 0).mean()
    metrics = MetricRecord({"loss": loss, "accuracy": accuracy, "num-examples": len(y)})
    return Message(RecordDict({"metrics": metrics}), reply_to=message)


@server.main()
def main(grid, context):
    FedAvg().start(grid, ArrayRecord([np.zeros(6)]), context.run_config["num-server-rounds"])
"""
_ALGORITHM = '''import numpy as np

from panmesh import Algorithm, method


@method("released-momentum")
class Momentum(Algorithm):
    """It keeps an array, a number and a dict between the rounds."""

    def start(self, now):
        self.move = np.zeros_like(now.model)
        self.share = 0.8
        self.heard = {}

    def send(self, now):
        return {j: {"model": now.trained, "t": now.t} for j in now.receivers}

    def mix(self, now, received):
        for j in received:
            self.heard[j] = self.heard.get(j, 0) + 1
        mean = now.average(now.trained, {j: message["model"] for j, message in received.items()})
        self.share /= 1 + 0.1 * sum(self.heard.values())
        model = mean + self.share * self.move
        self.move = model - now.model
        return model
'''
_FILES = {
    "released_modules.py": _MODULES,
    "released_lightning.py": _LIGHTNING,
    "released_measured.py": _MEASURED,
    "released_validated.py": _VALIDATED,
    "released_algorithm.py": _ALGORITHM,
    "app/pyproject.toml": _PROJECT,
    "app/released_app.py": _APP,
    "personal/pyproject.toml": _PROJECT.replace("released_app", "released_personal"),
    "personal/released_personal.py": _PERSONAL_APP,
}


def write_code(folder=Path()):
    """Write the modules into a folder, and the Flower apps into `app` and `personal` there."""
    for name, text in _FILES.items():
        (folder / name).parent.mkdir(exist_ok=True)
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


def loaders(site):
    """Return a site's loaders of signals for training, validation and the test."""
    parts = (samples("signals", [site, part], count) for part, count in enumerate((40, 20, 30)))
    return tuple(DataLoader(TensorDataset(*map(torch.from_numpy, part)), 10) for part in parts)


def write_samples(file, kind, seed, count=60):
    """Write `samples` as an npz file."""
    x, y = samples(kind, seed, count)
    np.savez(file, x=x, y=y)
