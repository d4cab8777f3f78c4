"""Finds the few inputs that matter among many idle ones, for a site's own linear model."""

from __future__ import annotations

import math

import numpy as np

from peer.data.dataset.dataset import Array

_LEAST_INPUTS, _MOST_ROWS_AN_INPUT = 10, 20
"""[choice] With fewer inputs, or more rows for each, ridge regression loses little to idle ones."""
_MOST_CHOSEN = 20


def chosen_inputs(x: Array, y: Array) -> Array | None:
    """Return the places of the inputs x [m, inputs] that predict y [m, k] better than all do in a
    ridge regression; None if there are no such.

    This is forward selection. Each input is charged 2 ln(inputs) rows' errors for being the best of
    many (D. Foster and E. George, "The risk inflation criterion for multiple regression", 1994).
    """
    from sklearn.linear_model import RidgeCV

    rows, inputs = x.shape
    if inputs < _LEAST_INPUTS or not _LEAST_INPUTS <= rows <= _MOST_ROWS_AN_INPUT * inputs:
        return None
    x = x.astype(np.float64)
    # Both are kept free of what the chosen inputs explain.
    rest = x - x.mean(axis=0)
    residuals = y - y.mean(axis=0)
    charge = (2 * math.log(inputs) / y.shape[1] + 2) / rows
    chosen: list[int] = []
    errors = [float(np.square(residuals).mean())]
    while len(chosen) < min(_MOST_CHOSEN, rows // 4) and np.argmin(errors) + 3 > len(chosen):
        # The added row keeps an input from being chosen for a single row that it marks.
        gains = np.square(rest.T @ residuals).sum(axis=1) / (np.square(rest).sum(axis=0) + 1)
        if gains.max() < 1e-12:
            break
        chosen.append(int(gains.argmax()))
        direction = rest[:, chosen[-1]] / np.linalg.norm(rest[:, chosen[-1]])
        residuals = residuals - np.outer(direction, direction @ residuals)
        rest = rest - np.outer(direction, direction @ rest)
        errors.append(float(np.square(residuals).mean()) * math.exp(charge * len(chosen)))
    count = int(np.argmin(errors))
    if not count or errors[count] >= -RidgeCV(np.logspace(-2, 4, 7)).fit(x, y).best_score_:
        return None
    return np.sort(chosen[:count])
