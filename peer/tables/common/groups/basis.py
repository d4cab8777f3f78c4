"""The terms on which sites compare their gradients: steps of the inputs, and their products with
the common model's output.

A term that marks a few rows would make its line of a total the sum of those rows. So the members
first count, and keep only steps with enough rows of enough sites between any two.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from peer.masking.requests import Numbers, Program
from peer.tables.common.groups.circle import Draws, product, total_of
from peer.tables.common.groups.rare_classes import are_usual
from peer.tables.common.rows import Site

_THRESHOLDS = np.array([-1.4, -0.8, -0.35, 0.02, 0.4, 0.85, 1.4], np.float32)
"""[choice] Where a standardised input may have a step."""
_MOST_TERMS = 224
_MOST_PRETRAINED_TERMS = 96
"""[choice] More terms are projected at random on so many, since their Gram matrix is summed."""
_ROWS_A_TERM = 3
"""[choice] At least. The Gram matrix of fewer rows than terms tells which records they are."""
_MOST_CORRELATED = 32
"""[choice] Inputs whose correlations the sites compare."""


class Basis(NamedTuple):
    """Steps [steps] of the inputs, each of a `feature` at a `threshold`. Pretrained features have
    none, and are the terms themselves. A `projection` [terms, width] shortens many terms."""

    feature: Numbers
    threshold: Numbers
    projection: Numbers | None
    width: int

    @property
    def graded(self) -> Numbers:
        """The places of some inputs that have more than one step."""
        features, steps = np.unique(self.feature, return_counts=True)
        count = min(_MOST_CORRELATED, int((steps > 1).sum()))
        return np.sort(features[np.argsort(-steps, kind="stable")[:count]])

    def levels(self, x: Numbers) -> Numbers:
        """Return how many steps each of the inputs x [m, inputs] is above, as [m, inputs with
        steps], in units that give them a deviation of about a half."""
        _, starts, steps = np.unique(self.feature, return_index=True, return_counts=True)
        is_above = x[:, self.feature] > self.threshold
        return np.asarray(np.add.reduceat(is_above, starts, axis=1, dtype=float) / steps**0.75)

    def terms(self, site: Site, outputs: Numbers) -> Numbers:
        """Return the terms [m, width] of a site's rows, for which the common model has these
        standardised `outputs` [m, q]."""
        if site.pretrained:
            terms = site.x.clip(-3, 3) / 2
        else:
            terms = 0.7 * (site.x[:, self.feature] > self.threshold)
            levels = self.levels(site.x)
            terms = np.hstack([terms, levels])
            if outputs.shape[1] == 1:
                # These show where an input strengthens or reverses the effects of all others.
                terms = np.hstack([terms, 0.7 * outputs * (levels - levels.mean(axis=0))])
        return terms if self.projection is None else product(terms, self.projection)


def agreed_basis(sites: Sequence[Site], like: Site, q: int, draws: Draws) -> Program[Basis]:
    """Return the basis of a circle, of whose `sites` this program has the rows. All sites have
    inputs `like` this one, and models of q outputs."""
    inputs = like.x.shape[1]
    drawn = [site.x[draws.rows_of(site.member, len(site.y))] for site in sites]
    (rows,) = yield from total_of(([len(x)] for x in drawn), 1)
    features: list[int] = []
    thresholds: list[float] = []
    if like.pretrained:
        count = inputs
    else:
        every_cell = np.arange(len(_THRESHOLDS) + 1)
        counts = [(np.searchsorted(_THRESHOLDS, x)[..., None] == every_cell).sum(0) for x in drawn]
        for feature, is_full in enumerate((yield from are_usual(counts, inputs, len(every_cell)))):
            # A step follows each full cell but the last, so the other cells join a full one.
            cells = np.flatnonzero(is_full)[:-1]
            features += [feature] * len(cells)
            thresholds += _THRESHOLDS[cells].tolist()
        count = len(features) + len(set(features)) * (2 if q == 1 else 1)

    width = min(count, _MOST_PRETRAINED_TERMS if like.pretrained else _MOST_TERMS)
    width = max(0, min(width, int(rows) // _ROWS_A_TERM))
    projection = None
    if 0 < width < count:
        shared = draws.shared()
        projection = np.zeros((count, width))
        projection[np.arange(count), shared.permutation(count) % width] = shared.choice(
            [-1, 1], count
        )
    return Basis(np.array(features, np.intp), np.array(thresholds, np.float32), projection, width)
