"""How far the sites' intercepts are shrunk, from one sum.

A random-effects model shrinks a site's mean as if by (variance within sites) / (variance between
them) rows. Where the sites' labels lie far apart, a fixed number of rows would leave each site with
a bias, and the slopes would be bent to explain it.
"""

from __future__ import annotations

import math
from functools import partial
from typing import NamedTuple

import numpy as np

from peer.masking.requests import Program, Sum
from peer.tables.common.rows import SITE_ROWS, Rows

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
    for site, start, size in zip(rows.sites, rows.starts, rows.sizes, strict=True):
        drawn = start + np.flatnonzero(is_drawn[start : start + size])
        if len(drawn) > 1:
            labels = rows.y[0, drawn].clip(-100, 100).astype(np.float64)
            mean = labels.mean()
            variance = labels.var(ddof=1)
            squared_mean = mean**2 - variance / len(drawn)
            if rows.has_few_members:
                squared_mean = _rough(squared_mean, rows.secret_draws(site, -5))
            part = _Spread(1, variance, squared_mean, mean)
            total += np.rint(np.array(part) * _UNIT).astype(np.int64)
    return Sum(large=total)


def _rough(squared_mean: float, secret: np.random.Generator) -> float:
    """Return a number that tells only whether a mean of standardised labels is under 1/2 in size,
    under 2, under 8, and so on. With exact squares, one of three members would get both other means
    from a quadratic equation."""
    # [choice] The shrinkage needs no finer steps.
    level = round(math.log(max(squared_mean, 1 / 16), 16))
    # A sum of bare powers would show each of them. The factor hides the smaller ones.
    return 16.0**level * secret.uniform(0.5, 1.5)
