"""Ridge and logistic regression with an intercept for each site, from sums.

One sum gives the inputs' Gram matrix. It preconditions L-BFGS (J. Nocedal and S. Wright, "Numerical
optimization", 2006, algorithm 7.4), whose steps need only the summed gradient. The penalty is
lowered for as long as that lowers the error on the rows that the folds leave out.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple

import numpy as np

from peer.masking.requests import Numbers, Program, Sum
from peer.tables.common.rows import FOLDS, LARGEST_GRADIENT, LARGEST_W, X_UNIT, Rows

PENALTIES = (1000.0, 100.0, 10.0, 1.0)
_DEVIATION_PENALTIES = (200.0, 20.0, 2.0)
"""[choice] In rows."""
STEPS = 8
"""[choice] Sums for each penalty at most."""
_LEAST_INPUTS = 15
_MOST_ROWS_AN_INPUT = 20
"""[choice] With fewer inputs, or more rows for each, idle ones cost a ridge regression little."""
_SELECTIONS = 4
"""[choice] Times that a sparse model takes in further inputs, at most."""
_SPARSE_PENALTY = 1.0
_UNIT = 2.0**12


class _StepTotals(NamedTuple):
    """A sum of `_Problem.at`: the `negative_gradient` of the `loss`, and the held-out `error`."""

    negative_gradient: Numbers
    loss: int
    error: int


class _Solution(NamedTuple):
    """The weights [FOLDS, q, inputs + 1] that a search has ended with, the `gradient` of the
    penalised loss there, and the least held-out `error` on the way."""

    weights: Numbers
    gradient: Numbers
    error: float


def linear_model(rows: Rows, *, selects: bool = False) -> Program[Numbers]:
    """Fit the model of each fold, and return the weights [FOLDS, q, inputs + 1]. The last of each
    row is the common intercept. If it `selects`, a model of few inputs is tried, too."""
    problem = _Problem(rows)
    totals = yield from rows.summed(problem.gram)
    gram = np.zeros((problem.x.shape[1],) * 2)
    gram[np.tril_indices(len(gram))] = totals.large / X_UNIT**2
    rows.gram = gram
    best = yield from _best_ridge(problem, gram, PENALTIES, STEPS)
    # The inputs are standardised, so the diagonal tells about how many rows there are.
    squares = gram.diagonal()[:-1]
    is_wide = np.median(squares) < _MOST_ROWS_AN_INPUT * len(squares)
    if selects and is_wide and np.count_nonzero(squares > 0) >= _LEAST_INPUTS:
        sparse = yield from _sparse(problem, gram + np.tril(gram, -1).T)
        best = min(best, sparse, key=lambda solution: solution.error)
    return best.weights.astype(np.float32)


def linear_deviation(rows: Rows, offsets: Numbers, gram: Numbers) -> Program[Numbers]:
    """Return the weights [FOLDS, q, inputs + 1] that some `rows` add to the outputs `offsets`
    [FOLDS, q, m] of another model. `gram` is a guess of the lower half of their Gram matrix."""
    best = yield from _best_ridge(_Problem(rows, offsets), gram, _DEVIATION_PENALTIES, STEPS // 2)
    return best.weights.astype(np.float32)


def _best_ridge(
    problem: _Problem, gram: Numbers, penalties: Sequence[float], steps: int
) -> Program[_Solution]:
    """Try falling `penalties`, each for so many `steps`, until the held-out error rises."""
    rows = problem.rows
    values, vectors = np.linalg.eigh(gram)
    zeros = np.zeros((FOLDS, rows.q, len(gram)))
    best = _Solution(zeros, zeros, np.inf)
    for penalty in penalties:
        curvatures = (values.clip(0) + penalty) * rows.curvature

        def newton(gradient: Numbers, curvatures: Numbers = curvatures) -> Numbers:
            return np.asarray((gradient @ vectors / curvatures) @ vectors.T)

        shrinkage = penalty * rows.curvature
        found = yield from _minimised(problem, best.weights, shrinkage, newton, steps)
        if found.error >= best.error:
            break
        best = found
    return best


def _sparse(problem: _Problem, gram: Numbers) -> Program[_Solution]:
    """Return the model of the few inputs that stand out among many idle ones.

    Beginning with the intercept alone, each fold takes in the inputs whose gradient is far larger
    than the usual input's, and is fitted again. No fold's choice depends on its held-out rows.
    """
    rows = problem.rows
    is_used = np.zeros((FOLDS, len(gram)), dtype=bool)
    is_used[:, -1] = True
    hessian = (gram + _SPARSE_PENALTY * np.eye(len(gram))) * rows.curvature

    def newton(gradient: Numbers) -> Numbers:
        step = np.zeros_like(gradient)
        for fold, used in enumerate(is_used):
            solved = np.linalg.lstsq(hessian[np.ix_(used, used)], gradient[fold][:, used].T, None)
            step[fold][:, used] = solved[0].T
        return step

    penalty = _SPARSE_PENALTY * rows.curvature
    zeros = np.zeros((FOLDS, rows.q, len(gram)))
    best = yield from _minimised(problem, zeros, penalty, newton, steps=1)
    varies = gram.diagonal() > 0
    for _ in range(_SELECTIONS):
        scores = np.square(best.gradient).sum(axis=1) / np.abs(hessian.diagonal())
        is_open = varies & ~is_used
        if not is_open.any(axis=1).all():
            break
        idle = np.nanmedian(np.where(is_open, scores, np.nan), axis=1)
        # A squared normal score has the median 0.455, and the largest of n is about 2 ln n.
        is_new = scores > (idle / 0.455 * 2 * math.log(varies.sum()))[:, None]
        is_new &= is_open
        if not is_new.any():
            break
        is_used |= is_new
        found = yield from _minimised(problem, best.weights, penalty, newton)
        if found.error >= best.error:
            break
        best = found
    return best


class _Problem:
    """The sums that a member gives of its `rows`. The model's outputs are added to `offsets`."""

    def __init__(self, rows: Rows, offsets: Numbers | None = None) -> None:
        self.rows = rows
        self.x = rows.whole_x
        self._offsets = offsets
        self._intercepts: Numbers | None = None

    def gram(self) -> Sum:
        """Return the lower half of X'X of a fold's share of the rows, less what the sites' own
        intercepts explain."""
        rows = self.rows
        drawn = rows.present & (rows.draw(-2)[0] < 1 - 1 / FOLDS)
        gram = np.zeros((self.x.shape[1],) * 2)
        for site, start, size in zip(rows.sites, rows.starts, rows.sizes, strict=True):
            x = self.x[start : start + size][drawn[start : start + size]]
            shrinkage = rows.site_rows
            if rows.has_few_members:
                # Whole counts over a known divisor would show each site's rows and categories.
                # [choice] The matrix mainly guides the search, so it can bear these factors.
                secret = rows.secret_draws(site, -6)
                x = np.rint(x * secret.uniform(0.9, 1.1, (len(x), 1)))
                shrinkage *= secret.uniform(0.8, 1.25)
            products = x.T @ x
            total = products[-1] / X_UNIT
            count = total[-1] / X_UNIT
            gram += products - np.rint(np.outer(total, total) / (count + shrinkage))
        return Sum(large=gram[np.tril_indices(len(gram))].astype(np.int64))

    def at(self, w: Numbers) -> Sum:
        """Return the negative gradient of the loss at `w`, the loss, and the held-out error."""
        rows = self.rows
        weight = ~rows.held * (rows.weight * rows.present * (0.5 + rows.draw(-3)))
        z = rows.outputs(w)
        if self._offsets is not None:
            z += self._offsets
        steps = 1 if rows.classes == 1 else 3
        self._intercepts = intercepts = rows.intercepts(z, self._intercepts, weight, steps)
        z += rows.by_row(intercepts)
        row_gradients = rows.gradients(z, weight, _UNIT)[0].astype(np.float64)
        shrinkage = rows.site_rows * rows.curvature / 2 * np.square(intercepts)
        shrinkage = shrinkage * rows.present[rows.starts]
        parts = (self._losses(z) * weight[:, None], shrinkage)
        loss = sum(np.rint(part * _UNIT).sum(dtype=np.float64) for part in parts)
        gradient = row_gradients.reshape(-1, len(self.x)) @ self.x
        return Sum(large=np.append(gradient, [loss, rows.error(z)]).astype(np.int64))

    def _losses(self, z: Numbers) -> Numbers:
        """Return the cross-entropy, or for numbers Huber's loss, whose gradient is clipped."""
        rows = self.rows
        if rows.classes == 1:
            size = np.abs(rows.y - z).clip(max=1e4)
            near = size.clip(max=LARGEST_GRADIENT)
            return np.asarray(near * (size - near / 2))
        p = rows.scores(z)
        p = np.abs(1 - rows.y - p) if rows.q == 1 else (p * rows.y).sum(axis=1, keepdims=True)
        return np.asarray(-np.log(p.clip(1e-7)))


def _minimised(
    problem: _Problem,
    w: Numbers,
    penalty: float,
    newton: Callable[[Numbers], Numbers],
    steps: int = STEPS,
) -> Program[_Solution]:
    """Return the least penalised loss that so many `steps` find from the weights `w`.

    When it ends depends on the totals alone, so members with different processors end alike.
    """
    rows = problem.rows
    is_slope = np.arange(w.shape[2]) < w.shape[2] - 1
    pairs: list[tuple[Numbers, Numbers]] = []
    members = None  # whose rows the least loss is of
    tried = w
    gradient = np.zeros_like(w)
    least_loss = np.inf
    last_total = 0
    error = 2**62
    for _ in range(steps):
        answer = (yield from rows.summed(partial(problem.at, tried))).large
        totals = _StepTotals(answer[:-2].reshape(w.shape), int(answer[-2]), int(answer[-1]))
        loss = totals.loss / _UNIT + penalty / 2 * np.square(tried * is_slope).sum()
        new_gradient = penalty * tried * is_slope - totals.negative_gradient / (_UNIT * X_UNIT)
        if members != rows.members:  # other rows have another loss
            members = rows.members
            pairs = []
            least_loss = np.inf
            w = tried
        if loss > least_loss:  # the step was too long
            tried = (w + tried) / 2
        else:
            if np.vdot(tried - w, new_gradient - gradient) > 1e-12:
                pairs.append((tried - w, new_gradient - gradient))
            w = tried
            least_loss = loss
            gradient = new_gradient
            tried = (w - _direction(gradient, pairs, newton)).clip(-LARGEST_W, LARGEST_W)
        error = min(error, totals.error)
        if abs(last_total - totals.loss) * 2000 <= totals.loss:
            break
        last_total = totals.loss
    return _Solution(w, gradient, error)


def _direction(
    gradient: Numbers, pairs: list[tuple[Numbers, Numbers]], newton: Callable[[Numbers], Numbers]
) -> Numbers:
    """Return the step of L-BFGS. `pairs` are the earlier changes of weights and gradient."""
    shares = []
    for s, y in reversed(pairs):
        shares.append(np.vdot(s, gradient) / np.vdot(s, y))
        gradient = gradient - shares[-1] * y
    step = newton(gradient)
    if pairs:
        s, y = pairs[-1]
        step = step * np.vdot(s, y) / np.vdot(y, newton(y))
    for (s, y), share in zip(pairs, reversed(shares), strict=True):
        step = step + (share - np.vdot(y, step) / np.vdot(s, y)) * s
    return step
