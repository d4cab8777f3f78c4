"""Finds the terms of a site's own linear model: the few inputs that matter, and where they bend.

Both come of forward selection. Each term is charged 2 ln(terms) rows' errors for being the best of
many (D. Foster and E. George, "The risk inflation criterion for multiple regression", 1994).
"""

from __future__ import annotations

import math
from typing import NamedTuple

import numpy as np

from peer.data.dataset.dataset import Array

_LEAST_INPUTS, _MOST_ROWS_AN_INPUT = 10, 20
"""[choice] With fewer inputs, or more rows for each, ridge regression loses little to idle ones."""
_MOST_INPUTS, _MOST_BENDS = 20, 6
"""[choice] Terms that are chosen at most."""
_KNOTS = (0.2, 0.35, 0.5, 0.65, 0.8)
"""[choice] The quantiles of an input at which it may bend."""
_LEAST_ROWS, _LEAST_VALUES = 30, 10
"""[choice] Rows, and distinct values of an input, from which a bend is looked for."""
_MOST_CELLS = 2_000_000
_BENDS_LEAVE = 0.8
"""[choice] Bends are kept if they leave this share of the error. Trees find the slighter ones."""


class _Selection(NamedTuple):
    """The `places` of the chosen terms, and the mean squared `error` with their charge."""

    places: Array
    error: float


class Bends(NamedTuple):
    """The terms |x[feature] - knot|, both [bends]."""

    feature: Array
    knot: Array

    def terms(self, x: Array) -> Array:
        """Return the terms [m, bends] of inputs [m, inputs]."""
        return np.asarray(np.abs(x[:, self.feature] - self.knot))


def chosen_inputs(x: Array, y: Array) -> Array | None:
    """Return the places of the inputs x [m, inputs] that predict y [m, k] better than all do in a
    ridge regression; None if there are no such."""
    from sklearn.linear_model import RidgeCV

    rows, inputs = x.shape
    if inputs < _LEAST_INPUTS or not _LEAST_INPUTS <= rows <= _MOST_ROWS_AN_INPUT * inputs:
        return None
    x = x.astype(np.float64)
    found = _forward(x - x.mean(axis=0), y - y.mean(axis=0), min(_MOST_INPUTS, rows // 4))
    if not len(found.places):
        return None
    ridge = RidgeCV(np.logspace(-2, 4, 7)).fit(x, y)
    return np.sort(found.places) if found.error < -ridge.best_score_ else None


def chosen_bends(x: Array, y: Array, used: Array) -> Bends | None:
    """Return where inputs x [m, inputs] clearly bend in their effect on numbers y [m], beside a
    linear model of the `used` ones; None if none does."""
    step = math.ceil(x.size * len(_KNOTS) / _MOST_CELLS)
    x = x[::step].astype(np.float64)
    y = y[::step, None].astype(np.float64)
    if len(x) < max(_LEAST_ROWS, 3 * len(used)):
        return None
    changes = np.count_nonzero(np.diff(np.sort(x, axis=0), axis=0), axis=0)
    if not len(smooth := np.flatnonzero(changes >= _LEAST_VALUES)):
        return None
    knots = np.quantile(x[:, smooth], _KNOTS, axis=0).T.ravel()
    tried = Bends(np.repeat(smooth, len(_KNOTS)), knots)

    linear = np.column_stack([np.ones(len(x)), x[:, used]])
    both = np.hstack([y, tried.terms(x)])
    both -= linear @ np.linalg.lstsq(linear, both, rcond=None)[0]
    found = _forward(both[:, 1:], both[:, :1], _MOST_BENDS, fitted=linear.shape[1])
    if not len(found.places) or found.error > _BENDS_LEAVE * np.square(both[:, 0]).mean():
        return None
    return Bends(tried.feature[found.places], tried.knot[found.places])


def _forward(terms: Array, residuals: Array, most: int, *, fitted: int = 0) -> _Selection:
    """Return up to `most` of the `terms` [m, terms] that explain the `residuals` [m, k]. Both are
    free of a constant, and of so many terms as are `fitted` already."""
    charge = (2 * math.log(terms.shape[1]) / residuals.shape[1] + 2) / (len(terms) - fitted)
    chosen: list[int] = []
    errors = [float(np.square(residuals).mean())]
    while len(chosen) < most and np.argmin(errors) + 3 > len(chosen):
        # The added row keeps a term from being chosen for a single row that it marks.
        gains = np.square(terms.T @ residuals).sum(axis=1) / (np.square(terms).sum(axis=0) + 1)
        if gains.max() < 1e-12:
            break
        chosen.append(int(gains.argmax()))
        direction = terms[:, chosen[-1]] / np.linalg.norm(terms[:, chosen[-1]])
        residuals = residuals - np.outer(direction, direction @ residuals)
        terms = terms - np.outer(direction, direction @ terms)
        errors.append(float(np.square(residuals).mean()) * math.exp(charge * len(chosen)))
    count = int(np.argmin(errors))
    return _Selection(np.array(chosen[:count], np.int64), errors[count])
