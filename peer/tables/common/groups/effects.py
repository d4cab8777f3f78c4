"""The columns whose effects differ between the groups, by their linear models. It needs no sum."""

from __future__ import annotations

import numpy as np

from peer.data.encoding.layout import Layout
from peer.masking.requests import Numbers
from peer.metrics.groups import MOST_COLUMNS, ColumnEffects
from peer.tables.common.rare import encoding_of
from peer.tables.common.rows import FOLDS, Site

_LEAST_SHARE = 0.05
"""[choice] A column is named if it has this share of the difference of the first one."""
_LONGEST_NAME = 200


def differing_columns(
    weights: Numbers, gram: Numbers, shares: Numbers, noise: float, like: Site
) -> tuple[ColumnEffects, ...]:
    """Return the columns whose effects differ beyond chance, the largest difference first.

    The groups have the linear `weights` [groups, FOLDS, q, inputs + 1] and these `shares` [groups]
    of the rows, whose inputs have the matrix `gram` [inputs + 1, inputs + 1]. `noise` is the
    variance that one row leaves in an output, and all sites' data are `like` these.
    """
    encoding = encoding_of(like)
    classes = like.classes
    sources = Layout.of(encoding).sources
    found: list[tuple[float, ColumnEffects]] = []
    for place, column in enumerate(encoding.columns):
        inputs = np.flatnonzero(sources == place)
        block = gram[np.ix_(inputs, inputs)]
        of_column = weights[..., inputs].astype(np.float64)
        differences = of_column - np.average(of_column, axis=0, weights=shares)
        mean = differences.mean(axis=1, keepdims=True)
        size = _summed_squares(mean, block, shares)
        # Chance gives each free weight the noise. Inputs that go together make that larger, which
        # the jackknife over the folds shows.
        free = (len(shares) - 1) * weights.shape[2] * max(1, int((block.diagonal() > 0).sum()) - 1)
        jackknife = _summed_squares(differences - mean, block, shares) * (FOLDS - 1) / FOLDS
        if size <= max(noise, jackknife / free) * (free + 3 * np.sqrt(2 * free) + 4):
            continue
        # The slope along one input stands also for those that go with it, such as its logarithm.
        shown = len(column.categories) or 1
        variances = block.diagonal()[:shown].clip(1e-6)
        slopes = np.einsum("kqi,ij->kqj", of_column.mean(axis=1), block[:, :shown]) / variances
        output, at = divmod(int((slopes.var(axis=0) * variances).argmax()), shown)
        effects = ColumnEffects(
            column=column.name[:_LONGEST_NAME],
            category=column.categories[at][:_LONGEST_NAME] if column.categories else None,
            of_class=None if classes == 1 else 1 if classes == 2 else output,
            slopes=tuple(slopes[:, output, at].clip(-1e6, 1e6).round(3).tolist()),
        )
        found.append((size, effects))
    found.sort(key=lambda pair: -pair[0])
    largest = found[:MOST_COLUMNS]
    return tuple(effects for size, effects in largest if size >= _LEAST_SHARE * found[0][0])


def _summed_squares(weights: Numbers, gram: Numbers, shares: Numbers) -> float:
    """Return the summed squared outputs of `weights` [groups, folds, q, c] on the groups' rows."""
    return float(np.einsum("k,kfqi,ij,kfqj->", shares, weights, gram, weights))
