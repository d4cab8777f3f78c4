"""What benchmarks ask of a worker: its speed, its time and its memory."""

from __future__ import annotations

import math
import time

import torch

from simulations.engine.products import linear

_SQUARE = {"cpu": 1024, "cuda": 8192}
"""Rows of the matrices of `peak`: on a GPU smaller ones would measure the way there and back."""


class Gauges:
    """Measures the `device` of a worker; `mixed`: its products are in bfloat16."""

    def __init__(self, device: torch.device, *, mixed: bool) -> None:
        self._device, self._mixed = device, mixed
        if device.type == "cuda":
            torch.cuda.reset_peak_memory_stats(device)

    def peak(self) -> float:
        """Return the most operations a second of square products of this precision, by any
        library."""
        size, best = _SQUARE[self._device.type], math.inf
        dtype = torch.bfloat16 if self._mixed else torch.float32
        a = torch.ones(1, size, size, dtype=dtype, device=self._device)
        for product in 8 * (torch.bmm, linear):
            start = time.perf_counter()
            product(a, a)[0, 0, 0].item()
            best = min(best, time.perf_counter() - start)
        return 2 * size**3 / best

    def cpu_seconds(self) -> float:
        """Return how long this process has been computing, waits for a core left out."""
        return time.process_time()

    def synchronize(self) -> None:
        """Wait until the device has done what it was asked for."""
        if self._device.type == "cuda":
            torch.cuda.synchronize(self._device)

    def gpu_memory(self) -> float:
        """Return the most MiB of tensors that a GPU has held for this worker; 0 on the CPU."""
        if self._device.type != "cuda":
            return 0.0
        return torch.cuda.max_memory_allocated(self._device) / 2**20
