"""Keeps a program's settings of torch out of our work, and our seeds out of its generators."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import torch


@contextmanager
def plain_torch() -> Iterator[None]:
    """Compute as in a new process, and then give the program its settings back.

    In the block, new tensors are float32 and on the CPU, gradients are recorded, and inference mode
    and autocast are off. The user's own code may switch them on again. It is also a decorator.
    """
    with ExitStack() as stack:
        stack.enter_context(_FLOAT32)
        stack.enter_context(torch.inference_mode(False))
        stack.enter_context(torch.enable_grad())
        # A default device slows down every operation, so none is set without need.
        if torch.get_default_device().type != "cpu":
            stack.enter_context(torch.device("cpu"))
        for kind in ("cpu", "cuda"):
            if torch.is_autocast_enabled(kind):
                stack.enter_context(torch.autocast(kind, enabled=False))
        yield


class _Float32:
    """All threads share the default dtype, so the last block that ends puts it back."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._blocks = 0
        self._before = torch.float32

    def __enter__(self) -> None:
        with self._lock:
            if not self._blocks:
                self._before = torch.get_default_dtype()
            self._blocks += 1
            torch.set_default_dtype(torch.float32)

    def __exit__(self, *_: object) -> None:
        with self._lock:
            self._blocks -= 1
            if not self._blocks:
                torch.set_default_dtype(self._before)


_FLOAT32 = _Float32()


@contextmanager
def torch_generators_kept() -> Iterator[None]:
    """Put back, at the end, every generator that `seed_torch` seeds. Hold `GLOBAL_RNG`."""
    on_cpu = torch.get_rng_state()
    on_gpus = torch.cuda.get_rng_state_all() if _can_draw_on_gpus() else []
    try:
        yield
    finally:
        torch.set_rng_state(on_cpu)
        torch.cuda.set_rng_state_all(on_gpus)


def seed_torch(number: int) -> None:
    """Seed the CPU and CUDA's GPUs, within `torch_generators_kept`.

    A user's code may draw on a GPU whatever our device is. `torch.manual_seed` would also seed
    other accelerators, and spend milliseconds on absent ones.
    """
    torch.default_generator.manual_seed(number)
    if _can_draw_on_gpus():
        torch.cuda.manual_seed_all(number)


def _can_draw_on_gpus() -> bool:
    if not torch.cuda.is_available():
        return False
    try:
        torch.cuda.init()  # type: ignore[no-untyped-call]
    except RuntimeError:  # this is a fork of a process that has used CUDA
        return False
    return True
