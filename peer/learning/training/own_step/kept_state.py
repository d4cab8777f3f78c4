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


class Settings:
    """What else a step may set: single numbers and texts on the module, and `requires_grad`.

    Only what differs from the module as it is now is its state.
    """

    def __init__(self, module: nn.Module) -> None:
        self._module = module
        self._parameters = dict(module.named_parameters())
        self._initial = self._now()

    def _now(self) -> dict[str, Any]:
        attributes = vars(self._module).items()
        found = {name: own for name, own in attributes if isinstance(own, int | float | str | None)}
        found.pop("training", None)
        return found | {f"{name}/": own.requires_grad for name, own in self._parameters.items()}

    def state_dict(self) -> dict[str, Any]:
        """Return what was changed."""
        return {
            name: own for name, own in self._now().items() if self._initial.get(name, ()) != own
        }

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Undo all changes, and make those of a `state_dict`."""
        attributes = vars(self._module)
        for name in self.state_dict().keys() | state.keys():
            value = state.get(name, self._initial.get(name, ()))
            if name.endswith("/"):
                self._parameters[name[:-1]].requires_grad_(value)
            elif value == ():
                del attributes[name]
            else:
                attributes[name] = value


def saved(kept: Mapping[str, Any]) -> LocalState:
    """Return a copy of the state of some objects; nothing if they have none."""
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

    states = {name: state for name, own in kept.items() if (state := own.state_dict())}
    tree = encoded(states)
    return arrays | {_TREE: np.frombuffer(json.dumps(tree).encode(), np.uint8)} if states else {}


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
