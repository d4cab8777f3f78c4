"""The bounds of a regression's labels, such as 0 for costs and 100 for percentages."""

from __future__ import annotations

import math
from statistics import NormalDist
from typing import NamedTuple

import numpy as np

from peer.data.dataset.dataset import Array
from peer.plan.tables.data import Scale

_MISSED = 4
"""[choice] A number bounds the labels if a normal distribution would have put so many beyond it."""
_PILED = 5
"""[choice] Labels that must equal the least or the largest one, if it is no usual bound."""
_CAPPED = 3
"""[choice] Or else it must be so many times as frequent as the ten next values, as a cap is."""
_MOST_STEPS = 11
"""[choice] Labels of so few values are a scale, such as a rating from 0 to 10."""
_USUAL_LEAST, _USUAL_MOST = (0.0,), (0.0, 1.0, 100.0)


class Bounds(NamedTuple):
    """The `least` and the `most` of standardised scores; None where there is no such bound."""

    least: float | None = None
    most: float | None = None

    @property
    def ends(self) -> tuple[float, float]:
        """Both bounds, infinite where there is none."""
        least = -math.inf if self.least is None else self.least
        return least, math.inf if self.most is None else self.most

    def in_unit(self, target: Scale) -> tuple[float, float]:
        """Return the `ends` in the unit of labels that the `target` has standardised."""
        found = []
        for end in self.ends:
            value = end * target.scale + target.centre
            if end and math.isfinite(end):  # a stored bound lies just inside its round number
                value = round(value, -math.ceil(math.log10(10 * _rounding(end) * target.scale)))
            found.append(value + 0.0)
        return found[0], found[1]


def _rounding(score: float) -> float:
    """Return how far float32 may move a score, as a label is, and the score of an export."""
    return 2e-7 * abs(score)


def bounds_of(y: Array, target: Scale | None) -> Bounds:
    """Return the bounds of labels y [m] that the `target` has standardised.

    A bound is 0, 1 or 100, or else a value at which the labels pile up, as at the end of a scale.
    """
    if target is None or not np.ptp(y):
        return Bounds()
    y = y.astype(np.float64)
    usual_least, usual_most = (
        [(value - target.centre) / target.scale for value in usual]
        for usual in (_USUAL_LEAST, _USUAL_MOST)
    )
    mirrored = _least(-y, [-score for score in usual_most])
    least = _least(y, usual_least)
    most = None if mirrored is None else -mirrored
    (zero,) = usual_least
    is_share = most is not None and np.isclose(most, usual_most[1:], rtol=1e-5).any()
    if least is None and is_share and y.min() >= zero - _rounding(zero):
        least = zero + _rounding(zero)
    return Bounds(least, most)


def _least(y: Array, usual: list[float]) -> float | None:
    """Return the lower bound of labels y [m]: their least, or one of the `usual` scores."""
    normal = NormalDist(y.mean(), y.std())
    lowest = float(y.min())
    values, counts = np.unique(y, return_counts=True)
    # Whole numbers have ties at their lowest value anyway, but fewer than at the next.
    is_piled = counts[0] >= max(_PILED, counts[1] / 2)
    is_cut = is_piled and len(y) * normal.cdf(lowest - (values[1] - lowest) / 2) >= _MISSED
    is_capped = len(values) > _MOST_STEPS and counts[0] >= _CAPPED * counts[1:11].mean()
    is_scale = len(values) <= _MOST_STEPS and counts[0] >= _PILED
    if is_cut or is_capped or is_scale:
        return lowest + _rounding(lowest)
    for score in usual:
        is_reached = np.count_nonzero(y <= score + _rounding(score)) > 1
        is_missed = len(y) * normal.cdf(score) >= (1 if is_reached else _MISSED)
        if lowest >= score - _rounding(score) and is_missed:
            return score + _rounding(score)
    return None
