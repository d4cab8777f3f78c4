"""Frozen tensors: parameters that training never changes. A process holds each of them once."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cached_property
from weakref import WeakValueDictionary

import torch
from torch import Tensor, nn

from peer.base.rng import GLOBAL_RNG
from peer.compute.frozen_base import base_of
from peer.compute.tensor_memory import fingerprint, written_by
from peer.errors import UserError
from peer.learning.learner import Entry, LocalState
from peer.learning.modules.calling import Caller, Given
from peer.learning.modules.digests import joint_digest, tensor_digest
from peer.learning.modules.untouched import traceless

_HELD: WeakValueDictionary[tuple[str, torch.device, torch.dtype], Tensor] = WeakValueDictionary()
"""The values of this process's frozen tensors, by digest, device and type."""


class FrozenTensors:
    """The frozen tensors of a module: float parameters without a gradient that a forward pass in
    training leaves as they are. [choice] One that it changes counts as a buffer.

    `entries` are their names and shapes; `digest` is 32 hex digits of these and the values, empty
    without any.
    """

    def __init__(self, module: nn.Module, blank: Given, caller: Caller) -> None:
        """Give them the memory of equal tensors of this process. `blank`: inputs [2, *shape]."""
        self._module = module
        with GLOBAL_RNG:  # peers of one process may have been given the same layer
            self._tensors = _constant(module, blank, caller)
            digests = [tensor_digest(name, tensor) for name, tensor in self._tensors.items()]
            self._held = [*map(_hold, self._tensors.values(), digests)]
        self._versions = {name: tensor._version for name, tensor in self._tensors.items()}
        self._is_watched = False
        self.entries = tuple(
            Entry(name, tuple(tensor.shape), trainable=False)
            for name, tensor in self._tensors.items()
        )
        self.digest = joint_digest(digests)

    def arrays(self) -> LocalState:
        """Return their values in float32 by name; nobody may change them."""
        return {name: tensor.float().numpy(force=True) for name, tensor in self._tensors.items()}

    @cached_property
    def _sums(self) -> dict[str, str]:
        """The first checksum of each, in which a change through `.data` shows, too."""
        return {name: fingerprint(own) for name, own in self._tensors.items()}

    @contextmanager
    def watched(self) -> Iterator[None]:
        """Raise UserError after a block in which a user's step has changed one. That reads them
        all, so of nested blocks only the outermost does it."""
        before, was_watched, self._is_watched = self._sums, self._is_watched, True
        try:
            yield
        finally:
            self._is_watched = was_watched
        tensors = () if was_watched else self._tensors.items()
        if changed := [name for name, own in tensors if fingerprint(own) != before[name]]:
            raise UserError(
                f"the training step changes {changed[0]}, which is frozen, and so is neither "
                "exchanged nor stored",
                "make the model with requires_grad on for it; the step may switch that off",
            )

    def check(self) -> None:
        """Raise UserError if one was changed after all: no checkpoint would have its values."""
        now = dict(self._module.named_parameters()) if self._tensors else {}
        for name, tensor in self._tensors.items():
            if now.get(name) is not tensor or tensor._version != self._versions[name]:
                raise _changed_in_training(name)


def _constant(module: nn.Module, blank: Given, caller: Caller) -> dict[str, Tensor]:
    """Return the frozen tensors by name. The forward pass that finds them runs on copies."""
    parameters: dict[str, Tensor] = dict(module.named_parameters())
    idle = {n: p for n, p in parameters.items() if p.is_floating_point() and not p.requires_grad}
    held = {tensor.data_ptr() for tensor in _HELD.values()}
    values = {n: p.data for n, p in parameters.items() if p.data_ptr() not in held}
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
        raise _changed_in_training(changed[0])
    return base.keys() - written


def _changed_in_training(name: str) -> UserError:
    return UserError(
        f"the model changes its frozen parameter {name} in training",
        "make it a buffer: self.register_buffer(name, tensor)",
    )


def _hold(tensor: Tensor, digest: str) -> Tensor:
    """Let a tensor use the memory of an equal one; return what keeps that memory known."""
    held = _HELD.setdefault((digest, tensor.device, tensor.dtype), tensor.data.contiguous())
    tensor.data = held
    return held
