"""Run a module for a trial and leave no trace of it: neither in the module nor in any generator."""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn.parameter import is_lazy

from peer.base.rng import generators_kept
from peer.base.user_code import user_code_errors
from peer.compute.frozen_base import base_of, with_same_base
from peer.compute.seeding import torch_generators_kept

_DEEPEST = 4
"""[choice] A tensor is found within so many lists or dicts."""


@contextmanager
def untouched(module: nn.Module) -> Iterator[None]:
    """Put back, at the end, what a module's parts hold beside the values of its parameters and
    buffers, and the state of Python's and numpy's generators.

    Attributes are put back one level deep: numbers, tensors, and what lists, sets and dictionaries
    contain. The values of parameters and buffers are the caller's affair.
    """
    undo = [_keep(part) for part in module.modules()]
    with generators_kept():
        try:
            yield
        finally:
            for put_back in undo:
                put_back()


@contextmanager
def traceless(module: nn.Module) -> Iterator[None]:
    """Like `untouched`, and put back the buffers and torch's generator, too. Hold `GLOBAL_RNG`."""
    put_back = kept_buffers(module)
    try:
        with torch_generators_kept(), untouched(module):
            yield
    finally:
        put_back()


def copied(module: nn.Module) -> nn.Module:
    """Return a module that shares no weight with a learner. Raises UserError."""
    with user_code_errors("the module cannot be copied", "the model's arrays are its weights"):
        # torch copies no computed tensor, such as the weight that `weight_norm` leaves in a layer.
        held = (own for part in module.modules() for own in vars(part).values())
        computed = [own for own in held if isinstance(own, Tensor) and not own.is_leaf]
        return copy.deepcopy(module, {id(own): own.detach().clone() for own in computed})


def copied_with_base(module: nn.Module) -> nn.Module:
    """Return a copy that shares the memory of a large frozen base, if it can. Raises UserError."""
    other = with_same_base(module) if base_of(module) else None
    return copied(module) if other is None else other


def copied_to_cpu(module: nn.Module) -> nn.Module:
    """Return a copy that is `moved_to_cpu`. Raises UserError."""
    return moved_to_cpu(copied(module))


def moved_to_cpu(module: nn.Module) -> nn.Module:
    """Move a module to the CPU with the tensors that it has as attributes, and return it.

    An attribute that was on a GPU becomes a buffer, so that it goes back there with the module.
    """
    if next(module.parameters()).is_cpu:
        return module
    for part in module.cpu().modules():
        for key, value in [*vars(part).items()]:
            if type(value) is Tensor and not value.is_cpu and value.is_leaf:
                del vars(part)[key]
                part.register_buffer(key, value.cpu(), persistent=False)
            else:
                vars(part)[key] = _on_cpu(value)
    return module


def _on_cpu(value: Any, depth: int = 0) -> Any:
    if isinstance(value, Tensor):
        return value.cpu()
    if depth < _DEEPEST and type(value) is dict:
        return {key: _on_cpu(member, depth + 1) for key, member in value.items()}
    if depth < _DEEPEST and type(value) in (list, tuple):
        return type(value)(_on_cpu(member, depth + 1) for member in value)
    return value


def kept_buffers(module: nn.Module) -> Callable[[], bool]:
    """Return what puts a module's buffers back as they are now, and tells if any had changed."""
    kept = [
        (part._buffers, key, buffer, buffer.clone())
        for part in module.modules()
        for key, buffer in part._buffers.items()
        if buffer is not None and not is_lazy(buffer)
    ]

    def put_back() -> bool:
        changed = False
        for registry, key, buffer, values in kept:
            if key in registry and registry[key] is buffer and torch.equal(buffer, values):
                continue
            changed = True
            registry[key] = buffer
            with torch.no_grad():
                buffer.copy_(values)
        return changed

    return put_back


def _keep(part: nn.Module) -> Callable[[], None]:
    """Return what puts the attributes of one part back."""
    attributes = dict(vars(part))
    contents = {key: _copy(value) for key, value in attributes.items()}

    def put_back() -> None:
        vars(part).clear()
        vars(part).update(attributes)
        for key, value in attributes.items():
            _refill(value, contents[key])

    return put_back


def _copy(value: Any) -> Any:
    """Return a copy of what a mutable attribute holds, None for others."""
    if isinstance(value, Tensor):
        # What hangs on a graph is computed anew by every forward pass.
        plain = not value.requires_grad and not value.is_meta and value.layout == torch.strided
        return value.clone() if plain else None
    if isinstance(value, dict | list | set | np.ndarray):
        return value.copy()
    return None


def _refill(value: Any, content: Any) -> None:
    """Put a copy's content back where it was copied from."""
    if content is None:
        return
    match value:
        case Tensor():
            if not torch.equal(value, content):
                with torch.no_grad():
                    value.copy_(content)
        case list():
            value[:] = content
        case np.ndarray():
            value[...] = content
        case dict() | set():
            value.clear()
            value.update(content)
