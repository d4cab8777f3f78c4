"""Made-up inputs and weights for a user's module, which are the same on every machine.

Stored probes depend on every number here, so none of them may ever change. That is also why they
come from `RandomState`, whose draws numpy has promised to keep.
"""

from __future__ import annotations

import math
import zlib
from collections.abc import Sequence
from typing import Any, Final

import numpy as np
import torch

from peer.base.code_probe import MadeUpInput
from peer.data.dataset.fields import Field
from peer.learning.learner import Manifest, Vector

RANGES: Final = ((-2.0, 2.0), (0.0, 1.0), (0.0, 200.0))
"""The floats of each batch. Nothing tells the scale of the real inputs, and a change such as a new
clipping shows only at one."""
ROWS: Final = 2
"""Samples of a batch. A module may squeeze away the axis of a single one."""
_SENTENCES: Final = ("a made up text", "and this is another, longer one")


def made_up_batch(fields: Sequence[Field], input: MadeUpInput, number: int) -> dict[str, Any]:
    """Return the inputs [ROWS, *shape] of the batch with a `number` in `RANGES`, by name."""
    batch: dict[str, Any] = {}
    for place, (field, shape) in enumerate(zip(fields, input.shapes, strict=True)):
        if field.dtype == "object":
            batch[field.name] = list(_SENTENCES)
            continue
        dtype = getattr(torch, field.dtype)
        draws = np.random.RandomState([number, place]).random_sample((ROWS, *shape))
        if dtype.is_floating_point or dtype.is_complex:
            low, high = RANGES[number]
            values = low + (high - low) * draws
        elif dtype == torch.bool or field.name == "attention_mask":
            values = _whole_numbers(draws, 2)
        else:
            values = _whole_numbers(draws, input.below)
        batch[field.name] = torch.from_numpy(values).to(dtype)
    return batch


def _whole_numbers(draws: np.ndarray[Any, Any], below: int) -> np.ndarray[Any, Any]:
    """Return numbers that can pass for lengths, tokens, masks or pixels."""
    if draws.ndim == 1:  # torch packs sequences only if their lengths are positive, and fall
        return np.array([min(3, below - 1), min(1, below - 1)])
    numbers = (draws * below).astype(np.int64)
    numbers[:, 0] = below - 1  # no mask hides a whole sample
    numbers[-1, max(1, 3 * draws.shape[1] // 4) :] = 0  # the last sample ends in padding
    return numbers


def made_up_weights(manifest: Manifest, initial: Vector) -> Vector:
    """Return weights [e] under which every layer acts, whatever the code's `initial` ones [e] are.

    Initial weights would not do: a layer that begins at zero hides all that comes before it.
    """
    vector = initial.copy()
    tensors = manifest.unflatten(vector)
    for entry in manifest.entries:
        tensor = tensors[entry.name]
        if not tensor.size:
            continue
        draws = np.random.RandomState(zlib.crc32(entry.name.encode())).uniform(-1, 1, entry.shape)
        if not entry.trainable:
            # Statistics begin as all zeros or all ones. Other buffers are tables of the code.
            if tensor.min() == tensor.max():
                tensor += 0.2 + 0.1 * draws
        elif tensor.ndim > 1:
            tensor[...] = draws * math.sqrt(3 * len(tensor) / tensor.size)  # keeps the variance
        elif "bias" in entry.name:
            tensor[...] = 0.1 * draws
        else:  # a gain, as that of a normalisation
            tensor[...] = 1 + 0.3 * draws
    return vector


def jiggled(model: Vector) -> Vector:
    """Return weights [e] that differ from `model` [e] by some ten times their rounding."""
    factors = 1 + 1e-6 * np.random.RandomState(0).choice([-1, 1], 4099)
    nearby: Vector = model * np.resize(factors.astype(np.float32), model.shape)
    return nearby
