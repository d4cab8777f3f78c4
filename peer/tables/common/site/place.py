"""Where a site stands among the groups, by its own held-out errors. Nothing of this is summed."""

from __future__ import annotations

import math
from collections.abc import Mapping

import numpy as np

from peer.data.dataset.dataset import Array
from peer.learning.blend.candidates import CANDIDATES
from peer.metrics.groups import Place
from peer.tables.common.common import Common
from peer.tables.common.rows import Rows
from peer.tables.common.trees import unseen_outputs

_OF_OTHERS = ("common-linear", "common-trees", "group-linear", "group-trees")
"""The candidates in which only the intercept is the site's own."""
_FAR_WORSE = 1.3
_LEAST_SCORE = 3.0
"""[choice] A site is like nobody if each of these has so many times the squared error of its best
own model, and is behind by so many standard errors."""
_LEAST_MISSED = 1 / 3
"""[choice] They must also miss this share of what that model explains. An odd site spoils the
models of its group a little, which does not make the other members odd."""


def place_among(rows: Rows, common: Common) -> Place:
    """Return the place of the site with these `rows`. One that no group lists takes the group with
    the least error, as a late client does in CFL's parameter tree."""
    grouping = common.grouping
    if grouping is None or not grouping.groups:
        return Place()
    usual = _least_error(rows, common, None)
    errors = [_least_error(rows, common, group) / usual for group in range(len(grouping.groups))]
    group = grouping.group_of(rows.sites[0].member)
    return Place(
        group=int(np.argmin(errors)) if group is None else group,
        errors=tuple(round(min(math.sqrt(error), 1e6), 4) for error in errors),
    )


def _least_error(rows: Rows, common: Common, group: int | None) -> int:
    models = [model for model in common.models_of(group) if model is not None]
    return max(1, min(rows.error(unseen_outputs(rows, model)) for model in models))


def is_like_nobody(residuals: Mapping[str, Array], of_mean: Array) -> bool:
    """Tell whether a site's own models beat all that it has from others, beyond doubt, by the
    candidates' held-out `residuals` [m, k]. Those `of_mean` [m, k] are of the label's mean.

    Another mean of the label is no reason: a shrunk intercept leaves some of it in the residuals.
    """
    if len(next(iter(residuals.values()))) < 10:
        return False
    squares = {
        name: np.square(errors - errors.mean(axis=0)).sum(axis=1)
        for name, errors in residuals.items()
    }
    alone = min((squares[name] for name in squares if CANDIDATES[name].is_own), key=np.sum)
    shared = min((squares[name] for name in _OF_OTHERS if name in squares), key=np.sum)
    excess = shared - alone
    is_sure = excess.mean() * math.sqrt(len(excess)) > _LEAST_SCORE * excess.std()
    is_large = excess.sum() > _LEAST_MISSED * (np.square(of_mean).sum() - alone.sum())
    # A site of one class makes no error alone, whomever it is like.
    return bool(is_sure and is_large and shared.sum() > _FAR_WORSE * alone.sum() > 0)
