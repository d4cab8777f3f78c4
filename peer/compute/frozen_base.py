"""A large frozen base is built once, and held once on each torch device.

A device needs several modules: for its dry runs, for the rounds, for scores and for the network
alone. All but the first are copies. A module that cannot be copied faithfully, or whose code
changes its base, is built anew each time, and then gets the memory of an equal base.
"""

from __future__ import annotations

import copy
import gc
from collections.abc import Mapping
from contextlib import suppress
from types import FunctionType, ModuleType
from typing import Any, Final
from weakref import WeakValueDictionary

import torch
from torch import Tensor, nn
from torch.nn.parameter import is_lazy

from peer.base.user_code import user_code_errors
from peer.compute.tensor_memory import fingerprint

LARGE_BASE: Final = 16 << 20
"""[choice] Bytes from which on a frozen base is worth the care."""
_HELD: WeakValueDictionary[tuple[object, ...], torch.UntypedStorage] = WeakValueDictionary()
"""The memory of this process's frozen tensors, by their names, values and devices."""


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


class Original:
    """A module as its factory has made it for a `key`. Nobody but its copies ever runs."""

    def __init__(self, key: object, module: nn.Module) -> None:
        self.key = key
        self._module: nn.Module | None = module
        self._fingerprints = [*map(fingerprint, base_of(module).values())]

    def copy(self) -> nn.Module | None:
        """Return a module that is as good as a new one; None if there is none any more."""
        if self._module is None:
            return None
        is_intact = self._fingerprints == [*map(fingerprint, base_of(self._module).values())]
        if (other := with_same_base(self._module) if is_intact else None) is None:
            self._module = None
        return other


def is_mostly_base(module: nn.Module) -> bool:
    """Tell whether a module's `base_of` is larger than its trained weights."""
    if any(map(is_lazy, module.parameters())):
        return False
    trained = sum(weights.nbytes for weights in module.parameters() if weights.requires_grad)
    return sum(weights.nbytes for weights in base_of(module).values()) > trained


def placed(module: nn.Module, device: torch.device) -> nn.Module:
    """Move a module to a device, where its `base_of` is held only once. Raises UserError."""
    with user_code_errors("the model cannot be moved to its device"):
        hold_once(base_of(module), device)
        return module.to(device)


def hold_once(tensors: Mapping[str, Tensor], device: torch.device) -> None:
    """Move frozen tensors, given by name, into the memory of equal ones on a device."""
    for name, tensor in tensors.items():
        values = fingerprint(tensor.cpu())
        key = name, values, tensor.shape, tensor.dtype, device.type, device.index or 0
        if (storage := _HELD.get(key)) is not None:
            values_held = torch.empty(0, dtype=tensor.dtype, device=device).set_(storage)
            held = values_held[: tensor.numel()].view(tensor.shape)
            # The memory may be a program's own, which has changed it since.
            if held.data_ptr() == tensor.data_ptr() or fingerprint(held.cpu()) == values:
                tensor.data = held
                continue
        tensor.data = tensor.data.to(device).contiguous()
        if tensor.storage_offset():  # a part of a larger storage, as of one mapped file
            tensor.data = tensor.data.clone()
        _HELD[key] = tensor.untyped_storage()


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
