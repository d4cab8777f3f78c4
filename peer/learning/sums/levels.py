"""How far the sites' intercepts are shrunk, from one sum.

A random-effects model shrinks a site's mean as if by (variance within sites) / (variance between
them) rows. Where the sites' labels lie far apart, a fixed number of rows would leave each site with
a bias, and the slopes would be bent to explain it.
"""

from __future__ import annotations

from functools import partial
from typing import NamedTuple

import numpy as np

from peer.learning.sums.rows import SITE_ROWS, Program, Rows, Sum

FEWEST_SITE_ROWS = 0.05
_CAUTION = 2.0
"""[choice] The inputs explain a part of the variance between sites, so it counts only by half."""
_DRAWN = 0.8
_UNIT = 2.0**16


class _Spread(NamedTuple):
    """Totals over some `sites`: of the `variance` of each one's labels, of their `squared_mean`
    less what chance adds to it, and of their `mean`."""

    sites: float
    variance: float
    squared_mean: float
    mean: float


def site_rows_of(rows: Rows) -> Program[float]:
    """Return by how many rows a regression's intercepts are shrunk: `SITE_ROWS` at most."""
    totals = (yield from rows.summed(partial(_local_spread, rows))).large / _UNIT
    spread = _Spread(*totals.tolist())
    between = spread.squared_mean - spread.mean**2 / max(1, spread.sites)
    if between <= 0:
        return SITE_ROWS
    return float(np.clip(_CAUTION * spread.variance / between, FEWEST_SITE_ROWS, SITE_ROWS))


def _local_spread(rows: Rows) -> Sum:
    is_drawn = rows.present & (rows.draw(-4)[0] < _DRAWN)
    total = np.zeros(len(_Spread._fields), np.int64)
    for start, size in zip(rows.starts, rows.sizes, strict=True):
        drawn = start + np.flatnonzero(is_drawn[start : start + size])
        if len(drawn) > 1:
            labels = rows.y[0, drawn].clip(-100, 100).astype(np.float64)
            mean = labels.mean()
            variance = labels.var(ddof=1)
            part = _Spread(1, variance, mean**2 - variance / len(drawn), mean)
            total += np.rint(np.array(part) * _UNIT).astype(np.int64)
    return Sum(large=total)
