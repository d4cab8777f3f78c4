"""How far one model is behind another on the same samples, and whether chance explains that."""

from __future__ import annotations

import math
from typing import NamedTuple, Self

import numpy as np
import numpy.typing as npt


class Contrast(NamedTuple):
    """A model's `excess` of loss over a rival's, in the unit of the measure that decides.

    The `scale` tells what is much in that unit: how far the rival's loss is below that of w_0, or
    the deviation of single samples' losses if that is more. `chance` is the one-sided p-value of
    Student's paired test; None where no standard error is known.
    """

    excess: float
    scale: float
    chance: float | None = None

    @classmethod
    def with_error(cls, excess: float, scale: float, error: float, units: int) -> Self:
        """Return it for an excess that has a standard `error`, and so many independent `units`."""
        from scipy.special import stdtr

        if not error:
            return cls(excess, scale, float(excess <= 0))
        return cls(excess, scale, float(stdtr(units - 1, -excess / error)))

    @classmethod
    def of_losses(cls, losses: npt.NDArray[np.float64]) -> Self:
        """Return it for the losses [3, m] of the model, its rival and w_0 on m samples. A model
        whose loss is not finite is infinitely far behind."""
        loss, rival, initial = np.nan_to_num(losses.mean(axis=1), nan=math.inf, posinf=math.inf)
        if math.isinf(loss) or math.isinf(rival):
            return cls(math.inf if rival < loss else 0.0, 0.0)
        excess = float(loss - rival)
        learned = float(initial - rival) if math.isfinite(initial) else 0.0
        scale = max(learned, float(losses[1].std()))
        samples = losses.shape[1]
        if samples < 2:
            return cls(excess, scale)
        error = float(np.std(losses[0] - losses[1], ddof=1)) / math.sqrt(samples)
        return cls.with_error(excess, scale, error, samples)
