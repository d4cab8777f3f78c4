"""Looks at the memory of large tensors, and gives it back, without making a copy of them."""

from __future__ import annotations

import ctypes
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import torch
import xxhash
from torch import Tensor, nn
from torch.utils._python_dispatch import TorchDispatchMode

from peer.system.linux.pages import drop_pages

_AT_ONCE = 1 << 21


def fingerprint(tensor: Tensor) -> str:
    """Return what differs once a tensor has changed, also through `.data`."""
    values = tensor.detach()
    if values.device.type == "mps":  # it has no float64 for the sum
        values = values.cpu()
    is_plain = type(values) is Tensor and values.layout == torch.strided and not values.is_quantized
    if is_plain and values.is_cpu:
        # numpy would keep the storage from ever being resized, so the bytes are read by address.
        dense = values.contiguous()
        content = (ctypes.c_char * dense.nbytes).from_address(dense.data_ptr())
        return xxhash.xxh3_64_hexdigest(content)
    values = values.dequantize() if values.is_quantized else values
    # torch converts all values before it adds them, so a large tensor goes in parts.
    parts = torch.split(values.reshape(-1), _AT_ONCE) if is_plain else [values]
    wide = torch.promote_types(values.dtype, torch.float64)
    return repr(torch.stack([part.sum(dtype=wide) for part in parts]).sum().item())


def traces_of_writes(module: nn.Module) -> list[object]:
    """Return what differs once torch has written to a module's weights, or anything to its buffers.
    It reads no weight, so every prediction can afford it."""
    weights = [(own.data_ptr(), own.is_inference() or own._version) for own in module.parameters()]
    return [*weights, *map(fingerprint, module.buffers())]


def drop_values(tensors: Iterable[Tensor]) -> None:
    """Give back the memory of tensors that will be overwritten before they are read again.

    Until then their values are arbitrary. Unlike with a new storage, all views of them stay valid.
    """
    for tensor in tensors:
        if tensor.is_cpu and tensor.is_contiguous():
            drop_pages(tensor.data_ptr(), tensor.nbytes)


class _Writes(TorchDispatchMode):  # type: ignore[no-untyped-call]
    """Copies each of some `tensors` just before an operation may write to its memory."""

    def __init__(self, tensors: Mapping[str, Tensor]) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self._tensors = tensors
        self._names: dict[int, list[str]] = {}  # by the address of their storage
        for name, own in tensors.items():
            self._names.setdefault(own.untyped_storage().data_ptr(), []).append(name)
        self.before: dict[str, Tensor] = {}

    @classmethod
    def _should_skip_dynamo(cls) -> bool:
        return False  # or torch would import its compiler

    def __torch_dispatch__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        arguments = func._schema.arguments
        given = dict(zip((own.name for own in arguments), args, strict=False)) | (kwargs or {})
        for argument in arguments:
            # BatchNorm's operations do not declare that they write to its statistics.
            is_written = argument.alias_info is not None and argument.alias_info.is_write
            if is_written or argument.name.startswith("running_"):
                value = given.get(argument.name)
                for tensor in value if isinstance(value, list | tuple) else [value]:
                    self._keep(tensor)
        return func(*args, **(kwargs or {}))

    def _keep(self, tensor: object) -> None:
        if isinstance(tensor, Tensor) and tensor.layout == torch.strided:
            for name in self._names.pop(tensor.untyped_storage().data_ptr(), ()):
                self.before[name] = self._tensors[name].clone()


def written_by(work: Callable[[], object], tensors: Mapping[str, Tensor]) -> set[str]:
    """Return the names of the tensors that torch writes to during some work, and undo that."""
    writes = _Writes(tensors)
    try:
        with writes:
            work()
    finally:
        for name, values in writes.before.items():
            tensors[name].copy_(values)
    return set(writes.before)
