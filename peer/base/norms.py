"""The norm of a model that the plan's network.norm_limit bounds."""

from __future__ import annotations

import math

import numpy as np
import numpy.typing as npt

STATISTICS = 1e9
"""[choice] The values that are not trained may be so many times larger than the weights. A running
variance is the square of its inputs' unit: incomes that vary by 15,000 give it 2e8."""


def model_norm(model: npt.NDArray[np.float32], trainable: int | None = None) -> float:
    """Return the Euclidean norm of a model [e], in which the values after the first `trainable`
    ones are divided by `STATISTICS`. It is not finite if a value is not."""
    split = len(model) if trainable is None else trainable
    with np.errstate(all="ignore"):
        # einsum converts by blocks, so float64 needs no second copy of the model.
        weights, statistics = (
            float(np.einsum("i,i->", part, part, dtype=np.float64))
            for part in (model[:split], model[split:])
        )
    return math.sqrt(weights + statistics / STATISTICS**2)
