"""What a site tells of the mean and the spread of some values, without giving one of them away."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np
import numpy.typing as npt

from peer.data.encoding.summary import LEAST_ROWS, Moments
from peer.plan.tables.common import MANY_MEMBERS

Array = npt.NDArray[Any]

_SAMPLE = 20_000
"""[choice] Evenly spaced rows that a scale is computed from."""
_FENCE = 3.0
"""A value is an outlier so many times the range of the middle 90 % beyond that range."""
LARGE = 10.0
SMALL = 0.01
"""Means and standard deviations up to `LARGE` are taken for unit scale, if one is over `SMALL`."""
_ROUND_OFFSETS = (1, 3, 10)
_ROUND_DISTANCES = (1, 1.2, 1.5, 2, 2.5, 3, 4, 5, 6, 8, 10)
"""[choice] An offset is the secret, and gets wide steps. The scale needs finer ones."""


def moments_of(x: Array) -> list[Moments | None]:
    """Return the moments of each row of x [columns, m], in which NaN is a missing value.

    Outliers do not count, and both numbers are rounded to two digits of the deviation. Where nearly
    all values are equal, a mean would reveal the few others: the column then counts as constant.
    """
    if x.shape[1] < LEAST_ROWS:
        return [None] * len(x)
    if x.shape[1] > _SAMPLE:
        x = np.array([_sample(own) for own in x])
    x = np.sort(x.astype(np.float64), axis=1)
    last = np.maximum((~np.isnan(x)).sum(axis=1, keepdims=True) - 1, 0)
    tail = np.minimum(np.maximum(1, last // 20), last // 2)
    low, middle, high = (np.take_along_axis(x, at, 1) for at in (tail, last // 2, last - tail))
    width = high - low
    for sparse in np.flatnonzero(width == 0):
        others = np.abs(x[sparse] - middle[sparse])
        width[sparse] = 10 * np.median(others[others > 0]) if (others > 0).any() else 0
    kept = (x >= low - _FENCE * width) & (x <= high + _FENCE * width)
    count, equal = kept.sum(axis=1), (x == middle).sum(axis=1)
    mean = x.sum(axis=1, where=kept) / np.maximum(count, 1)
    deviation = np.sqrt(np.square(x - mean[:, None]).sum(axis=1, where=kept) / np.maximum(count, 1))
    varies = (count - equal >= LEAST_ROWS - 1) & (deviation > 1e-37)
    digits = 1 - np.floor(np.log10(np.where(varies, deviation, 1.0)))
    up, down = 10 ** np.maximum(digits, 0), 10 ** np.maximum(-digits, 0)
    mean = np.where(varies, np.rint(mean * up / down) * down / up, middle[:, 0]) + 0.0
    deviation = np.where(varies, np.rint(deviation * up / down) * down / up, 0.0)
    found = zip(mean.tolist(), deviation.tolist(), varies | (equal >= LEAST_ROWS), strict=True)
    return [Moments(m, d) if told else None for m, d, told in found]


def _sample(values: Array) -> Array:
    """Return [_SAMPLE] of the values that are there, filled up with NaN."""
    if (missing := np.isnan(values)).any():
        values = values[~missing]
    if len(values) <= _SAMPLE:
        return np.concatenate([values, np.full(_SAMPLE - len(values), np.nan)])
    # Steps of the golden ratio fall in with no period of the rows, such as hours or channels.
    sample: Array = values[(np.arange(_SAMPLE) * 0.6180339887498949 % 1 * len(values)).astype(int)]
    return sample


def distance_from_centre(
    offset: npt.ArrayLike, deviation: npt.ArrayLike, givers: npt.ArrayLike
) -> npt.NDArray[np.float64]:
    """Return the root mean square distance of a site's values from the common mean.

    The site's own mean lies `offset` from that one, its values have a standard `deviation`, and so
    many `givers` take part in the sum. The arguments and the result have one shape.

    The members know the sum of their means already, so among few this sum would be the second
    equation for them. They therefore give only the rough size of their offsets. They round the
    result, too: a deviation has two digits, and a member could try them all against an exact total.
    """
    rough_offset = _rounded(np.abs(offset), _ROUND_OFFSETS)
    rough = _rounded(np.hypot(rough_offset, deviation), _ROUND_DISTANCES)
    return np.where(np.less(givers, MANY_MEMBERS), rough, np.hypot(offset, deviation))


def _rounded(sizes: npt.NDArray[np.float64], steps: Sequence[float]) -> npt.NDArray[np.float64]:
    """Return for each size the nearest of the `steps` times a power of ten. 0 and NaN stay."""
    is_positive = sizes > 0
    exponent, fraction = np.divmod(np.log10(np.where(is_positive, sizes, 1)), 1)
    nearest = np.abs(np.subtract.outer(fraction, np.log10(steps))).argmin(axis=-1)
    return np.where(is_positive, np.take(steps, nearest) * 10**exponent, sizes)
