"""What the owners of simulated devices have written: a module, a data function and a Dataset.

All devices import this file. What they get depends on the process that calls it.
"""

import math

import numpy as np
import torch
from torch import nn

from tests.support.simulator.loop import PROCESS
from tests.support.simulator.samples import Code


class Net(nn.Module):
    """The tensors of `first` fit at any width."""

    def __init__(self, shape, outputs):
        super().__init__()
        code = PROCESS.get().code or Code()
        self.is_mirrored = code.is_mirrored
        self.first = nn.Linear(math.prod(shape), 8).requires_grad_(not code.has_frozen_layer)
        self.middle = nn.Linear(8, code.width)
        self.last = nn.Linear(code.width, outputs)
        if code.has_other_bits:
            with torch.no_grad():
                for weights in self.parameters():
                    weights[::2] += 3e-8

    def forward(self, x):
        x = x.flatten(1).flip(1) if self.is_mirrored else x.flatten(1)
        return self.last(self.middle(self.first(x).tanh()))


def read():
    """Return the samples that the calling device has now."""
    with np.load(PROCESS.get().code.samples) as arrays:
        return arrays["x"], arrays["y"]


class Recordings(torch.utils.data.Dataset):
    """The samples that a site has at each moment. A spoiled one has a further, unreadable one."""

    def __init__(self, site):
        self._site = site

    def __len__(self):
        return len(self._site.samples.y) + self._site.is_spoiled

    def __getitem__(self, number):
        if self._site.is_spoiled and number == len(self) - 1:
            raise OSError("the recording cannot be read")
        x, y = self._site.samples
        return torch.tensor(x[number]), int(y[number])
