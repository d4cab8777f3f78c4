"""Which samples are for training and which are held out, and shards of them."""

from __future__ import annotations

import numpy as np
import numpy.typing as npt

from peer.base.rng import Purpose, generator
from peer.data.dataset.dataset import Array, Labels
from peer.errors import UserError

DEFAULT_TEST = 0.2


def take(samples: tuple[Array, Labels], chosen: Labels) -> tuple[Array, Labels]:
    """Return the chosen samples, inputs [n, *shape] and labels [n]."""
    x, y = samples
    return x[chosen], y[chosen]


def split(y: Labels, group: Labels, fraction: float, seed: int, name: str) -> tuple[Labels, Labels]:
    """Return indices (train, test): every group's and class's share, to one sample."""
    if len(y) < 2:
        raise UserError(f"{name} has one sample only: none is left to test on")
    count = min(max(1, round(fraction * len(y))), len(y) - 1)
    kinds = group * (int(y.max()) + 1) + y
    return stratified(kinds, count, generator(seed, Purpose.TEST_SPLIT))


def split_items(
    item: Labels, group: Labels, fraction: float, seed: int, name: str
) -> tuple[Labels, Labels]:
    """Return indices (train, test) of samples: every group's share of items, each item whole."""
    _, first, number = np.unique(item, return_index=True, return_inverse=True)
    parts = split(np.zeros_like(first), group[first], fraction, seed, name)
    train, test = (np.flatnonzero(np.isin(number, part)) for part in parts)
    return train, test


def stratified(
    y: Labels, count: int, rng: np.random.Generator
) -> tuple[npt.NDArray[np.int64], npt.NDArray[np.int64]]:
    """Return indices (rest, chosen): `count` of `y` [m], each class's share to one sample.

    Systematic sampling: evenly spaced places of the shuffled samples sorted by class.
    """
    order = rng.permutation(len(y))
    # Small integers are sorted in linear time.
    ranks = np.argsort(y.astype(np.min_scalar_type(y.max()))[order], kind="stable")
    places = (2 * np.arange(count) + 1) * len(y) // (2 * count)
    chosen = np.zeros(len(y), dtype=bool)
    chosen[order[ranks[places]]] = True
    return np.flatnonzero(~chosen), np.flatnonzero(chosen)


def shard_indices(m: int, shard: tuple[int, int], seed: int, name: str) -> Labels:
    """Return contiguous share i of n of m shuffled training samples; shares do not overlap."""
    i, n = shard
    if n > m:
        raise UserError(f"{name} has {m} training samples: too few for {n} shards")
    order = generator(seed, Purpose.PARTITION).permutation(m)
    return np.sort(order[i * m // n : (i + 1) * m // n])
