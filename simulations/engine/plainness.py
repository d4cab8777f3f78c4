"""Tells whether a module computes only what its layers say, so that other code may stand in."""

from __future__ import annotations

from typing import Final

from torch import nn

_HOOKS: Final = ("_forward_hooks", "_forward_pre_hooks", "_backward_hooks", "_backward_pre_hooks")
_HARMLESS: Final = frozenset(
    {"__init__", "__repr__", "__str__", "extra_repr", "_get_name", "__getitem__"}
)
"""Methods of `nn.Sequential` that neither a forward pass nor training calls."""


def is_hooked(module: nn.Module) -> bool:
    """Tell whether users' code runs in the passes of this very module, its children aside: as a
    hook of the module, of its parameters or of all modules, or as a `forward` set on it."""
    of_all = (getattr(nn.modules.module, f"_global{name}") for name in _HOOKS)
    if any(of_all) or any(getattr(module, name) for name in _HOOKS):
        return True
    parameters = module.parameters(recurse=False)
    return "forward" in vars(module) or any(own._backward_hooks for own in parameters)


def only_chains(module: nn.Module) -> bool:
    """Tell whether a module is an `nn.Sequential`, or of a subclass that only builds its layers.

    Such a subclass may add methods. It has no parameters of its own, and replaces no method of
    torch's that may take part in training, such as `forward`, `__call__`, `__iter__` or `train`.
    """
    if not isinstance(module, nn.Sequential) or module._parameters:
        return False
    users_classes = [cls for cls in type(module).__mro__ if cls not in nn.Sequential.__mro__]
    defined = {name for cls in users_classes for name in vars(cls)} - _HARMLESS
    return not any(callable(getattr(nn.Sequential, name, None)) for name in defined)
