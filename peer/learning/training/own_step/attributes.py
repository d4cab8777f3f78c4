"""What a user's code has set on a module since its factory made it: a mean, a threshold, a list.

It is as much a part of the trained model as the weights are, so it is stored, scored and exported
with them. All of it is one array of bytes, under the name `ATTRIBUTES` in a learner's state.
"""

from __future__ import annotations

import json
import zlib
from collections import deque
from collections.abc import Iterator, MutableMapping
from typing import Any, Final, NamedTuple

import numpy as np
import torch
from safetensors import SafetensorError
from safetensors.numpy import load, save
from torch import nn

from peer.data.dataset.dataset import Array
from peer.learning.training.own_step.kept_state import kept_by
from peer.learning.training.own_step.trees import (
    NotStorableError,
    TreeWriter,
    tree_as_array,
    value_of,
)

MOST_BYTES: Final = 32 << 20
"""[choice] Of all attributes together. The header of a safetensors file must hold them as text."""
_TREE: Final = "tree"
_NOT_ATTRIBUTES: Final = frozenset(
    {"training", "_parameters", "_buffers", "_modules", "_non_persistent_buffers_set"}
    | {"_flat_weights", "_flat_weight_refs"}  # an RNN's further names for its parameters
)
_DEEPEST: Final = 4
"""[choice] A change is noticed within so many containers or objects."""


class _Place(NamedTuple):
    """Where a value is kept: `holder` has the attributes or the buffers of an object."""

    holder: MutableMapping[str, Any]
    key: str


class _Initial(NamedTuple):
    """A value as the factory has made it, with a copy in case that it is changed in place."""

    value: Any
    signature: Any
    copy: tuple[Any, dict[str, Array]] | None


class Attributes:
    """The attributes of a `module` that is as its factory has made it, and of all its parts.

    Buffers that its `state_dict` lacks count as attributes, and so does `requires_grad`.
    Optimisers and schedules do not. After `changes`, `lost` names what cannot be stored.
    """

    def __init__(self, module: nn.Module) -> None:
        self._module = module
        self._parts = dict(module.named_modules())
        self._stored_tensors = set(module.state_dict(keep_vars=True))
        self._learns = {name: own.requires_grad for name, own in module.named_parameters()}
        self._objects: dict[str, Any] = {}
        # An object that the factory has made, such as a config, is there to take its fields back.
        for path, (holder, key) in [*self._places()]:
            is_new = all(holder[key] is not other for other in self._objects.values())
            if _has_fields(holder[key]) and is_new:
                self._objects[path] = holder[key]
        self._initial = {path: self._as_it_is(place) for path, place in self._places()}
        self.lost: list[str] = []

    def changes(self) -> Array | None:
        """Return all changes as bytes [m]; None if there are none."""
        writer = TreeWriter()
        values = {}
        self.lost = self._other_layers()
        for path, (holder, key) in self._changed_places():
            before = set(writer.arrays)
            try:
                tree = writer.tree(holder[key])
                if sum(array.nbytes for array in writer.arrays.values()) > MOST_BYTES:
                    raise NotStorableError
                values[path] = tree
            except NotStorableError:
                writer.arrays = {name: writer.arrays[name] for name in before}
                self.lost.append(path)
        parameters = self._module.named_parameters()
        flipped = [n for n, own in parameters if self._learns.get(n) is (not own.requires_grad)]
        if not (values or flipped):
            return None
        tree = tree_as_array({"values": values, "flipped": flipped})
        return np.frombuffer(save(writer.arrays | {_TREE: tree}), np.uint8)

    def load(self, changes: Array | None) -> None:
        """Undo the module's changes, and make those that `changes` has returned. What is `lost`
        stays as it is. Raises ValueError for the changes of another module."""
        for path, (holder, key) in self._changed_places():
            if path not in self.lost:
                self._undo(path, holder, key)
        flipped: list[str] = []
        if changes is not None:
            try:
                arrays = load(changes.tobytes())
                stored = json.loads(arrays[_TREE].tobytes())
                flipped = stored["flipped"]
                for path, tree in stored["values"].items():
                    self._set(path, value_of(tree, arrays, self._device))
            except (SafetensorError, KeyError, TypeError, AttributeError) as error:
                raise ValueError(f"the attributes are those of another model: {error}") from None
        for name, parameter in self._module.named_parameters():
            if name in self._learns:
                parameter.requires_grad_(self._learns[name] != (name in flipped))

    @property
    def _device(self) -> torch.device:
        return next(self._module.parameters()).device

    def _places(self) -> Iterator[tuple[str, _Place]]:
        """Yield the place of each attribute by its path, such as `encoder.dropout.p`."""
        of_step = {name.partition("/")[0] for name in kept_by(self._module)}
        for prefix, part in self._parts.items():
            if isinstance(part, torch.jit.ScriptModule):
                continue
            dot = f"{prefix}." if prefix else ""
            for key in vars(part).keys() - _NOT_ATTRIBUTES:
                # The old weight_norm, spectral_norm and pruning compute a weight in every call.
                is_derived = f"{key}_orig" in part._parameters or f"{key}_g" in part._parameters
                if not (is_derived or dot + key in of_step):
                    yield dot + key, _Place(vars(part), key)
            for key in part._buffers:
                if dot + key not in self._stored_tensors:
                    yield dot + key, _Place(part._buffers, key)
        for path, owner in self._objects.items():
            for key in vars(owner):
                yield f"{path}.{key}", _Place(vars(owner), key)

    def _changed_places(self) -> list[tuple[str, _Place]]:
        changed = []
        for path, place in self._places():
            initial = self._initial.get(path)
            if initial is None or initial.signature != self._signature(place.holder[place.key]):
                changed.append((path, place))
        return sorted(changed, key=lambda pair: pair[0])

    def _other_layers(self) -> list[str]:
        """Return the layers and parameters that the factory has not made."""
        parts = self._module.named_modules()
        layers = [name for name, part in parts if self._parts.get(name) is not part]
        names = [*layers, *(n for n, _ in self._module.named_parameters() if n not in self._learns)]
        return [name for name in names if not name.startswith(tuple(f"{n}." for n in layers))]

    def _as_it_is(self, place: _Place) -> _Initial:
        value = place.holder[place.key]
        writer = TreeWriter()
        try:
            copy = writer.tree(value), writer.arrays
        except NotStorableError:
            copy = None
        return _Initial(value, self._signature(value), copy)

    def _undo(self, path: str, holder: MutableMapping[str, Any], key: str) -> None:
        initial = self._initial.get(path)
        if initial is None:
            del holder[key]
        elif initial.copy is None or self._signature(initial.value) == initial.signature:
            holder[key] = initial.value
        else:
            holder[key] = value_of(*initial.copy, self._device)

    def _set(self, path: str, value: Any) -> None:
        prefix, _, key = path.rpartition(".")
        if key in _NOT_ATTRIBUTES:
            raise KeyError(path)
        if prefix in self._objects:
            vars(self._objects[prefix])[key] = value
        elif key in (part := self._parts[prefix])._buffers:
            part._buffers[key] = value
        else:
            vars(part)[key] = value

    def _signature(self, value: Any, depth: int = 0) -> Any:
        """Return what differs once a value has changed, also in place."""
        if isinstance(value, str | int | float | None):
            return type(value), repr(value)  # a NaN does not equal itself
        if isinstance(value, np.ndarray | np.generic | torch.Tensor):
            return _signature_of_numbers(value)
        is_opened = depth < _DEEPEST and all(value is not own for own in self._objects.values())
        if is_opened and isinstance(value, dict):
            return type(value), [(key, self._signature(value[key], depth + 1)) for key in value]
        if is_opened and isinstance(value, list | tuple | deque | set):
            return type(value), [self._signature(member, depth + 1) for member in value]
        if is_opened and _has_fields(value):
            return id(value), self._signature(vars(value), depth + 1)
        return id(value)


def _signature_of_numbers(value: Any) -> Any:
    if isinstance(value, nn.Parameter):  # the vector has its values
        return id(value)
    writer = TreeWriter()
    try:
        kind, name = writer.tree(value)
    except NotStorableError:
        return id(value)
    array = writer.arrays[name]
    return kind, array.dtype.str, array.shape, zlib.crc32(array.reshape(-1).view(np.uint8).data)


def _has_fields(value: Any) -> bool:
    """Tell whether it is a plain object, whose state is its attributes."""
    is_other = isinstance(value, nn.Module | torch.Tensor | dict | list | tuple | set)
    is_code = isinstance(value, type | type(json)) or hasattr(value, "__code__")
    return isinstance(getattr(value, "__dict__", None), dict) and not (is_other or is_code)
