"""A large frozen base is built once. All further modules are copies that share its memory.

A device needs several: for its trials, for the rounds, for scores and for the network alone. A
module that cannot be copied faithfully, or whose code changes its base, is built anew each time.
"""

from __future__ import annotations

import copy
import gc
from collections.abc import Callable
from contextlib import suppress
from types import FunctionType, ModuleType
from typing import Any, Final

import torch
from torch import Tensor, nn
from torch.nn.parameter import is_lazy

from peer.base.home import home_in_use
from peer.compute.tensor_memory import fingerprint

LARGE_BASE: Final = 16 << 20
"""[choice] Bytes from which on a frozen base is worth the care."""


def base_of(module: nn.Module) -> dict[str, Tensor]:
    """Return the plain parameters without a gradient by name, if they are large; else none."""
    frozen: dict[str, Tensor] = {
        name: own
        for name, own in module.named_parameters()
        if type(own) is nn.Parameter and not own.requires_grad and own.layout == torch.strided
        if own.is_floating_point() and not own.is_meta
    }
    return frozen if sum(own.nbytes for own in frozen.values()) >= LARGE_BASE else {}


def with_same_base(module: nn.Module) -> nn.Module | None:
    """Return a copy of a module that shares the memory of its `base_of`. None if it cannot be
    copied, or if the copy would still use the module, as a function that has captured it does."""
    # torch copies no computed tensor, such as the weight that `weight_norm` leaves in a layer.
    held = (own for part in module.modules() for own in vars(part).values())
    memo: dict[int, Any] = {
        id(own): own.detach().clone() for own in held if isinstance(own, Tensor) and not own.is_leaf
    }
    for own in base_of(module).values():
        memo[id(own)] = shared = nn.Parameter(own.data, requires_grad=False)
        vars(shared).update(vars(own))
    with suppress(Exception):  # the user's classes may raise anything
        other = copy.deepcopy(module, memo)
        parts = [*module.modules(), *module.parameters(), *module.buffers()]
        return None if _reaches(other, {*map(id, parts)}) else other
    return None


def _reaches(root: object, targets: set[int]) -> bool:
    """Tell whether an object refers to any of the `targets`, other than by global variables."""
    seen, waiting = {id(root)}, [root]
    while waiting:
        own = waiting.pop()
        if isinstance(own, FunctionType):
            referred = [own.__closure__, own.__defaults__, own.__kwdefaults__, vars(own)]
        else:
            referred = [] if isinstance(own, type | ModuleType) else gc.get_referents(own)
        for other in referred:
            if id(other) in targets:
                return True
            if id(other) not in seen:
                seen.add(id(other))
                waiting.append(other)
    return False


class _Original:
    """A module as its factory has made it for a `key`. Nobody but its copies ever runs."""

    def __init__(self, key: object, module: nn.Module | None) -> None:
        self.key = key
        self._module = module
        self._base = {} if module is None else base_of(module)
        self._fingerprints = [*map(fingerprint, self._base.values())]

    def copy(self) -> nn.Module | None:
        """Return a module that is as good as a new one; None if there is none any more."""
        if self._module is None:
            return None
        is_intact = self._fingerprints == [*map(fingerprint, self._base.values())]
        if (other := with_same_base(self._module) if is_intact else None) is None:
            self._module = None
        return other

    def has(self, tensor: Tensor) -> bool:
        """Tell whether a tensor has the memory of its base."""
        return any(tensor.data_ptr() == own.data_ptr() for own in self._base.values())


def built_once(key: object, build: Callable[[], nn.Module]) -> nn.Module:
    """Return what `build` does. Within a `Home`, a module that is mostly a large frozen base is
    built only for the first of several calls with an equal `key`."""
    if (home := home_in_use()) is None:
        return build()
    if home.original is not None and home.original.key == key:
        copied: nn.Module | None = home.original.copy()
        return build() if copied is None else copied
    module = build()
    if any(map(is_lazy, module.parameters())):
        return module
    trained = sum(own.nbytes for own in module.parameters() if own.requires_grad)
    if sum(own.nbytes for own in base_of(module).values()) <= trained:
        return module
    original = _Original(key, module)
    copied = original.copy()
    home.original = _Original(key, None) if copied is None else original
    return module if copied is None else copied


def is_shared(tensor: Tensor) -> bool:
    """Tell whether other modules of the present `Home` may use a tensor's memory."""
    home = home_in_use()
    return home is not None and home.original is not None and bool(home.original.has(tensor))


def has_narrow_base(module: nn.Module) -> bool:
    """Tell whether a module's `base_of` has floats of fewer than 32 bits."""
    return any(own.itemsize < 4 for own in base_of(module).values())


def in_float32(module: nn.Module, *, keeps_base: bool) -> nn.Module:
    """Make a module's floats float32, and return it. If it `keeps_base`, that is left out."""
    kept = {own: own.data for own in base_of(module).values() if keeps_base and own.itemsize < 4}
    for own in kept:
        own.data = own.new_empty(0)
    module.to(torch.float32)
    for own, values in kept.items():
        own.data = values
    return module
