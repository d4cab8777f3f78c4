"""Tensors that repeat a part of a checkpoint's model, as a blend's federated network does.

A file has only their places in the model, which spares the disk one model at each renewal.
"""

from __future__ import annotations

import math
from typing import Final, NamedTuple

import numpy as np

from peer.learning.learner import LocalState, Vector

_FEWEST_VALUES: Final = 256
"""A smaller tensor is not worth a search."""
_MOST_TRIES: Final = 16
"""A model full of zeros would offer too many places to compare."""


class Slice(NamedTuple):
    """Where a tensor begins in the model's vector, and its shape."""

    start: int
    shape: tuple[int, ...]

    def of(self, model: Vector) -> Vector:
        """Return a copy of the tensor."""
        return model[self.start : self.start + math.prod(self.shape)].reshape(self.shape).copy()


def slices_of(model: Vector, tensors: LocalState) -> dict[str, Slice]:
    """Return the places of the tensors that a contiguous `model` [e] holds bit for bit."""
    model_bits = model.view(np.uint32)
    found = {}
    for name, tensor in tensors.items():
        if tensor.dtype != np.float32 or tensor.size < _FEWEST_VALUES:
            continue
        bits = tensor.ravel().view(np.uint32)
        for start in np.flatnonzero(model_bits == bits[0])[:_MOST_TRIES]:
            if np.array_equal(model_bits[start : start + bits.size], bits):
                found[name] = Slice(int(start), tensor.shape)
                break
    return found
