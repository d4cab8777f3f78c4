"""Seeds the global generators that a user's code may draw from: torch's, numpy's and Python's."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import contextmanager

import numpy as np
import torch

from peer.base.rng import GLOBAL_RNG, generators_kept
from peer.compute.surroundings import seed_torch, torch_generators_kept


@contextmanager
def seeded(number: int) -> Iterator[None]:
    """Seed the generators for a block, and give them their state back after it.

    Only one thread is in such a block at a time, which a Dataset that seeks in a file needs, too.
    """
    with GLOBAL_RNG, torch_generators_kept(), generators_kept():
        reseed(number)
        yield


def reseed(number: int) -> None:
    """Seed the generators anew, within `seeded`."""
    seed_torch(number)
    np.random.seed(number)
    random.seed(number)


def next_draws() -> tuple[float, ...]:
    """Return a number of each generator, which tells whether anybody has drawn from it."""
    return float(torch.rand((), dtype=torch.float64)), np.random.random(), random.random()
