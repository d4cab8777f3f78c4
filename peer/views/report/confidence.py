"""95 % intervals of a share and of the area under the ROC curve, which hold for few rows.

Rows with an equal `unit`, such as those of one subject, are not independent, and count as fewer.
"""

from __future__ import annotations

import math
from typing import NamedTuple

import numpy as np
from scipy import optimize, stats

from peer.data.dataset.dataset import Array

_TAIL = 0.025
_Z = float(stats.norm.isf(_TAIL))
_DOUBT = 5
"""[choice] Imagined observations of the worst case. A few real ones can look harmless by chance,
and these keep them from narrowing an interval."""


class Estimate(NamedTuple):
    """A `value` from 0 to 1, and the bounds of its 95 % interval."""

    value: float
    low: float
    high: float


def share(hits: Array, unit: Array) -> Estimate | None:
    """Return the share of `hits` [m] among rows of some `unit` [m]; None without rows.

    The interval is Clopper and Pearson's for an effective number of rows, as Korn and Graubard
    (1998) propose it for clustered samples.
    """
    if not len(hits):
        return None
    value = float(hits.mean())
    rows = _effective_rows(hits.astype(float), unit)
    right = value * rows
    wrong = (1 - value) * rows
    # scipy's binomtest has the same interval, but only for whole numbers of rows.
    low = stats.beta.ppf(_TAIL, right, wrong + 1) if right else 0
    high = stats.beta.isf(_TAIL, right + 1, wrong) if wrong else 1
    return Estimate(value, float(low), float(high))


def auc(truth: Array, scores: Array, unit: Array) -> Estimate | None:
    """Return the area under the ROC curve of `scores` [m] for the `truth` [m] of rows of some
    `unit` [m]; None unless both classes have a row.

    The interval is Newcombe's (2006, method 5), which has a width also at an area of 1. It assumes
    a shape of the curve, so it is widened where DeLong's (1988) variance is the larger one, and
    where a class has too few rows to show the shape.
    """
    if truth.all() or not truth.any():
        return None
    ranks = stats.rankdata(scores)
    # For each row, the share of the other class that it is rightly ordered against.
    above = (ranks[truth] - stats.rankdata(scores[truth])) / (~truth).sum()
    below = 1 - (ranks[~truth] - stats.rankdata(scores[~truth])) / truth.sum()
    value = float(above.mean())
    m = _effective_rows(above, unit[truth])
    n = _effective_rows(below, unit[~truth])

    def assumed(area: float) -> float:
        """Return the variance at an area, over area * (1 - area)."""
        shape = (1 - area) / (2 - area) + area / (1 + area)
        return (1 + ((m + n) / 2 - 1) * shape) / (m * n)

    measured = above.var() / max(m - 1, 1) + below.var() / max(n - 1, 1)
    widening = max(1, measured / (value * (1 - value) * assumed(value))) if 0 < value < 1 else 1
    # No curve has a larger variance than a share among the smaller class (Birnbaum and Klose).
    worst = 1 / min(m, n)
    doubt = _DOUBT / (_DOUBT + min(m, n))
    # The area of few rows moves in steps, as a share does, and half a step corrects for that.
    half_step = 0.5 / (m * n)

    def bound(end: float) -> float:
        start = value + math.copysign(half_step, end - 0.5)
        if not 0 < start < 1:
            return end

        def excess(area: float) -> float:
            factor = (1 - doubt) * widening * assumed(area) + doubt * worst
            return abs(area - start) - _Z * math.sqrt(factor * area * (1 - area))

        return float(optimize.brentq(excess, start, end))

    return Estimate(value, bound(0.0), bound(1.0))


def _effective_rows(values: Array, unit: Array) -> float:
    """Return how many independent rows would tell the mean of `values` [m] as well as these do."""
    _, number, sizes = np.unique(unit, return_inverse=True, return_counts=True)
    rows = len(values)
    # Kish's design effect is the largest possible: it holds if a unit's rows are all alike.
    largest = float(np.square(sizes).sum()) / rows
    if len(sizes) == 1 or not np.ptp(values):
        return rows / largest
    freedom = len(sizes) - 1
    totals = np.bincount(number, values - values.mean())
    measured = np.square(totals).sum() / (rows * values.var()) * len(sizes) / freedom
    measured *= (stats.t.isf(_TAIL, freedom) / _Z) ** 2
    # Where nearly all rows are hits, only the few units with a miss tell how misses cluster.
    telling = np.square(totals).sum() ** 2 / max(np.power(totals, 4).sum(), 1e-300)
    effect = (telling * measured + _DOUBT * largest) / (telling + _DOUBT)
    return rows / float(np.clip(effect, 1, largest))
