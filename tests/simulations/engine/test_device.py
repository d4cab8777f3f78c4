"""The engine on a stand-in for a GPU, whose tensors do not combine with those of the CPU."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest
import torch

from peer.plan import Plan
from simulations.engine.pool import Engine
from simulations.engine.worker import Worker
from simulations.populations.stacked import StackedPopulation


class Elsewhere(torch.Tensor):
    """As of CUDA, only a copy crosses the devices, and NumPy needs `cpu()` first."""

    @classmethod
    def __torch_function__(cls, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        name = func.__name__
        if name == "cpu":
            return args[0].as_subclass(torch.Tensor).clone()
        copies = name == "copy_" or (name == "__setitem__" and isinstance(args[1], int))
        on_cpu = any(type(value) is torch.Tensor and value.ndim for value in args)
        if name == "numpy" or (on_cpu and not copies):
            raise RuntimeError(f"{name}: expected all tensors to be on the same device")
        return super().__torch_function__(func, types, args, kwargs)


@pytest.mark.parametrize("method", ["kith", "panm-loss"])
def test_exact_rounds_with_momentum_are_those_of_the_cpu(
    method: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    plan = Plan(
        n=4, rounds=3, method=method, matching={"l": 2, "k": 1, "outer_momentum": 0.5},
        partition={"train_per_peer": 20},
    )  # fmt: skip

    def models(*, on_device: bool) -> np.ndarray:
        with Engine(plan, workers=0, exact=True) as engine:
            engine._on_device = on_device
            list(StackedPopulation(plan, method, engine=engine).run())
            return engine.models.copy()

    expected = models(on_device=False)
    monkeypatch.setattr(Worker, "_tensor", lambda _, own: torch.tensor(own).as_subclass(Elsewhere))
    np.testing.assert_array_equal(models(on_device=True), expected)
