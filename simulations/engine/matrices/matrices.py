"""The models of an engine as matrices [n, e]."""

from __future__ import annotations

import torch
from torch import Tensor

from peer.compute.device import find_device
from peer.learning.learner import Vector
from simulations.engine.gauges import Gauges
from simulations.engine.job import Job, Lent
from simulations.engine.shares import Arena, Array

LARGEST = {"float16": 65504.0, "bfloat16": float(torch.finfo(torch.bfloat16).max)}
WORKED_ON = ("models", "trained", "previous")
"""The matrices of the arena that live on the device."""


class Matrices(Gauges):
    """A worker's view of all models, as they are and as they arrive.

    On the CPU the matrices are the arena's own memory; on another device they live there, and the
    parent reads them through `fetch`.
    """

    def __init__(self, job: Job, arena: Arena) -> None:
        super().__init__(find_device(job.device), mixed=job.mixed)
        self._job = job
        self._plan = job.plan
        self._arena = arena
        self._worked_on = {name: self._matrix(name) for name in WORKED_ON if name in arena.arrays}
        self._models = self._worked_on["models"]
        self._trained = self._worked_on["trained"]
        self._previous = self._worked_on.get("previous")
        self._initial = self._matrix("initial")

    def set_models(
        self, models: Array, rows: int | slice = slice(None), name: str = "models"
    ) -> None:
        """Start from other models than w_0, in those rows of one of the `WORKED_ON` [n, e]."""
        self._worked_on[name][rows].copy_(torch.from_numpy(models))

    def fetch(self, name: str, rows: int | slice) -> Array:
        """Return those rows of one of the `WORKED_ON` [n, e] as they are on the device."""
        return self._worked_on[name][rows].cpu().numpy()

    def _matrix(self, name: str) -> Tensor:
        return self._tensor(self._arena[name])

    def _tensor(self, array: Array) -> Tensor:
        return torch.from_numpy(array).to(self._device)

    def _put(self, name: str, i: int, vector: Vector) -> None:
        self._worked_on[name][i] = torch.from_numpy(vector)

    def _received(self, j: int, lent: Lent | None) -> Tensor:
        """Return w_j [e] as it arrives."""
        n = len(self._trained)
        return self._wire(self._trained[j]) if j < n else self._lent(lent)[j - n]

    def _lent(self, lent: Lent | None) -> Tensor:
        """Return lent models [models, columns]."""
        assert lent is not None
        width = lent.stop - lent.start
        return self._tensor(self._arena["lent"][: lent.models * width].reshape(-1, width))

    def _wire(self, values: Tensor) -> Tensor:
        """Return values as they arrive: in the wire's precision, and no larger than it holds."""
        precision = self._plan.network.precision
        if precision == "float32":
            return values
        largest = LARGEST[precision]
        return values.clamp(-largest, largest).to(getattr(torch, precision)).float()
