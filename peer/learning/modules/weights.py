"""The tensors of a module: which of them travel, and how they get into a vector and back."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from functools import cache
from typing import Final

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn.parameter import is_lazy
from torch.optim.optimizer import register_optimizer_step_pre_hook

from peer.base.files.shelf import is_idle_on_disk, unload_pages
from peer.base.files.tensor_file import reads_complex
from peer.base.logs import warn_once
from peer.base.names import shown
from peer.base.user_code import user_code_errors
from peer.compute.frozen_base import base_of
from peer.compute.tensor_memory import drop_values, fingerprint
from peer.data.dataset.dataset import Array
from peer.errors import UserError
from peer.learning.learner import STEP, THAWED, Entry, LocalState, Manifest, Vector
from peer.learning.modules.buffers import travelling
from peer.learning.modules.digests import joint_digest, tensor_digest

UNROUNDED: Final = f"{STEP}unrounded/"
"""The vector's tensors of float64 with all their digits, which only the training goes on with."""


def manifest_of(
    module: nn.Module, frozen_names: Collection[str] | None = None, buffers: Sequence[str] = ("*",)
) -> Manifest:
    """Return the layout of a module's vector. Raises UserError for a module that has none.

    The vector has the trained parameters, tied ones once, and then those other floats of the
    `state_dict` that are `travelling` by the patterns `buffers`. A complex number is two values.
    Whole numbers, masks, and the parameters that stay frozen never travel. Unless `frozen_names`
    says which these are, they are all those without a gradient.
    """
    with user_code_errors("the model's state_dict() failed"):
        persistent = set(module.state_dict(keep_vars=True))
    parameters = dict(module.named_parameters())
    tensors: dict[str, Tensor] = {**parameters}
    tensors |= {name: buffer for name, buffer in module.named_buffers() if name in persistent}
    shared = travelling(module, tensors, buffers)
    trained, untrained, frozen, local = [], [], [], []
    for name, tensor in tensors.items():
        _check_tensor(name, tensor)
        if tensor.layout != torch.strided:
            continue
        values = _real(tensor)
        shape = tuple(values.shape)
        if name in parameters and tensor.requires_grad:
            trained.append(Entry(name, shape))
        elif not values.is_floating_point():
            local.append(name)
        elif name in (parameters if frozen_names is None else frozen_names):
            frozen.append(Entry(name, shape, trainable=False))
        elif name not in shared or _is_mask(values):
            local.append(name)
        else:
            untrained.append(Entry(name, shape, trainable=False))
    if not trained:
        raise UserError("the model has no parameters to train")
    digests = [tensor_digest(entry.name, _real(tensors[entry.name])) for entry in frozen]
    return Manifest((*trained, *untrained), tuple(local), (), tuple(frozen), joint_digest(digests))


def _is_mask(values: Tensor) -> bool:
    """Tell whether some values are not finite, so that no mean of them could be.

    A buffer without any finite value is waiting for its first ones, as a running minimum does.
    It is a statistic of the data, and is averaged like any other.
    """
    is_finite = values.isfinite()
    return bool(is_finite.any() and not is_finite.all())


def not_finite_at_start(name: str) -> UserError:
    """Return what to raise for a buffer that has no finite value, and gets none in training."""
    return UserError(
        f"the model starts with values in {name} that are not finite",
        "give such a constant persistent=False",
    )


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
    """Owns the tensors of a `module`, which are in the layout of a `manifest`.

    The module stays as its user has made it. `make` returns another one, fresh from the factory; a
    step may change frozen tensors only if there is that. The methods raise UserError if a tensor is
    gone or has another shape.
    """

    def __init__(
        self, module: nn.Module, manifest: Manifest, make: Callable[[], nn.Module] | None = None
    ) -> None:
        self.module = module
        self.manifest = manifest
        self._of_factory = None if make is None else cache(make)
        self._local = manifest.local
        self._thawed: set[str] = set()
        self._is_watched = False
        self._first_fingerprints = self._fingerprints()
        frozen_names = {entry.name for entry in manifest.frozen}
        base = base_of(module).items()
        # Other modules may use the memory of these.
        self._shared = {name: tensor.data for name, tensor in base if name in frozen_names}

    def vector(self) -> Vector:
        """Return the module's vector [e]."""
        vector = np.empty(self.manifest.size, np.float32)
        tensors = self._tensors(self.manifest.entries)
        for name, view in self.manifest.unflatten(vector).items():
            torch.from_numpy(view).copy_(tensors[name])
        return vector

    def load(self, vector: Vector) -> None:
        """Give the module a `vector` [e]. Raises ValueError for one of another size."""
        self._write(self.manifest.unflatten(vector), self._tensors(self.manifest.entries))
        unload_pages()

    def local_state(self) -> LocalState:
        """Return a copy of the tensors that do not travel, but for frozen ones that are as the
        factory has made them."""
        if not (self._local or self._thawed):
            return {}
        tensors = self._tensors(())
        state = {name: _copy_of(tensors[name]) for name in self._local}
        return state | {THAWED + name: _floats(tensors[name]).copy() for name in self._thawed}

    def restore(self, state: LocalState) -> None:
        """Give the module the tensors of a `local_state`, which may have further arrays."""
        values = {name: state[name] for name in self._local}
        thawed = {name.removeprefix(THAWED) for name in state if name.startswith(THAWED)}
        values |= {name: state[THAWED + name] for name in thawed}
        values |= {name: _floats(self._pristine(name)) for name in self._thawed - thawed}
        self._thawed = thawed
        for name in self._shared.keys() & thawed:
            self._make_own(name)
        if not values:
            return
        tensors = self._tensors(())
        for name in self._local:
            if tensors[name].shape != values[name].shape:  # as a quantiser's after its first call
                tensors[name] = self.module.get_buffer(name).resize_(values[name].shape)
        self._write(values, tensors)

    def _write(self, values: LocalState, tensors: dict[str, Tensor]) -> None:
        for name, value in values.items():
            tensor = tensors[name]
            new = torch.from_numpy(value if value.flags.writeable else value.copy())
            # An expanded buffer, such as the positions of a transformer, cannot be written to.
            if not tensor.is_contiguous() and torch.equal(tensor.cpu(), new.to(tensor.dtype)):
                continue
            with torch.inference_mode(tensor.is_inference()), torch.no_grad():
                tensor.copy_(new)

    def rest(self) -> None:
        """Give back the memory of large trained weights. They have no values until `load`."""
        if is_idle_on_disk(4 * self.manifest.trainable):
            trained = tuple(entry for entry in self.manifest.entries if entry.trainable)
            tensors = self._tensors(trained)
            drop_values(tensors[entry.name] for entry in trained)

    # Frozen tensors

    @contextmanager
    def watching_frozen(self) -> Iterator[None]:
        """Deal with the frozen tensors that a user's step changes during a block: they become this
        network's own, or UserError is raised. That reads them all, so only the outermost of nested
        blocks does it."""
        if self._is_watched:
            yield
            return
        self._is_watched = True
        try:
            with register_optimizer_step_pre_hook(self._part) if self._shared else nullcontext():
                yield
        finally:
            self._is_watched = False
        now = self._fingerprints()
        self._thaw([name for name in now if now[name] != self._first_fingerprints[name]])

    def _part(self, *_: object) -> None:
        """Take out of the shared base what an optimiser is about to train."""
        for name in [*self._shared]:
            if self.module.get_parameter(name).grad is not None:
                self._make_own(name)

    def _thaw(self, changed: list[str]) -> None:
        if changed and self._of_factory is None:
            raise UserError(
                f"the training step changes {changed[0]}, which is frozen, and so is neither "
                "exchanged nor stored",
                "make the model with requires_grad on for it; the step may switch that off",
            )
        if set(changed) - self._thawed:
            warn_once(
                f"the training step changes {shown(changed, 2)}, which the model has frozen, so "
                "that stays at this site; to share it, freeze it in the step instead"
            )
        self._thawed.update(changed)
        for name in self._shared.keys() & changed:  # the other modules must not have that change
            shared = self._make_own(name)
            if fingerprint(shared.copy_(self._pristine(name))) != self._first_fingerprints[name]:
                raise UserError(
                    f"the training step has changed {name}, a large frozen tensor that the model's "
                    "factory gives to all networks",
                    "let the factory make a copy of it, by clone()",
                )

    def _make_own(self, name: str) -> Tensor:
        """Give a tensor of a shared base memory of its own, and return the shared one."""
        parameter = self.module.get_parameter(name)
        parameter.data = parameter.data.clone()
        return self._shared.pop(name)

    def _pristine(self, name: str) -> Tensor:
        """Return a frozen tensor as the factory makes it."""
        assert self._of_factory is not None
        return _real(self._of_factory().get_parameter(name))

    def _fingerprints(self) -> dict[str, str]:
        frozen = self.manifest.frozen
        tensors = self._tensors(frozen) if frozen else {}
        return {entry.name: fingerprint(tensors[entry.name]) for entry in frozen}

    def frozen_tensors(self, state: LocalState) -> LocalState:
        """Return the frozen tensors of the network that has a `local_state`, in float32. Nobody may
        change them."""
        tensors = self._tensors(())
        arrays = {}
        for name in (entry.name for entry in self.manifest.frozen):
            if THAWED + name in state:
                arrays[name] = state[THAWED + name]
            else:
                arrays[name] = _floats(
                    self._pristine(name) if name in self._thawed else tensors[name]
                )
        return arrays

    # Types that the vector lacks

    def unrounded(self) -> LocalState:
        """Return a copy of those tensors of the vector that have more digits than it holds."""
        tensors = self._tensors(self.manifest.entries)
        names = [own.name for own in self.manifest.entries]
        wide = [name for name in names if tensors[name].dtype == torch.float64]
        return {UNROUNDED + name: tensors[name].numpy(force=True).copy() for name in wide}

    def undo_rounding(self, state: LocalState) -> None:
        """Give the digits of `unrounded` back to each value that only the rounding has changed."""
        if not (names := [name for name in state if name.startswith(UNROUNDED)]):
            return
        tensors = self._tensors(self.manifest.entries)
        for name in names:
            tensor = tensors[name.removeprefix(UNROUNDED)]
            exact = torch.tensor(state[name], device=tensor.device)
            tensor.copy_(torch.where(exact.float() == tensor, exact, tensor))

    # Names

    def tied_names(self) -> dict[str, str]:
        """Return the further names that `state_dict` has for some tensors, with their first."""
        first_name_of: dict[int, str] = {}
        aliases = {}
        for name, tensor in self.module.state_dict(keep_vars=True).items():
            first_name = first_name_of.setdefault(id(tensor), name)
            if first_name != name:
                aliases[name] = first_name
        return aliases

    def for_state_dict(self, arrays: LocalState) -> LocalState:
        """Return a model's arrays as `load_state_dict` takes them: with complex numbers in place of
        pairs, and tied ones under all their names."""
        arrays = dict(arrays)
        for name, tensor in self.module.state_dict(keep_vars=True).items():
            if name in arrays and tensor.is_complex():
                arrays[name] = _complex(arrays[name])
        aliases = self.tied_names().items()
        return {name: arrays[first] for name, first in aliases if first in arrays} | arrays

    def _tensors(self, entries: tuple[Entry, ...]) -> dict[str, Tensor]:
        """Return all tensors by name. They are looked up anew, as a step may replace them."""
        module = self.module
        named = [
            *module.named_parameters(remove_duplicate=False),
            *module.named_buffers(remove_duplicate=False),
        ]
        tensors = {name: _real(tensor) for name, tensor in named}
        shapes = dict.fromkeys(self._local) | {own.name: own.shape for own in entries}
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


def _copy_of(tensor: Tensor) -> Array:
    """numpy has no bfloat16, and torch can no longer resize memory that numpy has seen."""
    own = tensor.clone(memory_format=torch.contiguous_format)
    return _floats(own) if own.dtype == torch.bfloat16 else own.numpy(force=True)


def _floats(tensor: Tensor) -> Vector:
    return tensor.float().numpy(force=True)
