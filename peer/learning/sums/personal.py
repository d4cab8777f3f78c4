"""What a site adds to the common models from its own rows. None of it leaves the site.

Each common model has two forms. The common one gets the site's intercept. The personal one also
gets slopes or leaves of its own, which are fitted to what the common one leaves unexplained. All
functions take the `rows` of one site, and treat each fold apart, as the common fit does.
"""

from __future__ import annotations

import numpy as np

from peer.learning.sums.rows import FOLDS, X_UNIT, Numbers, Rows
from peer.learning.sums.trees import DEPTH, LEAVES, RATE, TREES, Trees

SLOPE_ROWS, LEAF_ROWS = 30.0, 5.0
"""[choice] Personal slopes and leaves are shrunk towards 0 as if by so many rows."""
_UNIT = 2.0**14


def linear_forms(rows: Rows, w: Numbers) -> tuple[Numbers, Numbers]:
    """Return the common and the personal form of the weights [FOLDS, q, inputs + 1]."""
    common = _shifted(rows, w, rows.outputs(w))
    g, h = rows.gradients(rows.outputs(common), ~rows.held * rows.weight, _UNIT)
    x, slopes = rows.whole_x / X_UNIT, []
    for fold in range(FOLDS):
        # One Newton step, with a curvature of each row that holds for all classes.
        root = np.sqrt(h[fold].max(axis=0) * rows.damping / _UNIT)
        scaled = np.rint(x * root[:, None] * X_UNIT)  # whole numbers: threads change no bit
        hessian = scaled.T @ scaled / X_UNIT**2 + SLOPE_ROWS * rows.curvature * np.eye(x.shape[1])
        slopes.append(np.linalg.solve(hessian, x.T @ g[fold].T / _UNIT).T)
    return common, (common + np.stack(slopes)).astype(np.float32)


def tree_forms(rows: Rows, trees: Trees) -> tuple[Trees, Trees]:
    """Return the common and the personal form of the trees. The personal leaves boost the site's
    own residuals, round by round."""
    weight, z = ~rows.held * rows.weight, rows.outputs(trees.start)
    own, values, intercepts = np.zeros_like(z), trees.values.copy(), None
    heaps = LEAVES * np.arange(FOLDS * TREES).reshape(FOLDS, TREES, 1)
    for t, common in enumerate(trees.values):
        node, every = np.ones((FOLDS, TREES, len(rows.x)), np.intp), np.arange(len(rows.x))
        for _ in range(DEPTH):
            cell = rows.x[every, trees.feature[t].take(heaps + node)]
            node += node + (cell > trees.threshold[t].take(heaps + node))
        leaf = heaps + node - LEAVES
        intercepts = rows.intercepts(z, intercepts, weight)
        z += _added(common, leaf)
        g, h = (
            _by_leaf(part, leaf) for part in rows.gradients(z + intercepts + own, weight, _UNIT)
        )
        step = (RATE / TREES * g / (h + _UNIT * LEAF_ROWS * rows.curvature)).astype(np.float32)
        own += _added(step, leaf)
        values[t] += step
    return (
        trees._replace(start=_shifted(rows, trees.start, z)),
        trees._replace(start=_shifted(rows, trees.start, z + own), values=values),
    )


def _added(values: Numbers, leaf: Numbers) -> Numbers:
    """Return what a round's `values` [FOLDS, TREES, LEAVES, q] add to the outputs of the rows."""
    return np.asarray(values.reshape(-1, values.shape[3])[leaf].sum(axis=1).swapaxes(1, 2))


def _by_leaf(part: Numbers, leaf: Numbers) -> Numbers:
    """Return the sums [FOLDS, TREES, LEAVES, q] of each row's `part` [FOLDS, q, m]."""
    each = (np.repeat(own, TREES, axis=0).ravel() for own in part.swapaxes(0, 1))
    sums = [np.bincount(leaf.ravel(), own, FOLDS * TREES * LEAVES) for own in each]
    return np.stack(sums, axis=1).reshape(FOLDS, TREES, LEAVES, -1)


def _shifted(rows: Rows, w: Numbers, z: Numbers) -> Numbers:
    """Return the weights `w` with the intercept that the site has beside the outputs `z`."""
    intercepts = rows.intercepts(z, None, ~rows.held * rows.weight, steps=8)
    return np.concatenate([w[:, :, :-1], w[:, :, -1:] + intercepts], axis=2)
