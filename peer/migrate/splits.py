"""The split of a device's samples, as releases up to 0.3.0 drew it, and `#version` up to 0.8.0.

That *plain* split took each sample by itself, with no regard to subjects, copies and time. It is
drawn once more for a state that has one, and is then stored as the state's sides. The numbers of
the generators' purposes never change.
"""

from __future__ import annotations

from typing import Any

import numpy as np
from numpy.typing import NDArray

from peer.base.rng import Purpose, generator

Array = NDArray[Any]


def is_outdated(train: Array, test: Array) -> bool:
    """Tell whether the stored keys of a plain split leave open which sample is on which side.

    Up to release 0.8.0, samples with equal inputs had one key, whatever their labels. That was
    enough while the split was drawn at each start.
    """
    keys = np.concatenate([train, test])
    return len(np.unique(keys)) < len(keys)


def held_out(y: Array, group: Array, share: float, seed: int) -> Array:
    """Return which samples [m] of these classes and groups are for testing."""
    total = len(y)
    count = min(max(1, round(share * total)), total - 1)
    strata = group * (int(y.max()) + 1) + y
    order = generator(seed, Purpose.TEST_SPLIT).permutation(total)
    order = order[np.argsort(strata[order], kind="stable")]
    held = np.zeros(total, dtype=bool)
    held[order[(2 * np.arange(count) + 1) * total // (2 * count)]] = True
    return held


def trained_on(group: Array, most: int | None, shard: tuple[int, int] | None, seed: int) -> Array:
    """Return the places of the training samples [m], of these groups, that are left by a limit of
    `most` in each group and by a `shard` (i, n)."""

    def shuffled(places: Array) -> Array:
        return generator(seed, Purpose.PARTITION).permutation(places)

    parts = [shuffled(np.flatnonzero(group == number))[:most] for number in np.unique(group)]
    places = np.sort(np.concatenate(parts))
    if shard is None:
        return places
    index, count = shard
    start, end = (part * len(places) // count for part in (index, index + 1))
    return np.sort(shuffled(places)[start:end])
