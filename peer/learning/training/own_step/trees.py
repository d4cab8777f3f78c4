"""Python values as one JSON tree and a list of arrays, since no stored file holds a pickle."""

from __future__ import annotations

import json
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Iterable, Mapping
from typing import Any, Final

import numpy as np
import torch
from torch import Tensor, nn

from peer.data.dataset.dataset import Array

PLAIN: Final = frozenset({str, int, float, bool, type(None)})
"""The types whose values are their own trees."""
_SEQUENCES: Final[dict[str, Any]] = {
    kind.__name__: kind for kind in (list, tuple, set, frozenset, bytes, torch.Size)
}
_DICTS: Final[dict[str, Any]] = {"dict": dict, "ordered": OrderedDict, "counter": Counter}
_DEFAULTS: Final = {"list": list, "set": set, "dict": dict, "int": int, "float": float}
_DTYPES: Final = {str(own): own for own in vars(torch).values() if type(own) is torch.dtype}
_DEEPEST: Final = 12
_ON_CPU: Final = "cpu "
"""Comes before the kind of a tensor that stays on the CPU, although its module is on a GPU."""


class NotStorableError(TypeError):
    """A value is of a kind that only a pickle could hold."""


class TreeWriter:
    """Makes trees, which name copies of their `arrays` by a `prefix` and a number.

    An object whose id is among the `names` is not copied: its tree has only that name. `learned`
    lists the copied tensors that have gradients of their own, which an optimiser may hold. A
    `TreeReader` puts all tensors on its device, but for those that were on the CPU `beside_gpu`.
    Unless it `copies`, the arrays are the values' own, and must be written before these change.
    """

    def __init__(
        self,
        prefix: str = "",
        names: Mapping[int, str] | None = None,
        *,
        beside_gpu: bool = False,
        copies: bool = True,
    ) -> None:
        self._as_array = np.array if copies else np.asarray
        self._beside_gpu = beside_gpu
        self._prefix = prefix
        self._names = names or {}
        self.arrays: dict[str, Array] = {}
        self.learned: list[Tensor] = []
        self.left_out: list[str] = []

    def tree(self, value: Any, depth: int = 0) -> Any:
        """Return the tree of a value. Raises NotStorableError, also for a subclass of a container,
        which would come back without its methods."""
        kind = type(value)
        if depth > _DEEPEST:
            raise NotStorableError
        if kind in PLAIN:
            return value
        if id(value) in self._names:
            return ["named", self._names[id(value)]]
        if kind is np.ndarray or isinstance(value, np.generic):
            return ["array" if kind is np.ndarray else "number", self._stored(value)]
        if isinstance(value, Tensor):
            return self._of_tensor(value)
        if kind is torch.dtype:
            return ["dtype", str(value)]
        return self._of_container(value, depth)

    def _of_container(self, value: Any, depth: int) -> list[Any]:
        kind = type(value)
        if isinstance(value, dict):
            pairs = [[self.tree(part, depth + 1) for part in pair] for pair in value.items()]
            return [_kind_of_dict(value), pairs]
        if kind is deque:
            return ["deque", [[self.tree(member, depth + 1) for member in value], value.maxlen]]
        if kind in _SEQUENCES.values():
            return [kind.__name__, [self.tree(member, depth + 1) for member in value]]
        raise NotStorableError

    def partial_tree(self, value: Any, name: str) -> Any:
        """Return the tree of a `state_dict`, and note the keys that it lacks in `left_out`. A
        function is not noted: a step gives it to its schedule again. Raises NotStorableError if
        the whole is no dict, and cannot be stored."""
        if isinstance(value, list) and all(isinstance(member, Mapping) for member in value):
            return ["list", [self.partial_tree(member, name) for member in value]]
        if not isinstance(value, Mapping):
            return self.tree(value)
        pairs = []
        for key, member in value.items():
            try:
                pairs.append([self.tree(key), self.partial_tree(member, name)])
            except NotStorableError:
                if not callable(member):
                    self.left_out.append(f"{key} of {name}")
        try:
            return [_kind_of_dict(value), pairs]
        except NotStorableError:
            return ["dict", pairs]

    def _of_tensor(self, tensor: Tensor) -> list[Any]:
        values = tensor.detach()
        kind = "tensor"
        try:
            if values.dtype == torch.bfloat16:
                kind, values = "bfloat16", values.float()
            elif values.is_complex():
                kind, values = "complex", torch.view_as_real(values.resolve_conj())
            if self._beside_gpu and tensor.is_cpu:
                kind = _ON_CPU + kind
            tree = [kind, self._stored(values.numpy(force=True))]
        except (TypeError, RuntimeError):  # it is sparse or quantised, say
            raise NotStorableError from None
        if not (tensor.requires_grad and tensor.is_leaf):
            return tree
        self.learned.append(tensor)
        return ["parameter" if isinstance(tensor, nn.Parameter) else "learned", tree]

    def _stored(self, array: Any) -> str:
        """Keep an array, and return its name."""
        if array.dtype.kind not in "biuf" or array.dtype.itemsize > 8:
            raise NotStorableError
        name = f"{self._prefix}{len(self.arrays)}"
        self.arrays[name] = self._as_array(array, order="C")
        return name


def _kind_of_dict(value: Any) -> str:
    if type(value) is defaultdict:
        kinds = (f"default {n}" for n, own in _DEFAULTS.items() if own is value.default_factory)
    else:
        kinds = (name for name, own in _DICTS.items() if own is type(value))
    if (kind := next(kinds, None)) is None:
        raise NotStorableError
    return kind


class TreeReader:
    """Makes new values of the trees of a `TreeWriter`, with their tensors on a `device`.

    `named` has the objects that the trees only name. The tensors `learned` take the values of such
    tensors in turn, as far as they fit, so that an optimiser which holds them goes on.
    """

    def __init__(
        self,
        arrays: Mapping[str, Array],
        device: torch.device | None = None,
        named: Mapping[str, Any] | None = None,
    ) -> None:
        # Each array is taken out when it is used, so no small file can make many large values.
        self._arrays = dict(arrays)
        self._device = device
        self._named = named or {}
        self._learned = iter(list[Tensor]())

    def value(self, tree: Any, learned: Iterable[Tensor] = ()) -> Any:
        """Return the value of a tree. Raises ValueError if that is bad."""
        self._learned = iter(learned)
        try:
            return self._value(tree, 0)
        except (LookupError, TypeError, OverflowError, RuntimeError) as error:
            raise ValueError(f"a stored value is damaged: {error!r}") from None

    def _value(self, tree: Any, depth: int) -> Any:
        if type(tree) in PLAIN:
            return tree
        # A `partial_tree` has the levels of its dicts beside those of a value.
        if type(tree) is not list or depth > 2 * _DEEPEST:
            raise ValueError("a stored value is no tree, or too deep")
        kind, content = tree
        if isinstance(content, str):
            return self._leaf(str(kind), content)
        if kind in ("learned", "parameter"):
            return self._with_gradient(kind, self._value(content, depth + 1))
        return self._container(kind, content, depth)

    def _container(self, kind: str, content: Any, depth: int) -> Any:
        if kind == "deque":
            return deque([self._value(member, depth + 1) for member in content[0]], content[1])
        if kind in _SEQUENCES:
            return _SEQUENCES[kind]([self._value(member, depth + 1) for member in content])
        pairs = {self._value(key, depth + 1): self._value(own, depth + 1) for key, own in content}
        if kind in _DICTS:
            return _DICTS[kind](pairs)
        return defaultdict(_DEFAULTS[str(kind).removeprefix("default ")], pairs)

    def _leaf(self, kind: str, name: str) -> Any:
        if kind == "named":
            return self._named[name]
        if kind == "dtype":
            return _DTYPES[name]
        array = self._arrays.pop(name)
        if kind in ("array", "number"):
            return array.copy() if kind == "array" else array[()]
        tensor = torch.tensor(array, device="cpu" if kind.startswith(_ON_CPU) else self._device)
        kind = kind.removeprefix(_ON_CPU)
        if kind == "complex":
            return torch.view_as_complex(tensor)
        return tensor.bfloat16() if kind == "bfloat16" else tensor

    def _with_gradient(self, kind: str, values: Any) -> Tensor:
        if type(values) is not Tensor:
            raise ValueError("a stored value is no tensor")
        held = next(self._learned, None)
        if held is not None and (held.shape, held.dtype) == (values.shape, values.dtype):
            held.detach().copy_(values)
            return held
        return nn.Parameter(values) if kind == "parameter" else values.requires_grad_()


def tree_as_array(tree: Any) -> Array:
    """Return the bytes [m] of a tree's text."""
    return np.frombuffer(json.dumps(tree).encode(), np.uint8)
