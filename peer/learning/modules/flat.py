"""`Weights` for panmesh's own optimisers, which step on one flat tensor.

A model enters and leaves in one copy. Tensors that a forward pass replaces by assignment
(`self.mean = ...`) are copied back into the vector.
"""

from __future__ import annotations

from collections.abc import Iterator, MutableMapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn.modules.lazy import LazyModuleMixin
from torch.nn.parameter import is_lazy

from peer.base.files.shelf import unload_pages
from peer.base.user_code import user_code_errors
from peer.compute.frozen_base import in_float32, placed
from peer.data.dataset.calling import Calling
from peer.data.sources.own_module.batches import moved
from peer.errors import UserError
from peer.learning.learner import LocalState, Manifest, Vector
from peer.learning.modules.frozen import changed_in_training
from peer.learning.modules.weights import Weights

Layout = dict[str, tuple[tuple[int, ...], torch.dtype]]
"""Shape and dtype of tensors by name."""

IN_PLACE = "make it in __init__ in its final shape, and change its values alone"


@dataclass(frozen=True, slots=True)
class _Place:
    """Where a module keeps a tensor: `registry` is `_parameters` or `_buffers` of a submodule."""

    name: str
    registry: MutableMapping[str, Any]
    key: str

    def now(self) -> Any:
        """Return what is there now; None when it was deleted."""
        # The registries of a scripted module have no `get`.
        return self.registry[self.key] if self.key in self.registry else None  # noqa: SIM401


@dataclass(frozen=True, slots=True)
class _Slot:
    """A tensor of the vector: `view` are its values there, `pointer` their address."""

    place: _Place
    tensor: Tensor
    view: Tensor
    pointer: int
    trained: bool


class FlatWeights(Weights):
    """The weights of a module on its device, whose tensors become views of the vector `flat` [e].

    `velocity` [trainable] is the memory of the trained parameters' gradients, within `momentum`
    alone. The local state also has the buffers that are not persistent.
    """

    def __init__(self, module: nn.Module, manifest: Manifest, device: torch.device) -> None:
        super().__init__(module, manifest)
        known = {entry.name for entry in (*manifest.entries, *manifest.frozen)}
        tensors = dict([*module.named_parameters(), *module.named_buffers()])
        self._local = tuple(name for name in tensors if name not in known)
        self._local_places = [place for place in _places(module) if place.name in self._local]
        self._own_tensors = [place.now() for place in self._local_places]
        frozen = {entry.name: tensors[entry.name] for entry in manifest.frozen}
        self._frozen = {name: (tensor, tensor._version) for name, tensor in frozen.items()}
        self.flat = torch.empty(manifest.size, dtype=torch.float32, device=device)
        self.trained = self.flat[: manifest.trainable]
        self.velocity = torch.zeros_like(self.trained)
        self._gradients: list[tuple[Tensor, Tensor]] = []
        self._slots = list(self._bind(tensors))
        self._free_velocity()

    def _bind(self, tensors: dict[str, Tensor]) -> Iterator[_Slot]:
        """Make every tensor a view of the vector, keeping its values, wherever it is shared."""
        start, views = 0, {}
        for entry in self.manifest.entries:
            tensor = tensors[entry.name]
            stop = start + entry.size
            view = self.flat[start:stop].view(tensor.shape)
            view.copy_(tensor.detach())
            tensor.data = view
            if entry.trainable:
                self._gradients.append((tensor, self.velocity[start:stop].view(tensor.shape)))
            views[id(tensor)] = view, entry.trainable
            start = stop
        for place in _places(self.module):
            tensor = place.now()
            if id(tensor) in views:
                view, trained = views[id(tensor)]
                yield _Slot(place, tensor, view, view.data_ptr(), trained)

    def part(self) -> None:
        """Give every tensor memory of its own, until the next `load`. Of views of one storage,
        torch.export.load makes the buffers need gradients, too, which BatchNorm refuses."""
        for slot in self._slots:
            slot.tensor.data = slot.view.clone()

    def load(self, model: Vector) -> None:
        """Give the module the weights of `model` [e]."""
        if model.shape != (self.manifest.size,):
            raise ValueError(f"the model has {self.manifest.size} values, not {model.shape}")
        for slot, _ in self._strays():
            _put_back(slot)
        if self.flat.device.type == "cpu":
            np.copyto(self.flat.numpy(), model)  # no copy in between: a model may be large
        else:
            with torch.no_grad():
                self.flat.copy_(torch.tensor(model))
        unload_pages()

    def vector(self) -> Vector:
        """Return the module's weights [e]."""
        vector: Vector = self.flat.cpu().numpy().copy()
        return vector

    def gradients(self) -> list[Tensor]:
        """Return each trained parameter's view of `velocity`."""
        return [view for _, view in self._gradients]

    @contextmanager
    def momentum(self) -> Iterator[None]:
        """Give `velocity` memory for as long as the block runs, at first all zeros.

        The gradients of the trained parameters are its views; outside of the block there are none.
        """
        self._resize_velocity(self.velocity.numel() * self.velocity.itemsize)
        self.velocity.zero_()
        for tensor, view in self._gradients:
            tensor.grad = view
        try:
            yield
        finally:
            self._free_velocity()

    def _free_velocity(self) -> None:
        for tensor, _ in self._gradients:
            tensor.grad = None  # whoever copies the module must not read memory that is gone
        self._resize_velocity(0)

    def _resize_velocity(self, size: int) -> None:
        if self.velocity.device.type != "mps":  # torch resizes no storage there
            self.velocity.untyped_storage().resize_(size)

    def gather(self) -> None:
        """Bring into the vector what a forward pass has replaced by assignment.

        Raises UserError when that has another shape, or is a parameter to train, whose gradient
        would be lost.
        """
        # All values first: a module may pass on a tensor from one name to the next.
        strays = [(slot, _replacement(slot, now)) for slot, now in self._strays()]
        for slot, value in strays:
            _put_back(slot)
            with torch.no_grad():
                slot.view.copy_(value)
        self._own_local_tensors()

    def _own_local_tensors(self) -> None:
        """Copy each local buffer that was assigned. It may be a view of the user's samples, which
        `restore` would overwrite, or hang on the graph of a batch that is done."""
        for at, place in enumerate(self._local_places):
            now = place.now()
            if isinstance(now, Tensor) and (now is not self._own_tensors[at] or now.grad_fn):
                own = now if isinstance(now, nn.Parameter) else now.detach().clone()
                place.registry[place.key] = self._own_tensors[at] = own

    def _strays(self) -> list[tuple[_Slot, Any]]:
        """Return the slots whose tensors are no longer the vector's, and what is there instead."""
        return [
            (slot, now)
            for slot in self._slots
            if (now := slot.place.now()) is not slot.tensor or now.data_ptr() != slot.pointer
        ]

    def check_frozen(self) -> None:
        """Raise UserError if torch has written to a frozen tensor: no checkpoint would have it."""
        now = dict(self.module.named_parameters()) if self._frozen else {}
        for name, (tensor, version) in self._frozen.items():
            if now.get(name) is not tensor or tensor._version != version:
                raise changed_in_training(name)

    def restore(self, state: LocalState) -> None:
        """Take over a `local_state`. Raises ValueError for that of another module."""
        present = self.local_state()
        if present.keys() != state.keys() or any(
            present[name].shape != value.shape or present[name].dtype != value.dtype
            for name, value in state.items()
        ):
            raise ValueError("the local state is that of another model")
        for place in self._local_places:
            # Training could not write to a buffer that an evaluation has assigned or expanded.
            if (now := place.now()).is_inference() or not now.is_contiguous():
                place.registry[place.key] = now.clone(memory_format=torch.contiguous_format)
        super().restore(state)

    def layout(self) -> Layout:
        """Return shape and dtype of all tensors by name, as they are now."""
        return {
            place.name: (tuple(now.shape), now.dtype)
            for place in _places(self.module)
            if isinstance(now := place.now(), Tensor)
        }


def _replacement(slot: _Slot, now: Any) -> Tensor:
    """Return a copy of what a slot's tensor was replaced by."""
    name = slot.place.name
    if slot.trained and now is not slot.tensor:
        raise UserError(
            f"the model replaces its parameter {name} while it computes",
            "change its values in place, with torch.no_grad(), or make it a buffer",
        )
    if not isinstance(now, Tensor) or now.shape != slot.view.shape or now.is_complex():
        raise UserError(f"the model changes the shape of its tensor {name}", IN_PLACE)
    return now.detach().clone()


def _put_back(slot: _Slot) -> None:
    slot.tensor.data = slot.view
    slot.place.registry[slot.place.key] = slot.tensor


def _places(module: nn.Module) -> Iterator[_Place]:
    """Yield where the parameters and buffers are: of shared ones all places."""
    for prefix, part in module.named_modules():
        for registry in (part._parameters, part._buffers):
            for key, tensor in registry.items():
                if isinstance(tensor, Tensor):
                    yield _Place(f"{prefix}.{key}" if prefix else key, registry, key)


def to_device(module: nn.Module, device: torch.device, calling: Calling | None = None) -> nn.Module:
    """Return the module on `device`, its floating-point tensors in float32, but for a frozen base
    that the `calling` keeps in its own type.

    Raises UserError for tensors that no vector of float32 can hold.
    """
    for name, tensor in _named_tensors(module):
        if tensor.is_meta:
            raise UserError(
                f"the model's tensor {name} is on the meta device: it has no values",
                "make the model on the cpu",
            )
        if tensor.is_complex():
            raise UserError(
                f"the model's tensor {name} is complex, and models are exchanged as real numbers",
                "keep real and imaginary part, [..., 2], and call torch.view_as_complex in forward",
            )
        if tensor.layout != torch.strided or tensor.is_quantized:
            raise UserError(f"the model's tensor {name} is not a dense array of plain numbers")
    _check_overlaps(module)
    if device.type != "cpu":
        for part in module.modules():
            if isinstance(part, LazyModuleMixin):
                vars(part)["initialize_parameters"] = partial(_fill_on_cpu, part, device)
    with user_code_errors("the model cannot be moved to its device"):
        module = in_float32(module, keeps_base=bool(calling and calling.keeps_base))
    return placed(module, device)


def _fill_on_cpu(layer: Any, device: torch.device, /, *inputs: Any, **named: Any) -> None:
    """Give a lazy layer its first weights. Of the same seed a GPU would draw other ones, and peers
    with and without a GPU would refuse each other."""
    del layer.initialize_parameters
    inputs, named = moved((inputs, named), torch.device("cpu"))
    layer.cpu().initialize_parameters(*inputs, **named)
    layer.to(device)


def _named_tensors(module: nn.Module) -> Iterator[tuple[str, Tensor]]:
    """Yield the tensors that exist: lazy layers make theirs on the first call."""
    tensors = [*module.named_parameters(), *module.named_buffers()]
    yield from ((name, tensor) for name, tensor in tensors if not is_lazy(tensor))


def _check_overlaps(module: nn.Module) -> None:
    """Raise UserError when two tensors share memory without being one: they would be parted."""
    spans = [
        (tensor.data_ptr(), tensor.numel() * tensor.element_size(), name)
        for name, tensor in _named_tensors(module)
        if tensor.numel() and tensor.device.type == "cpu" and tensor.is_contiguous()
    ]
    spans.sort(key=lambda span: span[0])
    for (start, size, name), (following, _, other) in pairwise(spans):
        if following < start + size:
            raise UserError(
                f"the model's tensors {name} and {other} share memory",
                "tie layers by giving both one parameter: decoder.weight = encoder.weight",
            )
