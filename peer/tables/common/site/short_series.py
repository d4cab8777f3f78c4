"""The weights of a site that forecasts a number from a short series.

A few rows, which come right after those that the models have seen, say little about which model
lasts while the label drifts. A plain mean of unlike forecasts does better than weights from such
rows (J. Smith and K. Wallis, "A simple explanation of the forecast combination puzzle", 2009).
"""

from __future__ import annotations

from collections.abc import Mapping

from peer.learning.blend.candidates import CANDIDATES
from peer.learning.blend.summary import ErrorSummary
from peer.learning.blend.weighing.weights import is_far_worse

_MEAN_ROWS = 20
"""[choice] The plain mean counts as much as weights from so many scored rows."""
_MOST_ROWS = 80
"""[choice] With more, the parts of that mean would not be worth their size."""
_OWN = ("linear", "trees")


def towards_plain_mean(shares: Mapping[str, float], folds: ErrorSummary) -> dict[str, float]:
    """Return the `shares` of a blend, mixed with equal ones of the site's own and personal linear
    model and trees. A personal model that is far worse on the `folds` stays out."""
    if not 0 < folds.rows <= _MOST_ROWS:
        return {**shares}
    errors = dict(zip(folds.names, folds.rows * folds.products.diagonal(), strict=True))
    best_alone = min(errors[name] for name in _OWN)
    trees = "personal-group-trees" if "personal-group-trees" in errors else "personal-trees"
    trusted = [
        name
        for name in ("personal-linear", trees)
        if name in errors and not is_far_worse(errors[name], best_alone)
    ]
    # A site that has no use for the federation keeps exactly its model alone.
    if not trusted and all(CANDIDATES[name].is_own for name in shares):
        return {**shares}

    averaged = [*_OWN, *trusted]
    of_mean = _MEAN_ROWS / (_MEAN_ROWS + folds.rows)
    mixed = {name: (1 - of_mean) * share for name, share in shares.items()}
    for name in averaged:
        mixed[name] = mixed.get(name, 0.0) + of_mean / len(averaged)
    return mixed
