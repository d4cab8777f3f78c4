"""Keeps a class out of a circle's totals if it is rare there.

The gradient of a class that has one row in a group is nearly that row, however usual the class is
in the federation.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from peer.masking.requests import Numbers, Program, Sum
from peer.plan.tables.common import LEAST_MEMBERS
from peer.tables.common.rare import LEAST_ROWS
from peer.tables.common.rows import Site


def without_rare_classes(sites: Sequence[Site], circle: Sequence[int]) -> Program[list[Site]]:
    """Return the `sites`. At those of a `circle`, the rows of its rare classes have the weight 0.
    The program must run `until_dropout`."""
    classes = sites[0].classes
    if classes == 1:
        return [*sites]
    counts = (np.bincount(site.y, minlength=classes) for site in sites if site.member in circle)
    is_usual = yield from are_usual([*counts], classes)
    return [
        site._replace(weight=site.weight * is_usual[site.y]) if site.member in circle else site
        for site in sites
    ]


def are_usual(counts: Sequence[Numbers], *shape: int) -> Program[Numbers]:
    """Return whether each of some marks has enough rows of enough sites for a total. This program's
    sites have these `counts` of rows, each of the `shape`."""
    total = np.zeros((2, *shape), np.int64)
    for rows in counts:
        total += [rows.clip(max=LEAST_ROWS), rows > 0]
    answer = yield Sum(total.ravel())
    assert isinstance(answer, Sum)
    row_counts, site_counts = answer.small.reshape(total.shape)
    return np.asarray((row_counts >= LEAST_ROWS) & (site_counts >= LEAST_MEMBERS))


def only_rows(site: Site, rows: Numbers) -> Site:
    """Return a site with only some of its `rows`. Without any it gets a blank one, and so still
    has a place in the search."""
    if not len(rows):
        blank = only_rows(site, np.zeros(1, np.intp))
        return blank._replace(x=0 * blank.x, y=0 * blank.y)
    return site._replace(
        x=site.x[rows], y=site.y[rows], fold=site.fold[rows], weight=site.weight[rows]
    )


def weighted_rows(site: Site) -> Site:
    """Return a site without its rows of weight 0."""
    return site if site.weight.all() else only_rows(site, np.flatnonzero(site.weight))
