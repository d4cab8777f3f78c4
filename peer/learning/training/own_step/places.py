"""Where a module keeps values beside its weights, and which of these a file may set."""

from __future__ import annotations

import inspect
import logging
from collections.abc import Iterator
from enum import Enum
from functools import cached_property
from types import ModuleType
from typing import Any, Final, NamedTuple

import torch
from torch import Tensor, nn

from peer.learning.training.own_step.kept_state import kept_by
from peer.learning.training.own_step.trees import PLAIN

_OF_EVERY_MODULE: Final = frozenset(vars(nn.Module()))
HOOKS: Final = frozenset(key for key in _OF_EVERY_MODULE if key.endswith("hooks"))
"""A hook is code. So a change of these is noticed, and cannot be stored."""
_NO_PLACES: Final = (_OF_EVERY_MODULE - HOOKS) | {
    "_flat_weights",  # these two are an RNN's further names for its parameters
    "_flat_weight_refs",
    "_output_capturing_hooks_installed",  # transformers would believe it of a new module, too
}
_NO_ATTRIBUTES: Final = _NO_PLACES | HOOKS
_OF_TRAINERS: Final = frozenset(
    {"_trainer", "_device", "_current_fx_name", "_metric_attributes"}  # Lightning's
    | {"_is_accelerate_prepared", "_original_forward"}
)
_DEEPEST_OBJECT: Final = 3
"""[choice] Of objects within objects, such as a part's config within that of the whole."""


class Place(NamedTuple):
    """An attribute or a buffer of an `owner`, which is a module or a plain object."""

    owner: Any
    key: str

    @property
    def is_buffer(self) -> bool:
        """Whether the owner has registered it as one."""
        return isinstance(self.owner, nn.Module) and self.key in self.owner._buffers

    @property
    def is_empty(self) -> bool:
        """Whether the owner has nothing of this name, not even a layer."""
        if self.key in vars(self.owner) or self._is_compiled:
            return False
        return not (self.is_buffer or self._is_layer_or_parameter)

    @property
    def is_of_trainer(self) -> bool:
        """Whether a library's Trainer sets it for its own use, so that it is no part of a model."""
        is_wrapped = self.key == "forward" and "_original_forward" in vars(self.owner)
        is_placeholder = self.key == "_hparams" and vars(self.owner).get(self.key) == {}
        return self.key in _OF_TRAINERS or is_wrapped or is_placeholder

    @property
    def may_be_set(self) -> bool:
        """Whether a file may give it a value. A file may come from anybody, so it replaces no
        method, hook, layer or parameter."""
        key = self.key
        if key.startswith("__") or key in _NO_ATTRIBUTES or key == "_compiled_call_impl":
            return False
        of_class = inspect.getattr_static(type(self.owner), key, None)
        is_method = callable(of_class) or hasattr(type(of_class), "__get__")
        if is_method and not isinstance(of_class, cached_property):
            return False
        if isinstance(self.owner, torch.jit.ScriptModule):
            return not key.startswith("_") and not self.owner._c._has_method(key)
        return not self._is_layer_or_parameter

    def takes(self, value: Any) -> bool:
        """Tell whether a file may give it this value. A private text of a config can name code
        that its library then fetches."""
        is_private_field = self.key.startswith("_") and not isinstance(self.owner, nn.Module)
        return not (is_private_field and isinstance(value, str))

    def get(self) -> Any:
        """Return its value."""
        if self.key in vars(self.owner):
            return vars(self.owner)[self.key]
        return getattr(self.owner, self.key)

    def put(self, value: Any) -> None:
        """Give it a value, without running any `__setattr__` of the user's."""
        if self._is_compiled:
            self.owner._c.setattr(self.key, value)
        else:
            self._holder[self.key] = value

    def clear(self) -> None:
        """Remove it."""
        self._holder.pop(self.key, None)

    @property
    def _holder(self) -> Any:
        return self.owner._buffers if self.is_buffer else vars(self.owner)

    @property
    def _is_compiled(self) -> bool:
        return isinstance(self.owner, torch.jit.ScriptModule) and self.owner._c.hasattr(self.key)

    @property
    def _is_layer_or_parameter(self) -> bool:
        owner = self.owner
        if not isinstance(owner, nn.Module):
            return False
        return self.key in owner._modules or self.key in owner._parameters


class Places:
    """The places of a `module` that is as its factory has made it, by paths such as `dropout.p`.

    They are the attributes of all its `parts`, the buffers that its `state_dict` lacks, and the
    fields of the `objects` that it has. Optimisers and schedules are none.
    """

    def __init__(self, module: nn.Module) -> None:
        self._module = module
        self.parts = dict(module.named_modules())
        self._stored = set(module.state_dict(keep_vars=True))
        # An object that the factory has made, such as a config, is there to take its fields back.
        self.objects: dict[str, Any] = {}
        for _ in range(_DEEPEST_OBJECT):
            for path, place in [*self]:
                value = place.get()
                if has_fields(value) and all(value is not own for own in self.objects.values()):
                    self.objects[path] = value

    def __iter__(self) -> Iterator[tuple[str, Place]]:
        return self.listed(with_empty_hooks=True)

    def listed(self, *, with_empty_hooks: bool) -> Iterator[tuple[str, Place]]:
        """Yield the places by path. Most of them are hooks that nobody has set."""
        of_step = {name.partition("/")[0] for name in kept_by(self._module)}
        for prefix, part in self.parts.items():
            dot = f"{prefix}." if prefix else ""
            for key in _keys_of(part, with_empty_hooks=with_empty_hooks):
                if dot + key not in of_step and dot + key not in self._stored:
                    yield dot + key, Place(part, key)
        for path, owner in self.objects.items():
            for key in vars(owner):
                yield f"{path}.{key}", Place(owner, key)

    def at(self, path: str) -> Place:
        """Return the place of a path, which may be empty. Raises KeyError if there can be none."""
        prefix, _, key = path.rpartition(".")
        if path in self._stored:
            raise KeyError(path)
        return Place(self.objects[prefix] if prefix in self.objects else self.parts[prefix], key)

    def named(self) -> dict[str, Any]:
        """Return the parts, and the tensors of the `state_dict`, which every such module has."""
        tensors = (*self._module.named_parameters(), *self._module.named_buffers())
        return self.parts | {name: own for name, own in tensors if name in self._stored}


def _keys_of(part: Any, *, with_empty_hooks: bool) -> list[str]:
    if isinstance(part, torch.jit.ScriptModule):
        of_script = torch._C._jit_debug_module_iterators(part._c)  # type: ignore[attr-defined]
        values = dict(of_script["named_attributes"]) | vars(part)
        keys = [key for key, own in values.items() if type(own) in (*PLAIN, Tensor)]
        return [key for key in keys if Place(part, key).may_be_set]
    # The old weight_norm, spectral_norm and pruning compute a weight in every call.
    derived = {own.rpartition("_")[0] for own in part._parameters if own.endswith(("_orig", "_g"))}
    fields = vars(part)
    hooks = [key for key in HOOKS if fields.get(key) or (with_empty_hooks and key in fields)]
    return [*(fields.keys() - _NO_ATTRIBUTES - derived), *hooks, *part._buffers]


def has_fields(value: Any) -> bool:
    """Tell whether it is a plain object, whose state is its attributes."""
    if not isinstance(getattr(value, "__dict__", None), dict):
        return False
    is_other = isinstance(value, nn.Module | Tensor | dict | list | tuple | set)
    is_of_process = isinstance(value, type | ModuleType | Enum | logging.Logger)
    is_code = inspect.isroutine(value) or type(value).__module__.startswith("torch._dynamo")
    return not (is_other or is_of_process or is_code)
