"""Copies a module's tensors into a vector and back, and leaves the module as its user made it."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Final

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn.parameter import is_lazy

from peer.base.files.shelf import is_idle_on_disk, release
from peer.base.files.tensor_file import reads_complex
from peer.base.logs import warn_once
from peer.base.names import shown
from peer.compute.frozen_base import is_shared
from peer.compute.tensor_memory import drop_values, fingerprint
from peer.data.dataset.dataset import Array
from peer.errors import UserError
from peer.learning.learner import ATTRIBUTES, STEP, THAWED, Entry, LocalState, Manifest, Vector
from peer.learning.modules.digests import joint_digest, tensor_digest

UNROUNDED: Final = f"{STEP}unrounded/"
"""The vector's tensors of float64 with all their digits, which only the training goes on with."""


def model_part(state: LocalState, manifest: Manifest) -> LocalState:
    """Return what of a learner's state belongs to its model, and not only to its training."""
    return {
        name: value
        for name, value in state.items()
        if name in manifest.local or name == ATTRIBUTES or name.startswith(THAWED)
    }


def manifest_of(module: nn.Module, *, shares_frozen: bool = False) -> Manifest:
    """Return the layout of a module's vector, which is that of `FlatModule`. A complex number is
    two values. Raises UserError for a module that has no such vector."""
    persistent = set(module.state_dict(keep_vars=True))
    parameters = dict(module.named_parameters())
    tensors: dict[str, Tensor] = {**parameters}
    tensors |= {name: own for name, own in module.named_buffers() if name in persistent}
    trained, untrained, frozen, local = [], [], [], []
    for name, tensor in tensors.items():
        _check_tensor(name, tensor)
        shape = tuple(_real(tensor).shape)
        if name in parameters and tensor.requires_grad:
            trained.append(Entry(name, shape))
        elif not _real(tensor).is_floating_point() or tensor.layout != torch.strided:
            local.append(name)
        elif name in parameters and not shares_frozen:
            frozen.append(Entry(name, shape, trainable=False))
        else:
            untrained.append(Entry(name, shape, trainable=False))
    if not trained:
        raise UserError("the model has no parameters to train")
    local = [name for name in local if tensors[name].layout == torch.strided]
    digest = joint_digest([tensor_digest(own.name, _real(tensors[own.name])) for own in frozen])
    return Manifest((*trained, *untrained), tuple(local), (), tuple(frozen), digest)


def _check_tensor(name: str, tensor: Tensor) -> None:
    if is_lazy(tensor) or tensor.is_meta:
        raise UserError(
            f"the model's tensor {name} has no values until the model is called, and panmesh does "
            "not call it",
            "give a lazy layer its sizes, or call the model once in the function that makes it",
        )
    if tensor.requires_grad and tensor.layout != torch.strided:
        raise UserError(f"the model's tensor {name} is not a dense array of plain numbers")
    if tensor.requires_grad and _real(tensor).dtype == torch.float64:
        warn_once(
            "the model has weights of float64, which are rounded to float32 where they are "
            "averaged, scored or exported"
        )


class Weights:
    """The tensors of a `module` in the layout of a `manifest`. `make` returns another such module
    as its factory makes it. The methods raise UserError if a tensor is gone or has another shape.
    """

    def __init__(
        self, module: nn.Module, manifest: Manifest, make: Callable[[], nn.Module]
    ) -> None:
        self._module = module
        self._manifest = manifest
        self._of_factory = cache(make)
        self._sums = self._frozen_sums()
        self._thawed: set[str] = set()
        tensors = self._tensors(())
        frozen = {entry.name: tensors[entry.name] for entry in manifest.frozen}
        self._shared = {name: own for name, own in frozen.items() if is_shared(own)}

    def vector(self) -> Vector:
        """Return the module's vector [e]."""
        vector = np.empty(self._manifest.size, np.float32)
        tensors = self._tensors(self._manifest.entries)
        for name, view in self._manifest.unflatten(vector).items():
            torch.from_numpy(view).copy_(tensors[name])
        return vector

    def local_state(self) -> LocalState:
        """Return a copy of the whole numbers, and of the frozen tensors that have changed."""
        changed = [name for name, total in self._frozen_sums().items() if total != self._sums[name]]
        if set(changed) - self._thawed:
            warn_once(
                f"the training step changes {shown(changed, 2)}, which the model has frozen, so "
                "that stays at this site; to share it, freeze it in the step instead"
            )
        self._thawed.update(changed)
        for name in self._shared.keys() & changed:  # the other modules must not have that change
            shared = self._make_own(name)
            shared.copy_(self._of_factory().get_parameter(name).detach())
        tensors = self._tensors(())
        state = {name: tensors[name].numpy(force=True).copy() for name in self._manifest.local}
        return state | {THAWED + name: _floats(tensors[name]).copy() for name in self._thawed}

    def _make_own(self, name: str) -> Tensor:
        """Give a tensor of a shared base memory of its own, and return the shared one."""
        parameter = self._module.get_parameter(name)
        parameter.data = parameter.data.clone()
        return self._shared.pop(name)

    def rest(self) -> None:
        """Give back the memory of large trained weights. They have no values until `load`."""
        if is_idle_on_disk(4 * self._manifest.trainable):
            trained = tuple(entry for entry in self._manifest.entries if entry.trainable)
            tensors = self._tensors(trained)
            drop_values(tensors[entry.name] for entry in trained)

    def load(self, vector: Vector, state: LocalState) -> None:
        """Give the module a `vector` [e], and the tensors of a `local_state`."""
        values: LocalState = {**self._manifest.unflatten(vector)}
        values |= {name: state[name] for name in self._manifest.local}
        thawed = {n.removeprefix(THAWED): own for n, own in state.items() if n.startswith(THAWED)}
        values |= thawed
        for name in self._thawed - thawed.keys():
            values[name] = _floats(_real(self._of_factory().get_parameter(name)))
        self._thawed = set(thawed)
        for name in self._shared.keys() & thawed.keys():
            self._make_own(name)
        tensors = self._tensors(self._manifest.entries)
        for name, value in values.items():
            tensor = tensors[name]
            new = torch.from_numpy(value if value.flags.writeable else value.copy())
            # An expanded buffer, such as the positions of a transformer, cannot be written to.
            if tensor.is_floating_point() or not torch.equal(tensor.cpu(), new):
                with torch.inference_mode(tensor.is_inference()), torch.no_grad():
                    tensor.copy_(new)
        release()

    def unrounded(self) -> LocalState:
        """Return a copy of those tensors of the vector that have more digits than it holds."""
        tensors = self._tensors(self._manifest.entries)
        names = [own.name for own in self._manifest.entries]
        wide = [name for name in names if tensors[name].dtype == torch.float64]
        return {UNROUNDED + name: tensors[name].numpy(force=True).copy() for name in wide}

    def undo_rounding(self, state: LocalState) -> None:
        """Give the digits of `unrounded` back to each value that only the rounding has changed."""
        if not (names := [name for name in state if name.startswith(UNROUNDED)]):
            return
        tensors = self._tensors(self._manifest.entries)
        for name in names:
            tensor = tensors[name.removeprefix(UNROUNDED)]
            exact = torch.tensor(state[name], device=tensor.device)
            tensor.copy_(torch.where(exact.float() == tensor, exact, tensor))

    def frozen_tensors(self, state: LocalState) -> LocalState:
        """Return the frozen tensors of the model that has a `local_state`; nobody may change
        them."""
        own = self._tensors(())
        found = {}
        for name in (entry.name for entry in self._manifest.frozen):
            if THAWED + name in state:
                found[name] = state[THAWED + name]
            elif name in self._thawed:
                found[name] = _floats(_real(self._of_factory().get_parameter(name)))
            else:
                found[name] = _floats(own[name])
        return found

    def for_state_dict(self, tensors: LocalState) -> LocalState:
        """Return a model's tensors as `load_state_dict` takes them: with complex numbers in place
        of pairs, and tied ones under all their names."""
        found = dict(tensors)
        first_names: dict[int, str] = {}
        own = self._module.state_dict(keep_vars=True)
        for name in own.keys() & tensors.keys():
            first_names[id(own[name])] = name
            if own[name].is_complex():
                found[name] = _complex(tensors[name])
        tied = {name: first_names.get(id(tensor)) for name, tensor in own.items()}
        return {name: found[first] for name, first in tied.items() if first} | found

    def _frozen_sums(self) -> dict[str, str]:
        tensors = self._tensors(self._manifest.frozen) if self._manifest.frozen else {}
        return {entry.name: fingerprint(tensors[entry.name]) for entry in self._manifest.frozen}

    def _tensors(self, entries: tuple[Entry, ...]) -> dict[str, Tensor]:
        """Return all tensors by name. They are looked up anew, as a step may replace them."""
        module = self._module
        named = [
            *module.named_parameters(remove_duplicate=False),
            *module.named_buffers(remove_duplicate=False),
        ]
        tensors = {name: _real(tensor) for name, tensor in named}
        shapes = dict.fromkeys(self._manifest.local) | {own.name: own.shape for own in entries}
        for name, shape in shapes.items():
            if name not in tensors or shape not in (None, tuple(tensors[name].shape)):
                raise UserError(
                    f"the training step removes the model's tensor {name}, or changes its shape, "
                    "and peers can only average tensors that stay",
                    "give the model its final layers in the function that makes it",
                )
        return tensors


def _real(tensor: Tensor) -> Tensor:
    """Return a tensor's own values without a gradient; of a complex one [...], as [..., 2]."""
    return torch.view_as_real(tensor.detach()) if tensor.is_complex() else tensor.detach()


def _complex(pairs: Vector) -> Array:
    """Return pairs [..., 2] as complex numbers [...], if a file of these could be read again."""
    if reads_complex():
        return np.ascontiguousarray(pairs, np.float32).view(np.complex64)[..., 0]
    warn_once(
        "the model's files have complex tensors as pairs, which load_state_dict refuses; "
        "safetensors 0.7 or later can hold them"
    )
    return pairs


def _floats(tensor: Tensor) -> Vector:
    return tensor.float().numpy(force=True)
