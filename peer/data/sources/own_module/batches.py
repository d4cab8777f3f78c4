"""A user's batch: its parts by name, the conversions of its inputs, and the call of `forward`."""

from __future__ import annotations

import copy
import dataclasses
import inspect
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import torch
from torch import Tensor, nn

from peer.data.dataset.calling import Calling, Conversion, Passing
from peer.data.dataset.fields import Field
from peer.data.sources.torch_data.loaders import LABELS

_LOGITS = ("logits", "out", "output", "prediction")
_CHANNELS = (1, 3, 4)


def parts_of(batch: Any) -> dict[str, Any]:
    """Return the parts of a batch by their keys, or by their places from 0.

    A dict that stands first in a tuple gives its keys. Any other object is part 0, and its label
    and the tensors among its attributes are further parts.
    """
    if isinstance(batch, Mapping):
        return {str(key): part for key, part in batch.items()}
    if not isinstance(batch, tuple | list):
        attributes = getattr(batch, "__dict__", {}).items()
        tensors = {key: own for key, own in attributes if isinstance(own, Tensor)}
        labels = {key: getattr(batch, key) for key in LABELS if hasattr(batch, key)}
        return {"0": batch} | tensors | labels
    parts = {str(place): part for place, part in enumerate(batch)}
    return parts_of(parts.pop("0")) | parts if isinstance(parts.get("0"), Mapping) else parts


def with_parts(batch: Any, parts: Mapping[str, Any]) -> Any:
    """Return a batch of the same type in which some of the `parts_of` it are replaced."""
    if isinstance(batch, Mapping):
        changed: Any = copy.copy(batch)
        changed.update({key: parts[str(key)] for key in batch if str(key) in parts})
        return changed
    if not isinstance(batch, tuple | list):
        attributes = {key: own for key, own in parts.items() if key != "0"}
        changed = copy.copy(batch) if attributes else parts.get("0", batch)
        for key, own in attributes.items():
            object.__setattr__(changed, key, own)  # a dataclass may be frozen
        return changed
    members = [parts.get(str(place), part) for place, part in enumerate(batch)]
    if isinstance(batch[0], Mapping):
        members[0] = with_parts(batch[0], parts)
    return _like(batch, members)


def mapped(function: Callable[[Any], Any], value: Any) -> Any:
    """Return nested dicts, lists and tuples with `function` applied to what they hold."""
    if isinstance(value, Mapping):
        return with_parts(value, {str(key): mapped(function, own) for key, own in value.items()})
    if isinstance(value, tuple | list) and not hasattr(value, "to"):  # a PackedSequence has `to`
        return _like(value, [mapped(function, own) for own in value])
    return function(value)


def _like(sequence: Any, members: list[Any]) -> Any:
    return sequence._make(members) if hasattr(sequence, "_make") else type(sequence)(members)


def moved(value: Any, device: torch.device) -> Any:
    """Return a batch or a part with all its tensors on a device."""

    def to_device(own: Any) -> Any:
        if hasattr(own, "to"):
            return own.to(device)
        if dataclasses.is_dataclass(own) and hasattr(own, "__dict__") and device.type != "cpu":
            own = copy.copy(own)
            vars(own).update(moved(vars(own), device))
        return own

    return mapped(to_device, value)


def as_tensor(part: Any) -> Tensor | None:
    """Return a part of a batch as one tensor; None if it holds no numbers of one shape.

    torch collates samples that are lists into a list with one tensor [m] for each place.
    """
    if isinstance(part, Tensor):
        return part
    try:
        if isinstance(part, list) and isinstance(part[0], Tensor | list):
            members: list[Any] = [*map(as_tensor, part)]
            return torch.stack(members, dim=1)
        return torch.tensor(part)
    except (TypeError, ValueError, RuntimeError, LookupError):
        return None


def converted(part: Any, conversions: Sequence[Conversion]) -> Any:
    """Return an input [m, ...] after some conversions.

    `float32` and `int64` give floats and whole numbers these types. `pixels` scales bytes to
    [0, 1], and `numbers` makes floats of everything. `channels` gives images [m, c, h, w], and
    `flat` gives [m, values].
    """
    if not conversions or (x := as_tensor(part)) is None or x.is_complex():
        return part
    if "pixels" in conversions and x.dtype == torch.uint8:
        x = x.float() * (1 / 255)
    if "numbers" in conversions or ("float32" in conversions and x.is_floating_point()):
        x = x.float()
    if "int64" in conversions and not x.is_floating_point() and x.dtype != torch.bool:
        x = x.long()
    if "channels" in conversions and x.ndim == 3:
        x = x[:, None]
    elif "channels" in conversions and has_channels_last(x.shape):
        x = x.movedim(3, 1).contiguous()
    return x.reshape(len(x), -1) if "flat" in conversions else x


def has_channels_last(shape: Sequence[int]) -> bool:
    """Tell whether only the last axis of a batch of this shape can be an image's channels."""
    return len(shape) == 4 and shape[3] in _CHANNELS and shape[1] not in _CHANNELS


def inputs_of(parts: Mapping[str, Any], calling: Calling) -> dict[str, Any]:
    """Return the inputs among the parts of a batch, as the module takes them."""
    return {own.name: converted(parts[own.name], calling.conversions) for own in calling.inputs}


def network_in(module: nn.Module) -> nn.Module:
    """Return the module, or its only network if it has no `forward`, as Lightning allows."""
    if has_forward(module):
        return module
    networks = [child for child in module.children() if [*child.parameters()]]
    return networks[0] if len(networks) == 1 else module


def has_forward(module: nn.Module) -> bool:
    """Tell whether a module has another `forward` than that of its base class, which fails."""
    name = getattr(module.forward, "__qualname__", "")
    return name not in ("_forward_unimplemented", "LightningModule.forward")


def parameters_of(module: nn.Module) -> Mapping[str, inspect.Parameter]:
    """Return the parameters of a module's `forward`. A traced one may take anything."""
    try:
        return inspect.signature(network_in(module).forward).parameters
    except ValueError:
        return {"inputs": inspect.Parameter("inputs", inspect.Parameter.VAR_POSITIONAL)}


def usual_passing(module: nn.Module, names: Sequence[str]) -> Passing:
    """Return how `forward` most likely takes these inputs: those of a dict by name if it has such
    parameters; else as the dict, if there are several or its parameter is called `batch`."""
    parameters = parameters_of(module)
    if all(map(str.isdecimal, names)):
        return "in order"
    if parameters.keys() & set(names):
        return "by name"
    return "in order" if len(names) == 1 and "batch" not in parameters else "as a dict"


def call(module: nn.Module, inputs: Mapping[str, Any], passing: Passing, **label: Any) -> Any:
    """Return what `forward` gives for the inputs, and for the label if one is named."""
    network = network_in(module)
    if passing == "in order":
        return network(*inputs.values(), **label)
    if passing == "spread":
        return network(*next(iter(inputs.values())), **label)
    if passing == "as a dict":
        return network(dict(inputs) | label)
    parameters = parameters_of(module)
    takes_all = any(own.kind is own.VAR_KEYWORD for own in parameters.values())
    named = {name: x for name, x in inputs.items() if takes_all or name in parameters}
    return network(**named, **label)


def label_keyword(module: nn.Module, calling: Calling) -> str | None:
    """Return the name under which `forward` may get the label; None if it has none."""
    if calling.passing == "as a dict":
        return calling.label
    given = [field.name for field in calling.inputs]
    free = [name for name in parameters_of(module) if name not in given]
    if calling.passing == "in order":
        free = free[len(given) :]
    return next((name for name in (calling.label, *LABELS) if name in free), None)


def logits_of(output: Any, name: str | None = None) -> Any:
    """Return the logits among what `forward` returns: `logits` of a dict or an object, a dict's
    only value, or the first of a tuple that is no loss. Anything else is returned as it is.

    `name` is their key or place, if that is known.
    """
    if isinstance(output, Tensor) or name is not None:
        return output if isinstance(output, Tensor) else parts_of(output)[str(name)]
    if isinstance(output, Mapping):
        keys = [key for key in _LOGITS if key in output] or [*output] * (len(output) == 1)
        return output[keys[0]] if keys else output
    if hasattr(output, "logits"):
        return output.logits
    if not isinstance(output, tuple | list) or not output:
        return output
    return next((own for own in output if getattr(own, "ndim", 0)), output[0])


def place_of_logits(output: Any, classes: int) -> str | None:
    """Return the key or place of the logits, where a module gives features before them; None where
    `logits_of` finds them. They are the narrowest output that has room for all classes."""
    usual = logits_of(output)
    if not isinstance(output, Mapping | tuple | list) or hasattr(output, "logits"):
        return None
    parts = parts_of(output)
    widths = {
        name: own.shape[1]
        for name, own in parts.items()
        if isinstance(own, Tensor) and own.ndim == 2 and own.is_floating_point()
    }
    fitting = [
        name for name, width in widths.items() if width >= classes or (width, classes) == (1, 2)
    ]
    is_exact = isinstance(usual, Tensor) and usual.shape[1:] in ((), (1,), (classes,))
    if is_exact or not fitting or "logits" in parts:
        return None
    narrowest = min(fitting, key=widths.__getitem__)
    return None if parts[narrowest] is usual else narrowest


def losses_of(output: Any) -> list[Tensor]:
    """Return the losses that `forward` returns beside its logits: the single numbers of a tuple, or
    of keys that say "loss". The key `loss` itself is the total, and stands alone."""
    if isinstance(output, Tensor):
        return []
    if isinstance(output, tuple | list):
        found = [own for own in output if own is not logits_of(output)]
    else:
        named = output if isinstance(output, Mapping) else getattr(output, "__dict__", {})
        found = [own for key, own in named.items() if "loss" in str(key)]
        if named.get("loss") is not None:
            found = [named["loss"]]
    return [own for own in found if isinstance(own, Tensor) and not own.ndim]


def factory_shape(fields: Sequence[Field]) -> Any:
    """Return what a factory is told of a sample: the shape of its only input, else of each by key,
    or as a tuple."""
    if len(fields) == 1:
        return fields[0].shape
    shapes = {field.name: field.shape for field in fields}
    return tuple(shapes.values()) if all(map(str.isdecimal, shapes)) else shapes


def with_sample_axis(outputs: Tensor, samples: int) -> Tensor:
    """Return outputs [samples, ...]; `squeeze()` takes that axis from a batch of one."""
    return outputs[None] if samples == 1 and outputs.shape[:1] != (1,) else outputs


def tensors_in(value: Any) -> list[Tensor]:
    """Return the tensors in nested dicts, lists and tuples."""
    found: list[Any] = []
    mapped(found.append, value)
    return [own for own in found if isinstance(own, Tensor)]


def are_among(arguments: Any, parts: Any) -> bool:
    """Tell whether the first tensor in `arguments` is one of the `parts`, but for rounding."""

    def is_same(x: Tensor, other: Tensor) -> bool:
        is_alike = (x.dtype, x.shape) == (other.dtype, other.shape)
        return is_alike and torch.allclose(x.cpu(), other.cpu(), equal_nan=True)

    candidates = tensors_in(parts)
    return all(any(is_same(x, own) for own in candidates) for x in tensors_in(arguments)[:1])
