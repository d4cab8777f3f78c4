"""A ridge regression of rows in time, whose penalty is chosen by predicting forward.

A row that is left out has neighbours that are nearly the same. So leaving one out chooses a small
penalty, and the model then runs wild where the columns move on.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from peer.data.dataset.dataset import Array

FEWEST_ROWS = 4
_ORIGINS = (0.5, 0.65, 0.8)
"""[choice] The shares of the rows from which all later ones are predicted."""
_SHARPNESS = 4
"""[choice] Few forecasts choose by chance, so each penalty counts, by this power of its error."""


class Ridge(NamedTuple):
    """The `slopes` [..., terms] and `intercept` [...] of one regression, or of several."""

    slopes: Array
    intercept: Array


def forward_ridge(terms: Array, y: Array, penalties: Array) -> Ridge:
    """Return the regression of numbers y [m] on `terms` [m, terms], which are in the order of time
    and at least `FEWEST_ROWS`."""
    errors = np.full(len(penalties), 1e-12)
    for share in _ORIGINS:
        origin = int(share * len(y))
        past = _path(terms[:origin], y[:origin], penalties)
        predicted = terms[origin:] @ past.slopes.T + past.intercept
        errors += np.square(predicted - y[origin:, None]).sum(axis=0)
    weights = (errors.min() / errors) ** _SHARPNESS
    return Ridge(*(np.average(part, 0, weights) for part in _path(terms, y, penalties)))


def _path(terms: Array, y: Array, penalties: Array) -> Ridge:
    """Return a regression for each of the `penalties`."""
    from sklearn import linear_model

    labels = np.tile(y.astype(np.float64)[:, None], len(penalties))
    fitted = linear_model.Ridge(penalties, solver="svd").fit(terms, labels)
    return Ridge(fitted.coef_, fitted.intercept_)
