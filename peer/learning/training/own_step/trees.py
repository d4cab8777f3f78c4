"""Python values as one JSON tree and a list of arrays, since no stored file holds a pickle."""

from __future__ import annotations

import json
from collections import Counter, defaultdict, deque
from collections.abc import Mapping, Sequence
from typing import Any, Final

import numpy as np
import torch

from peer.data.dataset.dataset import Array

_SEQUENCES: Final[dict[str, Any]] = {"list": list, "tuple": tuple, "set": set}
_DEFAULTS: Final = {"list": list, "set": set, "dict": dict, "int": int, "float": float}
_DEEPEST: Final = 12


class NotStorableError(TypeError):
    """A value is of a kind that only a pickle could hold."""


class TreeWriter:
    """Makes trees, which name copies of their `arrays` by a `prefix` and a number."""

    def __init__(self, prefix: str = "") -> None:
        self._prefix = prefix
        self.arrays: dict[str, Array] = {}
        self.left_out: list[str] = []

    def tree(self, value: Any, depth: int = 0) -> Any:
        """Return the tree of a value. Raises NotStorableError."""
        if depth > _DEEPEST:
            raise NotStorableError
        if isinstance(value, np.ndarray | np.generic | torch.Tensor):
            return self._of_numbers(value)
        if type(value) in (str, int, float, bool, type(None)):
            return value
        if isinstance(value, dict):
            pairs = [[self.tree(part, depth + 1) for part in pair] for pair in value.items()]
            return [_kind_of_dict(value), pairs]
        if type(value) in (list, tuple, set, deque, torch.Size):
            members = [self.tree(member, depth + 1) for member in value]
            if isinstance(value, deque):
                return ["deque", [members, value.maxlen]]
            return ["tuple" if isinstance(value, tuple) else type(value).__name__, members]
        raise NotStorableError

    def partial_tree(self, value: Any, name: str) -> Any:
        """Return the tree of a `state_dict`, and note the keys that it lacks in `left_out`. A
        function is not noted: a step gives it to its schedule again."""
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
        return ["counter" if isinstance(value, Counter) else "dict", pairs]

    def _of_numbers(self, value: Any) -> list[Any]:
        name = f"{self._prefix}{len(self.arrays)}"
        if isinstance(value, torch.Tensor):
            if value.layout != torch.strided or value.is_quantized:
                raise NotStorableError
            if value.dtype == torch.bfloat16:
                self.arrays[name] = value.float().numpy(force=True).copy()
                return ["bfloat16", name]
            if value.is_complex():
                real = torch.view_as_real(value.resolve_conj())
                self.arrays[name] = real.numpy(force=True).copy()
                return ["complex", name]
            self.arrays[name] = value.numpy(force=True).copy()
            return ["tensor", name]
        if value.dtype.kind not in "biuf":
            raise NotStorableError
        self.arrays[name] = np.array(value, order="C")
        return ["array" if isinstance(value, np.ndarray) else "number", name]


def _kind_of_dict(value: dict[Any, Any]) -> str:
    if isinstance(value, Counter):
        return "counter"
    if not isinstance(value, defaultdict):
        return "dict"
    name = getattr(value.default_factory, "__name__", "")
    if _DEFAULTS.get(name) is not value.default_factory:
        raise NotStorableError
    return f"default {name}"


def value_of(tree: Any, arrays: Mapping[str, Array], device: torch.device | None = None) -> Any:
    """Return a new value of its tree. Raises KeyError, TypeError or ValueError if that is bad."""
    if not isinstance(tree, list):
        return tree

    def values(trees: Sequence[Any]) -> list[Any]:
        return [value_of(member, arrays, device) for member in trees]

    kind, content = tree
    if isinstance(content, str):
        return _numbers_of(kind, arrays[content], device)
    if kind in _SEQUENCES:
        return _SEQUENCES[kind](values(content))
    if kind == "deque":
        return deque(values(content[0]), content[1])
    pairs = dict(map(values, content))
    if kind.startswith("default "):
        return defaultdict(_DEFAULTS[kind.removeprefix("default ")], pairs)
    return Counter(pairs) if kind == "counter" else pairs


def _numbers_of(kind: str, array: Array, device: torch.device | None) -> Any:
    if kind in ("array", "number"):
        return array.copy() if kind == "array" else array[()]
    tensor = torch.tensor(array, device=device)
    if kind == "complex":
        return torch.view_as_complex(tensor)
    return tensor.bfloat16() if kind == "bfloat16" else tensor


def tree_as_array(tree: Any) -> Array:
    """Return the bytes [m] of a tree's text."""
    return np.frombuffer(json.dumps(tree).encode(), np.uint8)
