"""Code that the devices of tests name by import paths."""

import torch
from torch.nn import functional
from torch.utils import data

from tests.own_code.opaque import programs
from tests.own_code.opaque.programs import hits, site

HERE = __name__
CODE = {
    "model": f"{programs.__name__}:network",
    "train": f"{HERE}:counting",
    "evaluate": f"{HERE}:named",
}
TRAINING_SAMPLES = {}
"""By index, where a test changes them; None makes `loaders` fail."""


def loaders(index):
    if (count := TRAINING_SAMPLES.get(index, 48)) is None:
        raise OSError("the share is gone")
    return site(index, train=count)


def latest(index):
    """Split the 80 samples of a moving window at random."""
    first = TRAINING_SAMPLES.get(index, 0)
    window = data.Subset(programs.loader(200, index).dataset, range(first, first + 80))
    return tuple(data.DataLoader(part, 8) for part in data.random_split(window, [40, 40]))


def validated(index):
    return site(index, validates=True)


def counting(module, batches, t):
    programs.step(module, batches, t)
    module.rounds = getattr(module, "rounds", 0) + 1
    return {"rate": torch.tensor(0.02), "note": "a text"}


def named(module, batches):
    return {"hits": hits(module, batches), "rounds": getattr(module, "rounds", 0)}


def accuracy(module, batches):
    return {"accuracy": hits(module, batches)}


@torch.no_grad()
def surprise(module, batches):
    return torch.cat([functional.cross_entropy(module(x), y, reduction="none") for x, y in batches])
