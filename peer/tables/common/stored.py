"""Checks of models from sums that come from a file, or from another member."""

from __future__ import annotations

from collections.abc import Mapping

import numpy as np

from peer.masking.requests import Numbers
from peer.tables.common.trees import ROUNDS

_WEIGHTS = ("linear", "deviation", "start", "values")
_LARGEST_WEIGHT = 1e3


def rounds_in(tensors: Mapping[str, Numbers]) -> int:
    """Return the rounds of the trees among `tensors`, or the nearest number that is possible."""
    return min(ROUNDS, max((1, *tensors["feature"].shape[:1])))


def check_tensors(
    tensors: Mapping[str, Numbers], expected: Mapping[str, tuple[str, tuple[int, ...]]], inputs: int
) -> None:
    """Raise ValueError unless `tensors` have the `expected` types and shapes by name, and the
    values of a model of so many inputs."""
    if {name: (array.dtype.name, array.shape) for name, array in tensors.items()} != expected:
        raise ValueError("common models of another shape")
    nothing = np.zeros(0)
    feature = tensors.get("feature", nothing)
    is_finite = all(np.isfinite(array).all() for array in tensors.values())
    is_bounded = all(
        (abs(tensors.get(name, nothing)) <= _LARGEST_WEIGHT).all() for name in _WEIGHTS
    )
    if not (is_finite and is_bounded) or ((feature < 0) | (feature >= inputs)).any():
        raise ValueError("common models with impossible values")
