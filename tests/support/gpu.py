"""A stand-in for a GPU, so that the device path runs with torch's build for the CPU.

The CPU computes everything, and a set of storages counts as the memory of "cuda:0". As with CUDA,
tensors of two devices do not combine, NumPy needs `cpu()` first, a generator serves one device, and
the GPU has random numbers of its own. After an index out of range, CUDA refuses every call. The
kind mps has no float64, and resizes no storage. It shows nothing of kernels, rounding, memory or
speed, and reaches no other process.
"""

from __future__ import annotations

import re
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any
from weakref import WeakSet, WeakValueDictionary

import pytest
import torch
from torch import Tensor
from torch.overrides import TorchFunctionMode
from torch.utils._python_dispatch import TorchDispatchMode

CUDA = torch.device("cuda", 0)
_ACROSS_DEVICES = {
    "copy_", "data", "_has_compatible_shallow_copy_type", "_parse_to", "view_as", "expand_as",
    "reshape_as",
}  # fmt: skip
_INDEXING = {"__getitem__", "__setitem__", "index_put", "index_put_"}
_OF_SEQUENCES = {"_pack_padded_sequence", "_pad_packed_sequence", "lstm", "gru", "rnn_tanh"}
_DRAWING = re.compile("rand|dropout|normal|uniform|bernoulli|multinomial|attention|lstm|gru|rnn")
_OUT_OF_RANGE = re.compile("index out of range in self|out of bounds")
_ASSERT = "CUDA error: device-side assert triggered"
_OF_THE_HOST = {"shape", "dtype", "size", "dim", "ndim", "numel", "requires_grad", "layout"}
_RealGenerator = torch.Generator
_real_resize = torch.UntypedStorage.resize_


class _AnyGenerator(type(_RealGenerator)):
    def __instancecheck__(cls, value: object) -> bool:
        return isinstance(value, _RealGenerator)


class _Generator(_RealGenerator, metaclass=_AnyGenerator):
    """A generator of the CPU that says it is of the device it was made for."""

    device = None

    def __new__(cls, device: Any = "cpu") -> _Generator:
        return super().__new__(cls)

    def __init__(self, device: Any = "cpu") -> None:
        self.device = torch.device(device)


def _tensors_in(*values: Any) -> Iterator[Tensor]:
    for value in values:
        if isinstance(value, Tensor):
            yield value
        elif isinstance(value, list | tuple):
            yield from _tensors_in(*value)


def _storage_of(tensor: Tensor) -> torch.UntypedStorage:
    with torch._C.DisableTorchFunction():
        while torch._C._functorch.is_functorch_wrapped_tensor(tensor):
            tensor = torch._C._functorch.get_unwrapped(tensor)
        if tensor.layout != torch.strided:
            tensor = tensor._values() if tensor.is_sparse else tensor.values()
        return tensor.untyped_storage()


def _are_lengths(value: Any) -> bool:
    return isinstance(value, Tensor) and not value.is_floating_point()


def _is_cuda(device: Any) -> bool:
    return isinstance(device, int) or torch.device(device).type in ("cuda", "mps")


class StandInGpu(TorchFunctionMode):
    """Sees every call of torch. `calls` has the names of those that ran on the GPU."""

    def __init__(self, kind: str = "cuda") -> None:
        self.device = torch.device(kind, 0)
        self._properties = {"device": self.device, f"is_{kind}": True, "is_cpu": False}
        self.calls: set[str] = set()
        self.memory: WeakSet[torch.UntypedStorage] = WeakSet()
        self.generator = _RealGenerator()
        self.has_asserted = False

    def holds(self, tensor: Tensor) -> bool:
        return _storage_of(tensor) in self.memory

    def take(self, result: Any, operands: Any = ()) -> Any:
        """Put the tensors of a result on the GPU, unless they are views of the operands."""
        has_doubles = any(tensor.dtype == torch.float64 for tensor in _tensors_in(result))
        if has_doubles and self.device.type == "mps":
            raise TypeError("the MPS framework doesn't support float64")
        self.memory |= {*map(_storage_of, _tensors_in(result))} - {*map(_storage_of, operands)}
        return result

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        kwargs = kwargs or {}
        name = getattr(func, "__name__", "")
        if name in ("__get__", "__set__"):
            name = getattr(func.__self__, "__name__", "")
        if (
            name in self._properties
            and isinstance(args and args[0], Tensor)
            and self.holds(args[0])
        ):
            return self._properties[name]
        if name in _ACROSS_DEVICES:
            return func(*args, **kwargs)
        if name in ("to", "cpu", "cuda", "type_as"):
            return self._move(name, *args, **kwargs)
        if name in ("numpy", "__array__") and self.holds(args[0]):
            if not kwargs.get("force"):
                raise TypeError("can't convert cuda:0 device type tensor to numpy")
            return args[0].detach().clone().numpy()
        if name in _OF_SEQUENCES and len(args) > 1 and _are_lengths(args[1]):
            return self._with_lengths(name, func, *args)
        return self._compute(name, func, args, kwargs)

    def _with_lengths(self, name: str, func: Any, data: Tensor, lengths: Tensor, *rest: Any) -> Any:
        """The lengths of packed sequences always lie on the CPU."""
        if self.holds(lengths):
            raise RuntimeError("'lengths' argument should be a 1D CPU int64 tensor")
        results = self._compute(name, lambda *_: func(data, lengths, *rest), (data, *rest), {})
        if _are_lengths(results[1]):
            self.memory.discard(_storage_of(results[1]))
        return results

    def _compute(self, name: str, func: Any, args: Any, kwargs: dict[str, Any]) -> Any:
        operands = [*_tensors_in(*args, *kwargs.values())]
        if (device := kwargs.get("device")) is not None:
            on_gpu = _is_cuda(device)
            if on_gpu:
                kwargs = kwargs | {"device": "cpu"}
            if name in ("as_tensor", "asarray"):
                return self._move("to", func(*args, **kwargs), device)
        elif on_gpu := any(map(self.holds, operands)):
            self._check_devices(name, args, operands)
        generator = kwargs.get("generator")
        if generator is not None and _is_cuda(generator.device) != on_gpu:
            raise RuntimeError(f"Expected another device type for the generator of {name}")
        if not on_gpu:
            return func(*args, **kwargs)
        if self.has_asserted and name not in _OF_THE_HOST:
            raise RuntimeError(_ASSERT)
        self.calls.add(name)
        with ExitStack() as stack:
            if name == "backward":
                stack.enter_context(_Backward(self))
            elif generator is None and _DRAWING.search(name):
                stack.enter_context(self._drawing())
            try:
                return self.take(func(*args, **kwargs), operands)
            except (IndexError, RuntimeError) as error:
                is_in_kernel = len(operands) > 1 and _OUT_OF_RANGE.search(str(error))
                if not (is_in_kernel and self.device.type == "cuda"):
                    raise
                self.has_asserted = True
                raise RuntimeError(_ASSERT) from error

    def resize(self, storage: torch.UntypedStorage, size: int) -> torch.UntypedStorage:
        if self.device.type == "mps" and storage in self.memory:
            raise RuntimeError("UntypedStorage.resize_: got unexpected device type mps")
        return _real_resize(storage, size)

    def _check_devices(self, name: str, args: Any, operands: list[Tensor]) -> None:
        """Beside the GPU's tensors, the CPU may only give single numbers, indices and copies."""
        if name in _INDEXING:
            has_indices = any(index.ndim for index in _tensors_in(args[1]))
            operands = [*_tensors_in(args[0], args[2:])] if has_indices else []
        is_in_place = name.endswith("_") and not name.endswith("__")
        for position, tensor in enumerate(operands):
            is_number = tensor.ndim == 0 and not (is_in_place and position == 0)
            if not (self.holds(tensor) or is_number):
                raise RuntimeError(
                    "Expected all tensors to be on the same device, but found at least two "
                    f"devices, cuda:0 and cpu! (in {name})"
                )

    def _move(self, name: str, tensor: Tensor, *args: Any, **kwargs: Any) -> Tensor:
        must_copy = kwargs.pop("copy", False)
        if name in ("cpu", "cuda"):
            device, dtype = name, None
        elif args and isinstance(args[0], Tensor):
            device, dtype = self.device if self.holds(args[0]) else args[0].device, args[0].dtype
        else:
            device, dtype, *_ = torch._C._nn._parse_to(*args, **kwargs)
        on_gpu = self.holds(tensor) if device is None else _is_cuda(device)
        moved = tensor.to(
            device="cpu" if on_gpu else device,
            dtype=dtype,
            copy=must_copy or on_gpu != self.holds(tensor),
            memory_format=kwargs.get("memory_format", torch.preserve_format),
        )
        return self.take(moved) if on_gpu else moved

    @contextmanager
    def _drawing(self) -> Iterator[None]:
        """Lend the GPU's state to the generator that really draws."""
        of_cpu = torch.get_rng_state()
        torch.set_rng_state(self.generator.get_state())
        try:
            yield
        finally:
            self.generator.set_state(torch.get_rng_state())
            torch.set_rng_state(of_cpu)

    def cuda_functions(self) -> dict[str, Any]:
        """Return what replaces the functions of `torch.cuda`, by name."""
        generator = self.generator

        def seed(number: int) -> None:
            generator.manual_seed(number // 2 + 12345)  # CUDA makes other numbers of a seed

        idle = ("init", "synchronize", "reset_peak_memory_stats", "is_current_stream_capturing")
        return dict.fromkeys(idle, lambda *_: None) | {
            "is_available": lambda: True,
            "is_bf16_supported": lambda: True,
            "device_count": lambda: 1,
            "current_device": lambda: 0,
            "manual_seed": seed,
            "manual_seed_all": seed,
            "get_rng_state": lambda *_: generator.get_state(),
            "set_rng_state": lambda state, *_: generator.set_state(state),
            "get_rng_state_all": lambda: [generator.get_state()],
            "set_rng_state_all": lambda states: [*map(generator.set_state, states)],
            "max_memory_allocated": lambda *_: sum(storage.nbytes() for storage in self.memory),
        }


class _Backward(TorchDispatchMode):
    """Puts on the GPU what a backward pass makes, whose calls `StandInGpu` does not see."""

    def __init__(self, gpu: StandInGpu) -> None:
        super().__init__()
        self._gpu = gpu

    def __torch_dispatch__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        return self._gpu.take(func(*args, **(kwargs or {})), _tensors_in(args))


@contextmanager
def stand_in_gpu(kind: str = "cuda") -> Iterator[StandInGpu]:
    """Give one GPU to this thread, and to the threads that start during the block."""
    # Optimisers import it late, and it would remember the replaced functions for good.
    import torch._dynamo

    gpu = StandInGpu(kind)
    run = threading.Thread.run

    def run_with_gpu(thread: threading.Thread) -> None:
        with gpu:
            run(thread)

    with pytest.MonkeyPatch.context() as patch, gpu:
        for name, function in gpu.cuda_functions().items():
            patch.setattr(getattr(torch, kind), name, function, raising=False)
        patch.setattr(torch.backends.mps, "is_available", lambda: kind == "mps")
        # Memory of an earlier stand-in is not that of this one.
        patch.setattr("peer.compute.frozen_base._HELD", WeakValueDictionary())
        patch.setattr(torch.UntypedStorage, "resize_", lambda own, size: gpu.resize(own, size))  # noqa: PLW0108 - it must bind
        patch.setattr(torch, "Generator", _Generator)
        patch.setattr(threading.Thread, "run", run_with_gpu)
        yield gpu
