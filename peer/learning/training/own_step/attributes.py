"""What a user's code has set on a module since its factory made it: a mean, a threshold, a list.

It is as much a part of the trained model as the weights are, so it is stored, scored and exported
with them. All of it is one array of bytes, under the name `ATTRIBUTES` in a learner's state.
"""

from __future__ import annotations

import json
import math
import zlib
from collections import deque
from collections.abc import Collection
from contextlib import suppress
from typing import Any, Final, NamedTuple

import numpy as np
import torch
from pydantic import BaseModel
from safetensors import SafetensorError
from safetensors.numpy import load, save
from torch import Tensor, nn

from peer.data.dataset.dataset import Array
from peer.learning.training.own_step.places import HOOKS, Place, Places, has_fields
from peer.learning.training.own_step.trees import (
    PLAIN,
    NotStorableError,
    TreeReader,
    TreeWriter,
    tree_as_array,
)

MOST_BYTES: Final = 32 << 20
"""[choice] Of all attributes together. The header of a safetensors file must hold them as text."""
_BYTES_OF_ENTRY: Final = 128
"""What a file needs at most to describe an array or a value, beside its name."""
_TREE: Final = "tree"
_DEEPEST: Final = 4
"""[choice] A change is noticed within so many containers or objects."""
_UNKNOWN: Final = object()


class _Changes(BaseModel):
    """The trees of the `values` by path, and the paths that are `gone`. `buffers` tells of each new
    buffer whether it is persistent. The parameters `flipped` have another `requires_grad`."""

    values: dict[str, Any] = {}
    gone: list[str] = []
    buffers: dict[str, bool] = {}
    flipped: list[str] = []


class _Initial(NamedTuple):
    """A value as the factory has made it, with a copy in case that it is changed in place."""

    place: Place
    value: Any
    signature: Any
    copy: tuple[Any, TreeWriter] | None
    is_code: bool


class Attributes:
    """The attributes of a `module` that is as its factory has made it: see `Places`.

    `requires_grad` counts as one, too. After `changes`, `lost` names what cannot be stored.
    """

    def __init__(self, module: nn.Module) -> None:
        self._module = module
        self._places = Places(module)
        self._learns = {name: own.requires_grad for name, own in module.named_parameters()}
        self._objects = {id(own) for own in self._places.objects.values()}
        self._look_up_names()
        self._initial = {path: self._as_it_is(place) for path, place in self._places}
        self._filled = dict(self._places.listed(with_empty_hooks=False))
        self._learned: dict[str, list[Tensor]] = {}  # see `TreeWriter`
        self._held: object = None
        self.lost: list[str] = []

    def changes(self) -> Array | None:
        """Return all changes as bytes [m]; None if there are none."""
        self._held = _UNKNOWN
        self.lost = self._other_layers()
        found = _Changes()
        arrays: dict[str, Array] = {}
        room = MOST_BYTES
        changed = [pair for pair in self._changed_places() if not pair[1].is_of_trainer]
        for number, (path, place) in enumerate(changed):
            writer = self._writer(f"{number}.")
            try:
                room -= self._note(found, path, place, writer, room)
            except NotStorableError:
                self.lost.append(path)
            else:
                arrays |= writer.arrays
                self._learned[path] = writer.learned
        parameters = self._module.named_parameters()
        found.flipped = [
            name for name, own in parameters if self._learns.get(name) is (not own.requires_grad)
        ]
        if not (found.values or found.gone or found.flipped):
            return None
        return np.frombuffer(save(arrays | {_TREE: tree_as_array(dict(found))}), np.uint8)

    def _note(self, found: _Changes, path: str, place: Place, writer: TreeWriter, room: int) -> int:
        """Add the change of a place, and return its bytes. Raises NotStorableError."""
        if not self._may_set(path, place):
            raise NotStorableError
        if place.is_empty:
            found.gone.append(path)
            return 0
        tree = writer.tree(value := place.get())
        size = len(json.dumps([path, tree])) + _BYTES_OF_ENTRY
        size += sum(array.nbytes + _BYTES_OF_ENTRY for array in writer.arrays.values())
        if size > room or not place.takes(value):
            raise NotStorableError
        found.values[path] = tree
        if place.is_buffer and path not in self._initial:
            found.buffers[path] = place.key not in place.owner._non_persistent_buffers_set
        return size

    def load(self, changes: Array | None) -> None:
        """Undo the module's changes, and make those that `changes` has returned. What is `lost`
        stays as it is.

        The bytes may come from anybody: they hold only data, and can replace no code. Raises
        ValueError for the changes of another module.
        """
        found, arrays = _read(changes)
        self._held = _UNKNOWN
        for path, place in self._changed_places():
            if path not in self.lost:
                self._undo(path, place)
        reader = TreeReader(arrays, self._device, self._named)
        try:
            for path in found.gone:
                self._settable(path).clear()
            for path, tree in found.values.items():
                value = reader.value(tree, self._learned.get(path, ()))
                self._set(path, value, found.buffers.get(path))
            for name, parameter in self._module.named_parameters():
                if name in self._learns:
                    parameter.requires_grad_(self._learns[name] != (name in found.flipped))
        except (KeyError, TypeError, RuntimeError) as error:
            raise ValueError(f"the attributes are those of another model: {error}") from None
        self._held = changes

    def hold(self, changes: Array | None) -> None:
        """Do what `load` does, unless its last call was with this very array. What `forward` has
        cached since then stays."""
        if changes is not self._held:
            self.load(changes)

    @property
    def _device(self) -> torch.device:
        return next(self._module.parameters()).device

    def _writer(self, prefix: str = "") -> TreeWriter:
        return TreeWriter(prefix, self._names, beside_gpu=self._is_on_gpu)

    def _look_up_names(self) -> None:
        """An attribute may list layers or weights, which must stay the module's own. A step may
        have replaced some tensors since the last time."""
        self._named = self._places.named()
        self._is_on_gpu = not all(weights.is_cpu for weights in self._module.parameters())
        self._names = {id(own): name for name, own in self._named.items()}

    def _changed_places(self) -> list[tuple[str, Place]]:
        self._look_up_names()
        places = dict(self._places.listed(with_empty_hooks=False))
        changed = {
            path: place
            for path, place in places.items()
            if path not in self._initial or self._initial[path].signature != self._state_of(place)
        }
        for path in self._filled.keys() - places.keys():
            place = self._filled[path]
            has_lost_hooks = place.key in HOOKS and bool(self._initial[path].signature)
            if place.is_empty or has_lost_hooks:
                changed[path] = place
        return [(path, changed[path]) for path in sorted(changed)]

    def _other_layers(self) -> list[str]:
        """Return the layers and parameters that the factory has not made."""
        parts = self._module.named_modules()
        layers = [name for name, part in parts if self._places.parts.get(name) is not part]
        names = [*layers, *(n for n, _ in self._module.named_parameters() if n not in self._learns)]
        return [name for name in names if not name.startswith(tuple(f"{n}." for n in layers))]

    def _as_it_is(self, place: Place) -> _Initial:
        value = place.get()
        writer = self._writer()
        copy = None
        if not _is_huge(value):
            with suppress(NotStorableError):
                copy = writer.tree(value), writer
        return _Initial(place, value, self._state_of(place), copy, callable(value))

    def _undo(self, path: str, place: Place) -> None:
        initial = self._initial.get(path)
        if initial is None:
            place.clear()
        elif initial.copy is None or self._signature(initial.value) == initial.signature:
            place.put(initial.value)
        else:
            tree, writer = initial.copy
            reader = TreeReader(writer.arrays, self._device, self._named)
            place.put(reader.value(tree, writer.learned))

    def _may_set(self, path: str, place: Place) -> bool:
        """The fields of an object are places of their own, so the object must stay, too."""
        is_code = path in self._initial and self._initial[path].is_code
        return place.may_be_set and not is_code and path not in self._places.objects

    def _settable(self, path: str) -> Place:
        """Raises KeyError."""
        if not self._may_set(path, place := self._places.at(path)):
            raise KeyError(path)
        return place

    def _set(self, path: str, value: Any, is_persistent: bool | None) -> None:
        place = self._settable(path)
        if not place.takes(value) or (place.is_buffer and not isinstance(value, Tensor | None)):
            raise KeyError(path)
        if is_persistent is None or not isinstance(place.owner, nn.Module):
            place.put(value)
        else:
            place.owner.register_buffer(place.key, value, persistent=is_persistent)

    def _state_of(self, place: Place) -> Any:
        if place.key not in HOOKS:
            return self._signature(place.get())
        # transformers adds its hooks by itself, once a call needs them.
        origins = ((key, str(getattr(own, "__module__", ""))) for key, own in place.get().items())
        return [key for key, origin in origins if not origin.startswith("transformers.")]

    def _signature(self, value: Any, depth: int = 0) -> Any:
        """Return what differs once a value has changed, also in place."""
        if type(value) in PLAIN:
            return type(value), repr(value)  # a NaN does not equal itself
        if isinstance(value, torch.device):  # each move of a LightningModule makes a new one
            return value
        if id(value) in self._names:
            return self._names[id(value)]
        if isinstance(value, np.ndarray | np.generic | Tensor):
            return _signature_of_numbers(value)
        is_opened = depth < _DEEPEST and id(value) not in self._objects
        return self._of_content(value, depth) if is_opened else id(value)

    def _of_content(self, value: Any, depth: int) -> Any:
        if isinstance(value, dict):
            return type(value), self._of_members([*value, *value.values()], depth)
        if isinstance(value, list | tuple | deque | set | frozenset):
            return type(value), self._of_members([*value], depth)
        if has_fields(value):
            return id(value), self._signature(vars(value), depth + 1)
        return id(value)

    def _of_members(self, members: list[Any], depth: int) -> list[Any]:
        if PLAIN.issuperset(map(type, members)):  # a vocabulary is long, and this is fast
            return members
        return [self._signature(member, depth + 1) for member in members]


def names_in(changes: Array | None) -> list[str]:
    """Return the paths of the attributes that `Attributes.changes` has. Raises ValueError."""
    found, _ = _read(changes)
    return [*found.values, *found.gone]


def larger_than_numbers(changes: Array | None) -> list[str]:
    """Return the paths of those attributes of `Attributes.changes` that could hold a sample: all
    but single numbers, such as a counter or a threshold. Raises ValueError."""
    found, arrays = _read(changes)

    def is_number(tree: Any) -> bool:
        try:
            value = TreeReader(arrays, torch.device("cpu"), {}).value(tree, ())
        except (KeyError, TypeError, RuntimeError):  # it names a layer or a weight
            return False
        is_array = isinstance(value, np.ndarray | np.generic | Tensor)
        return math.prod(value.shape) == 1 if is_array else isinstance(value, int | float | None)

    return [path for path, tree in found.values.items() if not is_number(tree)]


def without(changes: Array, paths: Collection[str]) -> Array | None:
    """Return `Attributes.changes` without those of some paths. Raises ValueError."""
    found, arrays = _read(changes)
    found.values = {path: tree for path, tree in found.values.items() if path not in paths}
    found.buffers = {path: own for path, own in found.buffers.items() if path not in paths}
    if not (found.values or found.gone or found.flipped):
        return None
    trees = json.dumps(found.values)
    arrays = {name: array for name, array in arrays.items() if json.dumps(name) in trees}
    return np.frombuffer(save(arrays | {_TREE: tree_as_array(dict(found))}), np.uint8)


def _read(changes: Array | None) -> tuple[_Changes, dict[str, Array]]:
    """Raises ValueError."""
    if changes is None:
        return _Changes(), {}
    if changes.nbytes > 2 * MOST_BYTES:  # the names of parameters and buffers come on top
        raise ValueError("the attributes are too large")
    try:
        arrays = load(changes.tobytes())
        return _Changes.model_validate(json.loads(arrays.pop(_TREE).tobytes())), arrays
    except (SafetensorError, KeyError, TypeError, RecursionError) as error:
        raise ValueError(f"the attributes are damaged: {error}") from None


def _is_huge(value: Any) -> bool:
    """Tell whether it is an array that could not be stored, and so is not worth a copy."""
    if isinstance(value, Tensor):
        return value.numel() * value.element_size() > MOST_BYTES
    return isinstance(value, np.ndarray) and value.nbytes > MOST_BYTES


def _signature_of_numbers(value: Any) -> Any:
    if _is_huge(value):
        counts_changes = isinstance(value, Tensor) and not value.is_inference()
        return id(value), value._version if counts_changes else None
    writer = TreeWriter(beside_gpu=True)  # so that a move to another device is a change
    try:
        tree = writer.tree(value)
    except NotStorableError:
        return id(value)
    (array,) = writer.arrays.values()
    return tree, array.dtype.str, array.shape, zlib.crc32(array.reshape(-1).view(np.uint8).data)
