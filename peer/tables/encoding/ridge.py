"""The quick ridge regression by which a site looks at its own table, before any model learns."""

from __future__ import annotations

from typing import NamedTuple

import numpy as np
import numpy.typing as npt

Numbers = npt.NDArray[np.float64]

_PENALTIES = np.logspace(-2, 4, 7)


class Fit(NamedTuple):
    """A ridge regression: its `weights` [inputs, k], and the `residuals` [m, k] of each row when
    that row is left out."""

    weights: Numbers
    residuals: Numbers

    @property
    def error(self) -> float:
        """The sum of the squared residuals."""
        return float(np.square(self.residuals).sum())


def ridge(x: Numbers, y: Numbers) -> Fit:
    """Return the ridge regression of y [m, k] on x [m, inputs] whose penalty errs least."""
    left, sizes, right = np.linalg.svd(x - x.mean(axis=0), full_matrices=False)
    centred = y - y.mean(axis=0)
    projected = left.T @ centred
    fits = []
    for penalty in _PENALTIES:
        kept = sizes**2 / (sizes**2 + penalty)
        leverage = np.square(left) @ kept + 1 / len(y)
        residuals = (centred - (left * kept) @ projected) / (1 - leverage).clip(1e-9)[:, None]
        weights = (right.T * (sizes / (sizes**2 + penalty))) @ projected
        fits.append(Fit(weights, residuals))
    return min(fits, key=lambda fit: fit.error)
