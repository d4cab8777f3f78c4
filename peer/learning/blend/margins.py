"""The margins of a regression's prediction intervals, from a model's errors on unseen rows.

This is split conformal prediction (J. Lei et al., "Distribution-free predictive inference for
regression", 2018). No test row enters, so the test rows can tell how much the intervals cover.
"""

from __future__ import annotations

from collections.abc import Mapping

import numpy as np

from peer.data.dataset.dataset import Array

PERCENTS = np.arange(50, 100)
"""The levels that a blend stores margins for. This is a format."""
_FEW = 19
"""[choice] Fewer validation rows tell less than the folds of other models do."""


def blended(errors: Mapping[str, Array], weights: Mapping[str, float]) -> Array:
    """Return the errors [m] of the weighted mean of those models that have `errors` [m, 1]."""
    if not (names := sorted(errors.keys() & weights.keys())):
        return np.empty(0)
    found: Array = np.average([errors[n][:, 0] for n in names], 0, [weights[n] for n in names])
    return found


def held_out_errors(
    validated: Array, on_folds: Mapping[str, Array], weights: Mapping[str, float]
) -> Array:
    """Return the errors [m] that stand for those of a blend, whose parts have these `weights`.

    The whole blend is `validated` on a fifth of the rows, which are a handful at a small site. All
    parts but the networks also have errors `on_folds` [m, 1], which are of all rows. [choice] These
    count, unless the networks have most of the weight.
    """
    share = sum(weights.get(name, 0.0) for name in on_folds)
    if not on_folds or (share < 0.5 and len(validated) >= _FEW):
        return validated
    return blended(on_folds, weights if share else dict.fromkeys(on_folds, 1.0))


def margins_of(errors: Array) -> Array | None:
    """Return the margins [p] of the first p `PERCENTS`, as many as the errors [m] can tell; None if
    they tell none.

    A new error is below the k-th smallest of m with probability k / (m + 1). [choice] Between two
    ranks the margin is interpolated. Rounding up would make a small site's intervals too wide.
    """
    percents = PERCENTS[PERCENTS * (len(errors) + 1) <= 100 * len(errors)]
    if not len(percents) or not np.isfinite(errors).all():
        return None
    return np.asarray(np.percentile(np.abs(errors), percents, method="weibull"), np.float32)
