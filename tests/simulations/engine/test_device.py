"""The engine on a stand-in for a GPU, whose tensors do not combine with those of the CPU."""

from __future__ import annotations

import numpy as np
import pytest

from peer.plan import Plan
from simulations.engine.pool import Engine
from simulations.populations.stacked import StackedPopulation
from tests.support.gpu import stand_in_gpu


@pytest.mark.parametrize("method", ["kith", "panm-loss"])
def test_exact_rounds_with_momentum_are_those_of_the_cpu(method: str) -> None:
    plan = Plan(
        n=4, rounds=3, method=method, matching={"l": 2, "k": 1, "outer_momentum": 0.5},
        partition={"train_per_peer": 20},
    )  # fmt: skip

    def models(device: str) -> np.ndarray:
        with Engine(plan, workers=0, exact=True, device=device) as engine:
            list(StackedPopulation(plan, method, engine=engine).run())
            return engine.models.copy()

    with stand_in_gpu():
        np.testing.assert_array_equal(models("cuda"), models("cpu"))
