"""The one task of all cells: noisy signals of four classes, at sites that may label them otherwise.

`PROMISES_SEED=1 pytest -m '' tests/promises` tries other samples, weights and orders of events.
"""

import os
from typing import NamedTuple

import numpy as np
import torch

SEED = int(os.environ.get("PROMISES_SEED", "0"))
CLASSES = 4
SHAPE = (2, 8)
"""Flat vectors would count as a table, and get trees that no other kind of code has."""
FEATURES = 16
BATCH = 32
_CENTRES = 3.2 * np.linalg.qr(np.random.default_rng(SEED).normal(size=(FEATURES, CLASSES)))[0].T
"""They are so far apart that the best possible accuracy is about 97 %."""


class Samples(NamedTuple):
    """Inputs [m, *SHAPE] and their labels [m]."""

    x: torch.Tensor
    y: torch.Tensor


class Site(NamedTuple):
    """All samples of a site. A column without a validation loader leaves `validation` unused."""

    train: Samples
    validation: Samples
    test: Samples


def draw(key, count, shift=0):
    """Return the samples of a `key`, which is a list of numbers. `shift` is added to the labels."""
    y = np.arange(count) % CLASSES
    x = _CENTRES[y] + np.random.default_rng([SEED, *key]).normal(size=(count, FEATURES))
    return Samples(torch.tensor(x).float().reshape(-1, *SHAPE), torch.tensor((y + shift) % CLASSES))


def site(number, *, shift=0, validation=32, tests=100):
    """Return a site with samples of its own."""
    counts = 64, validation, tests
    return Site(*(draw([number, part], count, shift) for part, count in enumerate(counts)))


def alike_sites():
    """Return two sites that agree on the labels."""
    return [site(0), site(1)]


def conflicting_sites(count):
    """Return sites of which every second one numbers the classes otherwise."""
    return [site(number, shift=number % 2) for number in range(count)]


def sites_with_the_same_samples():
    """Return two sites that can learn nothing from each other. Only their held-out samples differ,
    and they have enough of these to tell a false gain from chance."""
    sites = [site(number, validation=200, tests=400) for number in range(2)]
    return [sites[0], sites[1]._replace(train=sites[0].train)]
