"""Finds, by a forward pass, which parameters without a gradient stay as they are in training."""

from __future__ import annotations

from contextlib import suppress
from weakref import WeakSet

import torch
from torch import Tensor, nn

from peer.base.rng import GLOBAL_RNG
from peer.compute.frozen_base import base_of, hold_once
from peer.compute.tensor_memory import fingerprint, written_by
from peer.errors import UserError
from peer.learning.modules.calling import Caller, Given
from peer.learning.modules.untouched import traceless

_CONSTANT: WeakSet[torch.UntypedStorage] = WeakSet()
"""The memory of the tensors that this process has found to be frozen."""


def frozen_names(module: nn.Module, blank: Given, caller: Caller, device: torch.device) -> set[str]:
    """Return the float parameters without a gradient that a forward pass of the inputs `blank`
    [2, *shape] leaves as they are. [choice] One that it changes counts as a buffer.

    Nothing may change them, so they get the memory of equal tensors on their `device`.
    """
    with GLOBAL_RNG:  # peers of one process may have been given the same layer
        tensors = _constant(module, blank, caller)
        hold_once(tensors, device)
        _CONSTANT.update(tensor.untyped_storage() for tensor in tensors.values())
    return set(tensors)


def _constant(module: nn.Module, blank: Given, caller: Caller) -> dict[str, Tensor]:
    """Return the frozen tensors by name. The forward pass that finds them runs on copies."""
    parameters: dict[str, Tensor] = dict(module.named_parameters())
    idle = {n: p for n, p in parameters.items() if p.is_floating_point() and not p.requires_grad}
    values = {n: p.data for n, p in parameters.items() if p.untyped_storage() not in _CONSTANT}
    if not idle.keys() & values.keys():
        return idle
    for name in _never_written(module, blank, caller):
        values.pop(name, None)
    try:
        # Shifted: a moving average of trained weights begins equal to them, and would not move.
        for name, value in values.items():
            parameters[name].data = value + 1 if name in idle else value.clone()
        with traceless(module):
            with suppress(Exception):  # the trial says what is wrong with the model
                caller(module.train(), blank.clone())
            now = dict(module.named_parameters())
            return {
                name: tensor
                for name, tensor in idle.items()
                if now.get(name) is tensor
                and (name not in values or torch.equal(tensor, values[name] + 1))
            }
    finally:
        for name, value in values.items():
            parameters[name].data = value


def _never_written(module: nn.Module, blank: Given, caller: Caller) -> set[str]:
    """Return the tensors of a large base that a forward pass does not even write to, so that they
    need no copy. Raises UserError if one changes all the same."""
    if not (base := base_of(module)):
        return set()
    values = {name: own.data for name, own in module.named_parameters()}
    before = {name: fingerprint(values[name]) for name in base}

    def forward() -> None:
        with traceless(module), suppress(Exception):
            caller(module.train(), blank.clone())

    parameters = dict(module.named_parameters())
    written = written_by(forward, values)
    for name, own in parameters.items():
        if own.data_ptr() != values[name].data_ptr():
            written.add(name)
            own.data = values[name]
    if changed := [name for name in base if fingerprint(values[name]) != before[name]]:
        raise changed_in_training(changed[0])
    return base.keys() - written


def changed_in_training(name: str) -> UserError:
    """Return what to raise when `forward` has changed a frozen parameter."""
    return UserError(
        f"the model changes its frozen parameter {name} in training",
        "make it a buffer: self.register_buffer(name, tensor)",
    )
