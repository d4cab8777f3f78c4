"""The state of the optimisers and schedules that a module has as attributes, as named arrays."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from torch import Tensor, nn
from torch.optim.optimizer import Optimizer

from peer.base.logs import warn_once
from peer.base.names import shown
from peer.learning.learner import STEP, LocalState
from peer.learning.training.own_step.trees import (
    NotStorableError,
    TreeReader,
    TreeWriter,
    tree_as_array,
)

_TREE = f"{STEP}tree"


def kept_by(module: nn.Module) -> dict[str, Any]:
    """Return the module's optimisers, schedules and the like, also those in lists and dicts, and
    those of a Trainer of transformers.

    A name begins with the attribute and ends with the class: `optimisers/0/Adam`. What else such a
    list or dict has is one more object, as `optimisers/others`.
    """
    found: dict[str, Any] = {}
    for attribute, value in vars(module).items():
        of_attribute = dict(_kept_in(attribute, value))
        if of_attribute and isinstance(value, dict | list | tuple) and not _is_kept(value):
            of_attribute[f"{attribute}/others"] = _Others(module, attribute)
        found |= of_attribute
    return found


def _is_kept(value: Any) -> bool:
    return hasattr(type(value), "load_state_dict") and not isinstance(value, nn.Module | type)


def _kept_in(name: str, value: Any) -> Iterator[tuple[str, Any]]:
    if _is_kept(value):
        yield f"{name}/{type(value).__name__}", value
    elif any(kind.__module__ == "transformers.trainer" for kind in type(value).__mro__):
        yield from _kept_in(name, {"optimizer": value.optimizer, "schedule": value.lr_scheduler})
    elif isinstance(value, dict | list | tuple) and name.count("/") < 3 and len(value) < 100:
        for key, member in _members(value).items():
            yield from _kept_in(f"{name}/{key}", member)


def _members(container: Any) -> dict[Any, Any]:
    return dict(container if isinstance(container, dict) else enumerate(container))


class _Others:
    """What shares a module's `attribute` with an optimiser, such as a counter in the same dict.

    It belongs to the training as the optimiser does, and no export has it.
    """

    def __init__(self, module: nn.Module, attribute: str) -> None:
        self._attributes = vars(module)
        self._attribute = attribute

    def state_dict(self) -> dict[Any, Any]:
        """Return the other values by their keys or places."""
        return _others_in(self._attributes[self._attribute])

    def load_state_dict(self, state: Mapping[Any, Any]) -> None:
        """Take over a `state_dict`."""
        self._attributes[self._attribute] = _with_others(self._attributes[self._attribute], state)


def _others_in(container: Any) -> dict[Any, Any]:
    others = {}
    for key, member in _members(container).items():
        if _is_kept(member):
            continue
        if any(_kept_in("", member)):
            others[key] = _others_in(member)
        elif not _has_weights(member):  # the step gives them again, and a copy would not learn
            others[key] = member
    return others


def _with_others(container: Any, others: Mapping[Any, Any]) -> Any:
    """Return a container with the values of `_others_in`; the same one, unless it is a tuple."""
    members = _members(container)
    for key, other in others.items():
        is_nested = any(_kept_in("", members.get(key)))
        members[key] = _with_others(members[key], other) if is_nested else other
    if isinstance(container, dict):
        container.update(members)
    elif isinstance(container, list):
        container[:] = members.values()
    else:
        container = getattr(container, "_make", tuple)(members.values())
    return container


def _has_weights(value: Any, depth: int = 0) -> bool:
    if isinstance(value, dict | list | tuple) and depth < 3:
        return any(_has_weights(member, depth + 1) for member in _members(value).values())
    is_learned = isinstance(value, Tensor) and value.requires_grad and value.is_leaf
    return is_learned or isinstance(value, nn.Module | nn.Parameter)


def saved(states: Mapping[str, Any]) -> LocalState:
    """Return a copy of some objects' `state_dict`s, which are given by name; nothing if they are
    empty. A warning names what cannot be stored."""
    writer = TreeWriter(STEP)
    pairs = []
    for name, state in states.items():
        try:
            if state:
                pairs.append([name, writer.partial_tree(state, name)])
        except NotStorableError:
            writer.left_out.append(name)
    if writer.left_out:
        warn_once(
            f"{shown([*dict.fromkeys(writer.left_out)])} cannot be stored, and is lost at a "
            "restart; numbers, texts, arrays, tensors, and lists and dicts of these can"
        )
    return writer.arrays | {_TREE: tree_as_array(["dict", pairs])} if pairs else {}


def give_back(kept: Any, state: Any) -> None:
    """Call an object's `load_state_dict`. That of an optimiser would garble an array, a text, a
    deque or a tensor of whole numbers in the state of a parameter, so these pass it by."""
    if not isinstance(kept, Optimizer) or state.keys() != {"state", "param_groups"}:
        kept.load_state_dict(state)
        return
    of_torch = {
        number: {key: value for key, value in own.items() if _survives(value)}
        for number, own in state["state"].items()
        if isinstance(own, dict)
    }
    kept.load_state_dict(state | {"state": state["state"] | of_torch})
    numbers = [number for group in state["param_groups"] for number in group["params"]]
    parameters = [parameter for group in kept.param_groups for parameter in group["params"]]
    for number, parameter in zip(numbers, parameters, strict=True):
        for key, value in state["state"].get(number, {}).items():
            if key not in of_torch[number]:
                is_movable = isinstance(value, Tensor) and key != "step"
                kept.state[parameter][key] = value.to(parameter.device) if is_movable else value


def _survives(value: Any) -> bool:
    """Tell whether torch takes a value over into an optimiser's state as it is."""
    if type(value) in (dict, list, tuple):
        return all(map(_survives, _members(value).values()))
    if isinstance(value, Tensor):
        return value.is_floating_point() or value.is_complex()
    return not isinstance(value, Iterable)


def state_dicts(state: LocalState, only: str | None = None) -> dict[str, Any]:
    """Return each object's `state_dict` by its name, of what was `saved`; or `only` that of one."""
    _, pairs = json.loads(state[_TREE].tobytes()) if _TREE in state else (None, [])
    reader = TreeReader(state)
    return {name: reader.value(tree) for name, tree in pairs if only in (None, name)}
