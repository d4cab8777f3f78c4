"""Arrays of numbers as a model takes them: in the shape, scale and unit of its training."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

import numpy as np

from peer.base.logs import warn_once
from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Array
from peer.data.dataset.partition import to_inputs
from peer.data.dataset.schema import Schema
from peer.data.sources.arrays import as_array, channels_first
from peer.errors import UserError

_FAR = 20.0
_NEAR = 0.05
_FEW = 10


def without_tensors(inputs: Any) -> Any:
    """Return inputs with arrays in place of torch's tensors, also within a dict, list or tuple.
    numpy alone refuses those that have gradients, or lie on another device."""
    if hasattr(type(inputs), "detach"):
        return as_array(inputs)
    parts = inputs.values() if isinstance(inputs, Mapping) else inputs
    is_nested = isinstance(inputs, Mapping | list | tuple)
    if not is_nested or not any(hasattr(type(part), "detach") for part in parts):
        return inputs
    arrays = [*map(without_tensors, parts)]
    if isinstance(inputs, Mapping):
        return dict(zip(inputs, arrays, strict=True))
    return tuple(arrays) if isinstance(inputs, tuple) else arrays


def as_numbers(inputs: Any, what: str, hint: str) -> Array:
    """Return inputs as an array [m, ...] of numbers, with NaN for masked ones.

    Raises UserError, whose message calls them `what`, with the `hint`.
    """
    if isinstance(inputs, list) and any(map(np.ma.isMaskedArray, inputs)):
        inputs = np.ma.array(inputs)
    if np.ma.isMaskedArray(inputs) and inputs.dtype.kind in "buif" and np.ma.is_masked(inputs):
        inputs = np.ma.filled(inputs.astype(np.float64), np.nan)
    try:
        x = np.asarray(inputs)
    except (TypeError, ValueError):
        raise UserError(f"{what} are not of one shape", hint) from None
    if x.dtype.kind not in "buif" or x.ndim < 1:
        kind = x.dtype if x.ndim else type(inputs).__name__
        raise UserError(f"{what}: type {kind} and shape {x.shape} are no inputs of a model", hint)
    return x


def array_inputs(x: Array, card: ModelCard, what: str, hint: str) -> Array:
    """Return numbers x [m, ...] as the model takes them, [m, *shape].

    Bytes are scaled where the training's were, other numbers are then taken as scaled already; all
    are standardised where the training's were. Raises UserError as `as_numbers` does when they have
    another shape or scale, or are not finite.
    """
    schema = card.schema
    finite = np.isfinite(x).all(axis=tuple(range(1, x.ndim)))
    if not finite.all():
        raise UserError(f"{what}: input {int(np.argmin(finite))} (from 0) is not finite")
    if schema.text:
        return _token_ids(x, schema, what)
    is_one = x.shape == schema.shape
    if card.calling is not None and "flat" in card.calling.conversions and not is_one:
        x = x.reshape(len(x), -1)
    if x.shape[1:] != schema.shape:  # a torch Dataset's samples keep their axes in training
        x = channels_first(x)
    # One row a sample serves flat tables of images, too.
    if x.ndim == 2 and x.shape[1] == math.prod(schema.shape):
        x = x.reshape(len(x), *schema.shape)
    if x.shape[1:] != schema.shape:
        raise UserError(
            f"{what}: shape {x.shape[1:]} of one input, not {schema.shape}",
            "give a single input as a batch of one, x[None]" if is_one else hint,
        )
    if card.statistics is not None:
        x = card.statistics.apply(x if x.dtype == np.uint8 else x.astype(np.float32))
        _warn_of_unit(x, what)
        return x
    if card.calling is not None and "numbers" in card.calling.conversions:
        return to_inputs(x.astype(np.float32), 1.0)
    return to_inputs(x, _scale(x, schema, what))


def _warn_of_unit(x: Array, what: str) -> None:
    """Warn of standardised inputs x [m, *shape] whose spread is far from that of training."""
    if len(x) < _FEW:
        return
    size, spread = float(np.sqrt(np.mean(np.square(x)))), float(x.std(axis=0).max())
    if size > _FAR or spread < _NEAR:
        warn_once(
            f"{what}: far from the training inputs: after standardising they are of size "
            f"{size:.3g}, and vary by {spread:.3g} at most, where 1 is usual; are they in the same "
            "unit?"
        )


def _token_ids(x: Array, schema: Schema, what: str) -> Array:
    if x.shape[1:] != schema.shape:
        raise UserError(f"{what}: shape {x.shape[1:]} of one input, not {schema.shape}")
    if x.dtype.kind not in "iu" or (x.size and not 0 <= x.min() <= x.max() < schema.classes):
        raise UserError(f"{what}: not all are token ids from 0 to {schema.classes - 1}")
    return x.astype(np.int32)


def _scale(x: Array, schema: Schema, what: str) -> float:
    """Return what inputs are multiplied by, so that they are what the training's were.

    Raises UserError where that cannot be known.
    """
    if schema.scale == 1:
        if x.dtype == np.uint8:
            raise UserError(
                f"{what}: bytes, which training scales to [0, 1]; the model's were other numbers",
                "store them as the training's were, as float32 say",
            )
        return 1.0
    if x.dtype.kind in "iu" and (not x.size or 0 <= x.min() <= x.max() <= 255):
        return schema.scale
    if x.size and not 0 <= x.min() <= x.max() <= 1:
        raise UserError(
            f"{what}: numbers from {x.min():g} to {x.max():g}; the model's were bytes, multiplied "
            f"by {schema.scale:.4g}",
            "store them as bytes (uint8), or scale them to [0, 1]",
        )
    return 1.0
