"""Keeps a program's settings of torch out of our work."""

from __future__ import annotations

import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any


@contextmanager
def plain_torch() -> Iterator[None]:
    """Compute as in a new process, and then give the program its settings back.

    In the block, new tensors are float32 and on the CPU, gradients are recorded, and inference mode
    and autocast are off. The user's own code may switch them on again.
    """
    if "torch" not in sys.modules:  # nothing is set, and a model of scikit-learn needs no torch
        yield
        return
    import torch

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
        self._before: Any = None

    def __enter__(self) -> None:
        import torch

        with self._lock:
            if not self._blocks:
                self._before = torch.get_default_dtype()
            self._blocks += 1
            torch.set_default_dtype(torch.float32)

    def __exit__(self, *_: object) -> None:
        import torch

        with self._lock:
            self._blocks -= 1
            if not self._blocks:
                torch.set_default_dtype(self._before)


_FLOAT32 = _Float32()
