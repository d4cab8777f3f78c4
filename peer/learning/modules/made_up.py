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
import numpy.typing as npt
import torch

from peer.base.code_probe import MadeUpInput
from peer.data.dataset.fields import Field
from peer.learning.learner import Manifest, Vector

_SWEEPS: Final = ((1e-4, 1.0), (1.0, 1e2), (1e2, 1e4), (1e4, 1e6), (-1.0, -1e3))
"""From its first row to its last, a batch's floats go through one of these ranges. Nothing tells
the scale of the real inputs, and far from it a module may give the same whatever its code is."""
BATCHES: Final = 1 + len(_SWEEPS)
MUTED_BATCHES: Final = (2, 3)
"""These are given a second time, to `muted` weights."""
_LONGEST: Final = 255
_JIGGLES: Final = 1 + 1e-6 * np.random.RandomState(0).choice([-1, 1], 4099)
_SENTENCES: Final = ("a made up text", "and this is another, longer one")
_Array = npt.NDArray[Any]


def has_whole_numbers(field: Field) -> bool:
    """Tell whether an input has whole numbers whose range nothing but the module knows."""
    return "int" in field.dtype and field.name != "attention_mask"


def made_up_batch(
    fields: Sequence[Field], input: MadeUpInput, number: int, *, is_jiggled: bool = False
) -> dict[str, Any]:
    """Return the inputs [rows, *shape] of the batch with a `number` below `BATCHES`, by name."""
    batch: dict[str, Any] = {}
    parts = zip(fields, input.shapes, input.below, strict=True)
    for place, (field, shape, below) in enumerate(parts):
        if field.dtype == "object":
            batch[field.name] = [_SENTENCES[row % 2] for row in range(input.rows)]
            continue
        dtype = getattr(torch, field.dtype)
        generator = np.random.RandomState([number, place])
        if dtype.is_floating_point or dtype.is_complex:
            values = _floats(generator.random_sample((input.rows, *shape)), number)
            values = jiggled(values) if is_jiggled else values
        else:
            values = _whole_numbers(generator, (input.rows, *shape), below)
        batch[field.name] = torch.from_numpy(values).to(dtype)
    return batch


def _floats(draws: _Array, number: int) -> _Array:
    """Return standardised numbers for the first batch, and else a sweep, of draws from 0 to 1."""
    if not number:
        return np.asarray(4 * draws - 2)
    first, last = _SWEEPS[number - 1]
    rows = np.arange(len(draws)).reshape(-1, *[1] * (draws.ndim - 1))
    return np.asarray(first * (last / first) ** ((rows + draws) / len(draws)))


def _whole_numbers(generator: np.random.RandomState, shape: tuple[int, ...], below: int) -> _Array:
    """Return numbers that can pass for lengths, tokens, masks or pixels."""
    if len(shape) == 1:  # torch packs sequences only if their lengths are positive, and fall
        longest = min(below - 1, _LONGEST)
        lengths = np.ceil(generator.random_sample(shape) * longest).astype(np.int64)
        return np.sort(lengths)[::-1].copy()
    numbers = (generator.random_sample(shape) * below).astype(np.int64)
    # The special tokens of a vocabulary, such as its padding, are among its first or its last.
    special = ((generator.random_sample(shape) * 12).astype(np.int64) - 4) % below
    numbers = np.where(generator.random_sample(shape) < 0.3, special, numbers)
    numbers[:, 0] = below - 1  # no mask hides a whole sample
    numbers[-1, max(1, 3 * shape[1] // 4) :] = 0  # the last sample ends in padding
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
        if entry.trainable:
            tensor[...] = made_up_tensor(entry.name, entry.shape)
        # Statistics begin as all zeros or all ones. Other buffers are tables of the code.
        elif tensor.min() == tensor.max():
            tensor += 0.2 + 0.1 * _draws(entry.name, entry.shape)
    return vector


def made_up_tensor(name: str, shape: tuple[int, ...]) -> _Array:
    """Return the made-up values of a trained tensor."""
    draws = _draws(name, shape)
    if len(shape) > 1:
        return draws * math.sqrt(3 * shape[0] / max(1, draws.size))  # keeps the variance
    return 0.1 * draws if "bias" in name else 1 + 0.3 * draws  # a gain, as in a normalisation


def _draws(name: str, shape: tuple[int, ...]) -> _Array:
    return np.asarray(np.random.RandomState(zlib.crc32(name.encode())).uniform(-1, 1, shape))


def muted(manifest: Manifest, model: Vector) -> Vector:
    """Return `model` [e] with a hundredth of its first tensor. Where inputs have several units, a
    made-up one is far off in some, and would saturate the first layer for all the others."""
    vector = model.copy()
    vector[: manifest.entries[0].size] *= 0.01
    return vector


def jiggled(values: _Array) -> _Array:
    """Return floats that differ from `values` by some ten times the rounding of float32."""
    factors = np.resize(_JIGGLES.astype(values.dtype), values.shape)
    factors *= values
    return factors
