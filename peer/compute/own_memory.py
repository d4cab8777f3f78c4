"""Gives each module memory of its own, whatever its factory shares between calls.

A factory may use a tensor or a layer that the program has loaded once. Training would then change
the program's own tensor, and all networks of a process at once. Only a second call shows that.
"""

from __future__ import annotations

from contextlib import suppress
from weakref import WeakValueDictionary

import torch
from torch import Tensor, nn
from torch.nn.parameter import is_lazy

from peer.compute.frozen_base import base_of, with_same_base
from peer.errors import UserError

_SEEN: WeakValueDictionary[int, object] = WeakValueDictionary()
"""By their `id`: the factories that were called, and the tensors and storages that they gave."""


def note_first_call(factory: object, module: nn.Module) -> bool:
    """Tell whether a `module` is the first of its factory. Such a module is only noted, and must
    not be used, since nothing shows yet what it shares."""
    if _was_seen(factory):
        return False
    with suppress(TypeError):  # it takes no weak reference, so each of its calls is a first one
        _SEEN[id(factory)] = factory
    _note(module)
    return True


def with_own_memory(module: nn.Module) -> nn.Module:
    """Return the module, or a copy of it, that shares only the memory of a large frozen base.

    Raises UserError if it has a trained layer of another module, and cannot be copied.
    """
    tensors = _tensors_of(module)
    shared = {name: tensor for name, tensor in tensors.items() if _was_seen(tensor)}
    if shared and (copied := with_same_base(module)) is not None:
        return copied
    for name, tensor in shared.items():
        is_frozen = isinstance(tensor, nn.Parameter) and not tensor.requires_grad
        if not is_frozen:
            raise UserError(
                f"the model's tensor {name} is that of another network, and the model cannot be "
                "copied",
                "the factory must make every layer anew; of one that is loaded once, give a copy: "
                "copy.deepcopy(layer)",
            )
    left_alone = shared.keys() | base_of(module).keys()
    _copy_borrowed([tensor for name, tensor in tensors.items() if name not in left_alone])
    _note(module)
    return module


def _copy_borrowed(tensors: list[Tensor]) -> None:
    """Move the tensors whose memory is somebody else's. Views of one storage stay so."""
    copies: dict[int, torch.UntypedStorage] = {}
    for tensor in filter(_is_dense, tensors):
        storage = tensor.untyped_storage()
        # The memory of an array of numpy gets a new storage in each call, which is not resizable.
        if storage.resizable() and not _was_seen(storage):
            continue
        if storage.data_ptr() not in copies:
            copies[storage.data_ptr()] = storage.clone()  # type: ignore[no-untyped-call]
        layout = tensor.storage_offset(), tensor.shape, tensor.stride()
        tensor.data = tensor.new_empty(0).set_(copies[storage.data_ptr()], *layout)


def _note(module: nn.Module) -> None:
    for tensor in _tensors_of(module).values():
        _SEEN[id(tensor)] = tensor
        if _is_dense(tensor):
            storage = tensor.untyped_storage()
            _SEEN[id(storage)] = storage


def _was_seen(thing: object) -> bool:
    return _SEEN.get(id(thing)) is thing


def _tensors_of(module: nn.Module) -> dict[str, Tensor]:
    return dict([*module.named_parameters(), *module.named_buffers()])


def _is_dense(tensor: Tensor) -> bool:
    has_values = not (is_lazy(tensor) or tensor.is_meta or tensor.is_quantized)
    return type(tensor) in (Tensor, nn.Parameter) and has_values and tensor.layout == torch.strided
