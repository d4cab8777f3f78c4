"""Steps whose schedules end, a measure and loaders, as the owners of devices write them."""

import zlib

import torch
from torch import nn
from torch.nn import functional
from torch.optim import lr_scheduler
from torch.utils.data import DataLoader, TensorDataset

ROUNDS = 10
"""The schedules are written for so many."""
_RATE = 0.05


def network():
    return nn.Sequential(nn.Flatten(), nn.Linear(6, 8), nn.Tanh(), nn.Linear(8, 3))


def loader(name, count, size=32):
    """Return signals [2, 3] of three classes."""
    y = torch.arange(count) % 3
    draw = torch.Generator().manual_seed(zlib.crc32(name.encode()) + count)
    x = torch.randn(count, 6, generator=draw) + 2.5 * functional.one_hot(y, 6)
    return DataLoader(TensorDataset(x.reshape(count, 2, 3), y), size)


def loaders(name):
    return loader(name, 96, 48), loader(name, 90, 90), loader(name, 60, 60)


def hits(module, batches):
    with torch.no_grad():
        return torch.cat([module(x).argmax(1) == y for x, y in batches]).float()


def evaluate(module, batches):
    return {"accuracy": hits(module, batches)}


def train(module, batches, after_batch=lambda: None, shift=0):
    for x, y in batches:
        module.optimiser.zero_grad()
        functional.cross_entropy(module(x), (y + shift) % 3).backward()
        module.optimiser.step()
        after_batch()


def _adam(module):
    module.optimiser = torch.optim.Adam(module.parameters(), _RATE)
    return module.optimiser


def falling(module, batches, t):
    if t == 1:
        module.schedule = lr_scheduler.StepLR(_adam(module), ROUNDS // 2)
    train(module, batches)
    module.schedule.step()


def one_cycle(module, batches, t):
    if not hasattr(module, "optimiser"):
        steps = ROUNDS * len(batches)
        module.schedule = lr_scheduler.OneCycleLR(_adam(module), 2 * _RATE, total_steps=steps)
    train(module, batches, module.schedule.step)


def table(module, batches, t):
    if t == 1:
        _adam(module)
    rates = [_RATE * (1 - done / ROUNDS) for done in range(ROUNDS)]
    module.optimiser.param_groups[0]["lr"] = rates[t - 1]
    train(module, batches)


def rising_again(module, batches, t):
    if t == 1:
        module.schedule = lr_scheduler.CosineAnnealingLR(_adam(module), ROUNDS)
    train(module, batches)
    module.schedule.step()


def cycling():
    """Return a LightningModule with the schedule of `one_cycle`."""
    import lightning

    class Cycling(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.layers = network()

        def forward(self, x):
            return self.layers(x)

        def training_step(self, batch, _):
            return functional.cross_entropy(self(batch[0]), batch[1])

        def configure_optimizers(self):
            optimiser = torch.optim.Adam(self.parameters())
            steps = self.trainer.estimated_stepping_batches
            schedule = lr_scheduler.OneCycleLR(optimiser, 2 * _RATE, total_steps=steps)
            return [optimiser], [{"scheduler": schedule, "interval": "step"}]

    return Cycling()


def ruining(module, batches, t):
    """It learns wrong labels after its rounds."""
    if t == 1:
        _adam(module)
    train(module, batches, shift=t > ROUNDS)
