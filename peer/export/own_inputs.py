"""The inputs of a user's module after training: in a prediction, and in an exported program."""

from __future__ import annotations

import warnings
from collections.abc import Mapping, Sequence
from inspect import Parameter, Signature
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from peer.base.names import shown
from peer.data.dataset.calling import Calling
from peer.data.dataset.fields import Field, packed_shape
from peer.data.dataset.lazy_rows import Array, lazy
from peer.data.sources.own_module.batches import converted
from peer.data.sources.own_module.rows import GivenBatch
from peer.errors import PanmeshWarning, UserError
from peer.learning.modules.calling import Batch

_NO_BYTES = "the model takes uint8, as it was trained on bytes, which cannot hold these numbers"
_GIVE_BYTES = "give it whole numbers from 0 to 255"


def given_inputs(given: Any, calling: Calling, what: str) -> Array:
    """Return a tensor, or a dict or a tuple of inputs, as rows that reach the module as one of its
    batches did in training, with their own padding. Raises UserError."""
    names = [field.name for field in calling.inputs]
    if isinstance(given, tuple | list) and len(given) == len(names) > 1:
        given = dict(zip(names, given, strict=True))
    elif len(names) == 1 and not (isinstance(given, Mapping) and names[0] in given):
        given = {names[0]: given}
    if not isinstance(given, Mapping) or not all(name in given for name in names):
        raise UserError(
            f"{what}: the model takes {shown(names)}", "give a dict or a tuple of these"
        )
    inputs = {
        own.name: _as_in_training(given[own.name], own, calling, what) for own in calling.inputs
    }
    if calling.is_batch_first and len({len(x) for x in inputs.values()}) > 1:
        raise UserError(f"{what}: {shown(names)} have different numbers of samples")
    source = GivenBatch(inputs, calling)
    return lazy(source, len(source))


def _as_in_training(given: Any, field: Field, calling: Calling, what: str) -> Any:
    if field.dtype == "object":
        return given
    shape = ", ".join(map(str, ("rows", *field.shape)))
    hint = f"give one tensor or array [{shape}], without the labels"
    try:
        x = given.detach() if isinstance(given, Tensor) else _tensor_of(given, calling)
    except (TypeError, ValueError, RuntimeError):
        raise UserError(f"{what}: input {field.name} is no array of numbers", hint) from None
    x = converted(x, calling.conversions)
    is_open = calling.is_ragged or any(own.name == "attention_mask" for own in calling.inputs)
    fits = x.ndim == len(field.shape) + 1 and (is_open or x.shape[1:] == field.shape)
    if calling.is_batch_first and not fits:
        if x.shape == field.shape:
            hint = "give a single input as a batch of one, x[None]"
        raise UserError(f"{what}: shape {tuple(x.shape[1:])} of one input, not {field.shape}", hint)
    _check_bytes(x, field, what)
    typed = x.to(getattr(torch, field.dtype))
    if not typed.is_floating_point() and not torch.equal(typed.to(x.dtype), x):
        raise UserError(
            f"{what}: the model takes {field.dtype}, which cannot hold these numbers",
            "give them as the training's data were",
        )
    return typed


def _check_bytes(x: Tensor, field: Field, what: str) -> None:
    """Raise UserError for scaled floats in place of bytes, of which a cast would make zeros."""
    if field.dtype != "uint8" or not x.is_floating_point() or not x.numel():
        return
    if not _are_bytes(x):
        raise UserError(f"{what}: {_NO_BYTES}", _GIVE_BYTES)
    if x.max() == 1:  # so are scaled images in black and white, and masks that never were scaled
        note = f"{what}: floats of 0 and 1 count as the bytes 0 and 1; {_GIVE_BYTES}"
        warnings.warn(note, PanmeshWarning, stacklevel=2)


def _are_bytes(x: Tensor) -> Tensor:
    numbers = x.to(torch.float32)
    return (numbers == numbers.round().clamp(0, 255)).all()


def _tensor_of(given: Any, calling: Calling) -> Tensor:
    """Lists of several lengths that have an attention_mask are padded with zeros."""
    has_mask = any(field.name == "attention_mask" for field in calling.inputs)
    if has_mask and isinstance(given, list):
        return nn.utils.rnn.pad_sequence([*map(torch.as_tensor, given)], batch_first=True)
    return torch.from_numpy(np.array(given))


class OwnInputs(nn.Module):
    """Lets a whole model take its inputs in order, by name, as a dict, or packed in one tensor."""

    def __init__(self, module: nn.Module, fields: tuple[Field, ...]) -> None:
        super().__init__()
        self.module = module
        self._fields = fields

    def forward(self, *given: Any, **named: Any) -> Any:
        """Return the model's outputs [m, ...]."""
        fields = self._fields
        if len(given) == 1 and isinstance(given[0], Mapping):
            return self.forward(**given[0])
        is_packed = len(fields) > 1 or (not fields[0].shape and fields[0].dtype != "object")
        if (
            is_packed
            and len(given) == 1
            and not named
            and given[0].shape[1:] == packed_shape(fields)
        ):
            return self.module(given[0])
        named |= {field.name: x for field, x in zip(fields, given, strict=False)}
        inputs = {field.name: named[field.name] for field in fields}
        for field in fields:
            x = inputs[field.name]
            if not torch.compiler.is_compiling():
                _check_bytes(x, field, f"input {field.name}")
            elif field.dtype == "uint8":
                # An exporter traces bytes, but its program converts whatever it is given.
                torch._assert_async(_are_bytes(x), f"{_NO_BYTES}; {_GIVE_BYTES}")
            if field.dtype != "object":
                inputs[field.name] = inputs[field.name].to(getattr(torch, field.dtype))
        return self.module(Batch(inputs, 0))


class ByKeyword(nn.Module):
    """Gives a module a `forward` with these names as parameters; exporters fail on `**named`."""

    def __init__(self, module: nn.Module, names: Sequence[str]) -> None:
        super().__init__()
        self.module = module

        def forward(**named: Tensor) -> Any:
            return self.module(**named)

        parameters = [Parameter(name, Parameter.KEYWORD_ONLY) for name in names]
        vars(forward)["__signature__"] = Signature(parameters)
        self.forward = forward


def examples(calling: Calling) -> tuple[dict[str, Tensor], Any]:
    """Return two samples of each input by name, and which of their axes may have any length."""
    inputs = {}
    free = torch.export.ShapesCollection()  # type: ignore[no-untyped-call]
    for field in calling.inputs:
        x = inputs[field.name] = torch.ones(2, *field.shape, dtype=getattr(torch, field.dtype))
        free[x] = dict.fromkeys(range(x.ndim if calling.is_ragged else 1), torch.export.Dim.AUTO)
    return inputs, free
