"""What a site adds to the common models from its own rows. None of it leaves the site.

Each common model has two forms. The common one gets the site's intercept. The personal one also
gets slopes or leaves of its own, which are fitted to what the common one leaves unexplained. All
functions take the `rows` of one site, and treat each fold apart, as the common fit does.
"""

from __future__ import annotations

import numpy as np

from peer.masking.requests import Numbers
from peer.tables.common.rows import FOLDS, X_UNIT, Rows
from peer.tables.common.trees import LEAVES, RATE, TREES, Trees, added_by, leaves_of

SLOPE_ROWS = 30.0
LEAF_ROWS = 5.0
"""[choice] Personal slopes and leaves are shrunk towards 0 as if by so many rows."""
_UNIT = 2.0**14


def linear_forms(rows: Rows, w: Numbers) -> tuple[Numbers, Numbers]:
    """Return the common and the personal form of the weights [FOLDS, q, inputs + 1]."""
    common = with_intercept(rows, w, rows.outputs(w))
    gradients, hessians = rows.gradients(rows.outputs(common), ~rows.held * rows.weight, _UNIT)
    x = rows.whole_x / X_UNIT
    slopes = []
    for fold in range(FOLDS):
        # One Newton step, with a curvature of each row that holds for all classes.
        root = np.sqrt(hessians[fold].max(axis=0) * rows.damping / _UNIT)
        scaled = np.rint(x * root[:, None] * X_UNIT)  # whole numbers: threads change no bit
        hessian = scaled.T @ scaled / X_UNIT**2 + SLOPE_ROWS * rows.curvature * np.eye(x.shape[1])
        slopes.append(np.linalg.solve(hessian, x.T @ gradients[fold].T / _UNIT).T)
    return common, (common + np.stack(slopes)).astype(np.float32)


def tree_forms(rows: Rows, trees: Trees) -> tuple[Trees, Trees]:
    """Return the common and the personal form of the trees. The personal leaves boost the site's
    own residuals, round by round."""
    weight = ~rows.held * rows.weight
    outputs = rows.outputs(trees.start)
    personal = np.zeros_like(outputs)  # what the site's own leaves add to them
    values = trees.values.copy()
    intercepts = None
    penalty = _UNIT * LEAF_ROWS * rows.curvature
    for t, common in enumerate(trees.values):
        leaf = leaves_of(rows.x, trees.feature[t], trees.threshold[t])
        intercepts = rows.intercepts(outputs, intercepts, weight)
        outputs += added_by(common, leaf)
        gradients, hessians = rows.gradients(outputs + intercepts + personal, weight, _UNIT)
        sum_gradients = _by_leaf(gradients, leaf)
        sum_hessians = _by_leaf(hessians, leaf)
        step = (RATE / TREES * sum_gradients / (sum_hessians + penalty)).astype(np.float32)
        personal += added_by(step, leaf)
        values[t] += step
    return (
        trees._replace(start=with_intercept(rows, trees.start, outputs)),
        trees._replace(start=with_intercept(rows, trees.start, outputs + personal), values=values),
    )


def _by_leaf(part: Numbers, leaf: Numbers) -> Numbers:
    """Return the sums [FOLDS, TREES, LEAVES, q] of each row's `part` [FOLDS, q, m]."""
    by_output = (np.repeat(output, TREES, axis=0).ravel() for output in part.swapaxes(0, 1))
    sums = [np.bincount(leaf.ravel(), terms, FOLDS * TREES * LEAVES) for terms in by_output]
    return np.stack(sums, axis=1).reshape(FOLDS, TREES, LEAVES, -1)


def with_intercept(rows: Rows, w: Numbers, z: Numbers) -> Numbers:
    """Return the weights `w` with the intercept that the site has beside the outputs `z`."""
    intercepts = rows.intercepts(z, None, ~rows.held * rows.weight, steps=8)
    return np.concatenate([w[:, :, :-1], w[:, :, -1:] + intercepts], axis=2)
