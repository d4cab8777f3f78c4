"""The state of the optimisers and schedules that a module has as attributes, as named arrays.

A checkpoint holds no pickle. So their tensors are arrays, and all else is one JSON text.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import numpy as np
import torch
from torch import nn

from peer.data.sources.arrays import as_array
from peer.learning.learner import STEP, LocalState

_TREE = f"{STEP}tree"
_SEQUENCES = {"list": list, "tuple": tuple}


def kept_by(module: nn.Module) -> dict[str, Any]:
    """Return the module's optimisers, schedules and the like, also those in lists and dicts.

    A name begins with the attribute and ends with the class: `optimisers/0/Adam`.
    """
    found = {}

    def visit(name: str, value: Any) -> None:
        if isinstance(value, nn.Module | type):
            return
        if hasattr(type(value), "load_state_dict"):
            found[f"{name}/{type(value).__name__}"] = value
        elif isinstance(value, dict | list | tuple) and name.count("/") < 3 and len(value) < 100:
            for key, member in value.items() if isinstance(value, dict) else enumerate(value):
                visit(f"{name}/{key}", member)

    for attribute, value in vars(module).items():
        visit(attribute, value)
    return found


def saved(kept: Mapping[str, Any]) -> LocalState:
    """Return a copy of the state of some objects; nothing if there are none."""
    arrays: LocalState = {}

    def encoded(value: Any) -> Any:
        if isinstance(value, torch.Tensor):
            name = f"{STEP}{len(arrays)}"
            arrays[name] = as_array(value).copy()
            return ["tensor", name]
        if isinstance(value, Mapping):
            pairs = []
            for key, member in value.items():
                with suppress(TypeError):  # a function, which the step gives its schedule again
                    pairs.append([encoded(key), encoded(member)])
            return ["counter" if isinstance(value, Counter) else "dict", pairs]
        if isinstance(value, list | tuple):
            return ["list" if isinstance(value, list) else "tuple", [*map(encoded, value)]]
        value = value.item() if isinstance(value, np.generic) else value
        if not isinstance(value, str | int | float | None):
            raise TypeError(type(value))
        return value

    tree = encoded({name: own.state_dict() for name, own in kept.items()})
    return arrays | {_TREE: np.frombuffer(json.dumps(tree).encode(), np.uint8)} if kept else {}


def state_dicts(state: LocalState) -> dict[str, Any]:
    """Return each object's `state_dict` by its name, of what was `saved`."""

    def decoded(value: Any) -> Any:
        if not isinstance(value, list):
            return value
        kind, content = value
        if kind == "tensor":
            return torch.tensor(state[content])
        if kind in _SEQUENCES:
            return _SEQUENCES[kind](map(decoded, content))
        pairs = {decoded(key): decoded(member) for key, member in content}
        return Counter(pairs) if kind == "counter" else pairs

    return dict(decoded(json.loads(state[_TREE].tobytes()))) if state else {}
