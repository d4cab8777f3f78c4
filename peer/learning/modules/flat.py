"""A torch module whose tensors are views of one flat vector.

A model enters and leaves in one copy. Tensors that a forward pass replaces by assignment
(`self.mean = ...`) are copied back into the vector. Integers stay in the module.
"""

from __future__ import annotations

from collections.abc import Iterator, MutableMapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from typing import Any
from weakref import WeakValueDictionary

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn.modules.lazy import LazyModuleMixin
from torch.nn.parameter import is_lazy

from peer.base.files.shelf import release
from peer.base.user_code import user_code_errors
from peer.compute.frozen_base import in_float32
from peer.data.dataset.calling import Calling
from peer.data.sources.own_module.batches import moved
from peer.errors import UserError
from peer.learning.learner import Entry, LocalState, Manifest, Vector
from peer.learning.modules.frozen import FrozenTensors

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


class FlatModule:
    """A module on its device, and its vector: trained parameters (tied ones once), then the other
    float parameters that are not `frozen`, and the persistent float buffers.

    The rest is its local state: integer and bool parameters, integer buffers, and the buffers that
    are not persistent. `flat` [e] is the vector, `velocity` [trainable] the memory of the trained
    parameters' gradients, within `momentum` alone.
    """

    def __init__(
        self, module: nn.Module, device: torch.device, frozen: FrozenTensors | None = None
    ) -> None:
        """Take the module over. Raises UserError for one that has no such vector."""
        self.module = module
        trained, kept, local = _sorted_places(module)
        left_out = set() if frozen is None else {entry.name for entry in frozen.entries}
        kept = [place for place in kept if place.name not in left_out]
        _take([*trained, *kept])
        entries = [(True, trained), (False, kept)]
        self.manifest = Manifest(
            tuple(
                Entry(place.name, tuple(place.now().shape), flag)
                for flag, places in entries
                for place in places
            ),
            tuple(place.name for place, persistent in local if persistent),
            frozen=() if frozen is None else frozen.entries,
            frozen_digest="" if frozen is None else frozen.digest,
        )
        self._local = [place for place, _ in local]
        self.flat = torch.empty(self.manifest.size, dtype=torch.float32, device=device)
        self.trained = self.flat[: self.manifest.trainable]
        self.velocity = torch.zeros_like(self.trained)
        self._gradients: list[tuple[Tensor, Tensor]] = []
        self._slots = list(self._bind(module, [*trained, *kept]))
        self._free_velocity()

    def _bind(self, module: nn.Module, places: list[_Place]) -> Iterator[_Slot]:
        """Make every tensor a view of the vector, keeping its values, wherever it is shared."""
        start, views = 0, {}
        for place, entry in zip(places, self.manifest.entries, strict=True):
            tensor = place.now()
            stop = start + entry.size
            view = self.flat[start:stop].view(tensor.shape)
            view.copy_(tensor.detach())
            tensor.data = view
            if entry.trainable:
                self._gradients.append((tensor, self.velocity[start:stop].view(tensor.shape)))
            views[id(tensor)] = view, entry.trainable
            start = stop
        for place in _places(module):
            tensor = place.now()
            if id(tensor) in views:
                view, trained = views[id(tensor)]
                yield _Slot(place, tensor, view, view.data_ptr(), trained)

    def release(self) -> None:
        """Give the module up, so that another `FlatModule` can take it."""
        for slot in self._slots:
            _TAKEN.pop(id(slot.tensor), None)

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
        release()

    def vector(self) -> Vector:
        """Return the module's weights [e]."""
        vector: Vector = self.flat.cpu().numpy().copy()
        return vector

    @contextmanager
    def momentum(self) -> Iterator[None]:
        """Give `velocity` memory for as long as the block runs, at first all zeros.

        The gradients of the trained parameters are its views; outside of the block there are none.
        """
        self.velocity.untyped_storage().resize_(self.velocity.numel() * self.velocity.itemsize)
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
        self.velocity.untyped_storage().resize_(0)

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

    def _strays(self) -> list[tuple[_Slot, Any]]:
        """Return the slots whose tensors are no longer the vector's, and what is there instead."""
        return [
            (slot, now)
            for slot in self._slots
            if (now := slot.place.now()) is not slot.tensor or now.data_ptr() != slot.pointer
        ]

    def local_state(self) -> LocalState:
        """Return a copy of the tensors that are no part of the vector, by name."""
        state: LocalState = {}
        for place in self._local:
            now = place.now()
            if not isinstance(now, Tensor):
                raise UserError(f"the model has lost its buffer {place.name}", IN_PLACE)
            state[place.name] = now.detach().cpu().numpy().copy()
        return state

    def restore(self, state: LocalState) -> None:
        """Take over a `local_state`. Raises ValueError for that of another module."""
        own = self.local_state()
        if own.keys() != state.keys() or any(
            own[name].shape != value.shape or own[name].dtype != value.dtype
            for name, value in state.items()
        ):
            raise ValueError("the local state is that of another model")
        for place in self._local:
            now, value = place.now(), torch.from_numpy(state[place.name].copy())
            with torch.no_grad():
                # A buffer that was assigned in inference mode cannot be changed outside of it.
                if now.is_inference() or not now.is_contiguous():
                    place.registry[place.key] = value.to(now.device)
                else:
                    now.copy_(value)

    def layout(self) -> Layout:
        """Return shape and dtype of all tensors by name, as they are now."""
        return {
            place.name: (tuple(now.shape), now.dtype)
            for place in _places(self.module)
            if isinstance(now := place.now(), Tensor)
        }


_TAKEN: WeakValueDictionary[int, Tensor] = WeakValueDictionary()
"""The tensors of all vectors of this process by their `id`: a tensor has one place."""


def _take(places: list[_Place]) -> None:
    """Note a module's tensors. Raises UserError for a tensor of another module, as when a factory
    returns the same layer twice: training one would change the other."""
    for place in places:
        if _TAKEN.get(id(place.now())) is place.now():
            raise UserError(
                f"the model's tensor {place.name} is that of another peer's model in this process",
                "the factory must make every layer anew; of one that is loaded once, give a copy: "
                "copy.deepcopy(layer)",
            )
    _TAKEN.update((id(place.now()), place.now()) for place in places)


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


def _sorted_places(
    module: nn.Module,
) -> tuple[list[_Place], list[_Place], list[tuple[_Place, bool]]]:
    """Return the places of trained, kept and local tensors (with persistence); shared ones once."""
    places = {place.name: place for place in _places(module)}
    with user_code_errors("the model's state_dict() failed"):
        persistent = set(module.state_dict())
    trained, kept, local = [], [], []
    for name, parameter in module.named_parameters():
        if parameter.requires_grad:
            trained.append(places[name])
        elif parameter.is_floating_point():
            kept.append(places[name])
        else:
            local.append((places[name], True))
    for name, buffer in module.named_buffers():
        if name in persistent and buffer.is_floating_point():
            kept.append(places[name])
        else:
            local.append((places[name], name in persistent))
    if not trained:
        raise UserError("the model has no parameters to train")
    return trained, kept, local


def tied_names(module: nn.Module) -> dict[str, str]:
    """Return the further names that `state_dict` has for some tensors, with their first."""
    first: dict[int, str] = {}
    tensors = module.state_dict(keep_vars=True)
    found = {name: first.setdefault(id(tensor), name) for name, tensor in tensors.items()}
    return {name: own for name, own in found.items() if name != own}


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
        return in_float32(module, keeps_base=bool(calling and calling.keeps_base)).to(device)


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
