"""Reads the numbers in what a user's training step returns."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from numbers import Real
from typing import Any, Final

import numpy as np
import torch

from peer.base.logs import warn_once
from peer.base.names import printable
from peer.metrics.learning import MOST_RETURNED

UNNAMED: Final = "value"
_DEEPEST: Final = 3


def numbers_in(returned: Any) -> dict[str, float | None]:
    """Return by name the numbers in a dict, a tuple or a single value; None for one that is not
    finite. A flat list or array, such as of the batches' losses, counts as its mean. All else is
    left out, since a step may as well return its module."""
    numbers: dict[str, float | None] = {}
    for name, value in _named(returned, "", _DEEPEST):
        if len(numbers) == MOST_RETURNED:
            warn_once(f"only the first {MOST_RETURNED} numbers that train returns are recorded")
            break
        numbers[printable(name or UNNAMED, 64)] = value if math.isfinite(value) else None
    return numbers


def _named(given: Any, name: str, depth: int) -> Iterator[tuple[str, float]]:
    if isinstance(given, tuple):
        places = (f"{UNNAMED}_{place}" for place in range(len(given)))
        given = dict(zip(getattr(given, "_fields", places), given, strict=True))
    if isinstance(given, Mapping):
        for key, value in given.items() if depth else ():
            yield from _named(value, f"{name}.{key}" if name else str(key), depth - 1)
    elif isinstance(given, list):
        means = [_mean_of(value) for value in given]
        if means and None not in means:
            yield name, float(np.mean(np.array(means, np.float64)))
    elif (mean := _mean_of(given)) is not None:
        yield name, mean


def _mean_of(given: Any) -> float | None:
    """Return a number, or the mean of a flat array of numbers; None for anything else."""
    if isinstance(given, Real):
        return float(given)
    if isinstance(given, torch.Tensor):
        is_flat = given.layout == torch.strided and given.numel() and given.squeeze().ndim <= 1
        return float(given.detach().cpu().double().mean()) if is_flat else None
    if isinstance(given, np.ndarray) and given.dtype.kind in "fiub":
        return float(given.mean()) if given.size and given.squeeze().ndim <= 1 else None
    return None
