"""The state of the optimisers and schedules that a module has as attributes, as named arrays."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from torch import nn

from peer.base.logs import warn_once
from peer.base.names import shown
from peer.learning.learner import STEP, LocalState
from peer.learning.training.own_step.trees import TreeWriter, tree_as_array, value_of

_TREE = f"{STEP}tree"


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


def saved(states: Mapping[str, Any]) -> LocalState:
    """Return a copy of some objects' `state_dict`s, which are given by name; nothing if they are
    empty. A warning names what cannot be stored."""
    writer = TreeWriter(STEP)
    pairs = [[name, writer.partial_tree(state, name)] for name, state in states.items() if state]
    if writer.left_out:
        warn_once(
            f"{shown([*dict.fromkeys(writer.left_out)])} cannot be stored, and is lost at a "
            "restart; numbers, texts, arrays, tensors, and lists and dicts of these can"
        )
    return writer.arrays | {_TREE: tree_as_array(["dict", pairs])} if pairs else {}


def state_dicts(state: LocalState, only: str | None = None) -> dict[str, Any]:
    """Return each object's `state_dict` by its name, of what was `saved`; or `only` that of one."""
    _, pairs = json.loads(state[_TREE].tobytes()) if _TREE in state else (None, [])
    return {name: value_of(tree, state) for name, tree in pairs if only in (None, name)}
