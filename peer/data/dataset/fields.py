"""Samples with several inputs, or with inputs of whole numbers, as one float32 array each."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal

import numpy as np

from peer.base.names import shown
from peer.data.dataset.lazy_rows import Array
from peer.errors import UserError

_EXACT = 1 << 24
"""Whole numbers up to it are exact in float32."""

DType = Literal[
    "float16", "bfloat16", "float32", "float64", "complex64", "complex128", "bool",
    "uint8", "uint16", "uint32", "uint64", "int8", "int16", "int32", "int64", "object",
]  # fmt: skip
"""A type of torch, or `object` for an input that is no tensor."""


@dataclass(frozen=True)
class Field:
    """One input of a sample: its key in a dict, or its place in a tuple from 0; its shape; and the
    type in which the model takes it."""

    name: str
    shape: tuple[int, ...]
    dtype: DType = "float32"


def packed_shape(fields: Sequence[Field]) -> tuple[int, ...]:
    """Return the shape of a packed sample: that of its only input, else flat."""
    if len(fields) == 1:
        return fields[0].shape or (1,)
    return (sum(math.prod(field.shape) for field in fields),)


def packed(inputs: Mapping[str, Any], fields: Sequence[Field], what: str) -> Array:
    """Return a sample's inputs as float32 [*packed_shape]. Where there is an attention_mask, short
    sequences are padded with zeros. Raises UserError."""
    parts, masked = [], any(field.name == "attention_mask" for field in fields)
    for field in fields:
        if field.name not in inputs:
            raise UserError(f"{what} lacks the input {field.name!r}")
        value = np.asarray(inputs[field.name])
        if masked and value.ndim == len(field.shape) == 1 and len(value) < field.shape[0]:
            value = np.pad(value, (0, field.shape[0] - len(value)))
        if value.shape != field.shape or value.dtype.kind not in "biuf":
            raise UserError(
                f"{what} has {value.dtype} of shape {value.shape}, not numbers of {field.shape}",
                "all samples must have one shape: resize, pad or cut them",
            )
        if field.dtype == "int64" and np.abs(value).max(initial=0) > _EXACT:
            raise UserError(f"{what} has whole numbers over {_EXACT:,}", "number them from 0")
        parts.append(value.astype(np.float32).ravel())
    return np.concatenate(parts).reshape(packed_shape(fields))


def packed_batch(inputs: Any, fields: Sequence[Field], what: str) -> Any:
    """Return a dict or a tuple of inputs, each [m, ...], as [m, *packed_shape]. A model with one
    input takes that alone, too. Raises UserError."""
    if isinstance(inputs, tuple) and len(inputs) == len(fields) > 1:
        inputs = {field.name: part for field, part in zip(fields, inputs, strict=True)}
    names = [field.name for field in fields]
    if len(fields) == 1 and (not isinstance(inputs, Mapping) or names[0] in inputs):
        return inputs[names[0]] if isinstance(inputs, Mapping) else inputs
    if not isinstance(inputs, Mapping) or not all(name in inputs for name in names):
        raise UserError(
            f"{what}: the model takes {shown(names)}", "give a dict or a tuple of these"
        )
    if len({len(inputs[name]) for name in names}) > 1:
        raise UserError(f"{what}: {shown(names)} have different numbers of samples")
    samples = (
        dict(zip(names, own, strict=True)) for own in zip(*map(inputs.get, names), strict=True)
    )
    rows = [packed(sample, fields, what) for sample in samples]
    return np.array(rows, np.float32).reshape(-1, *packed_shape(fields))
