"""What a site gives of its candidates' errors to a masked mean, and what it reads from one."""

from __future__ import annotations

import numpy as np

from peer.learning.blend.summary import ErrorSummary
from peer.metrics.difference import TERMS
from peer.rounds.addends import Mean, Part

_MOST_ROWS, _LARGEST_ERROR = 300, 10.0
"""[choice] No site's errors count for more rows, or are larger for a row: nobody can see in a sum
that a site is far off."""
ERROR_SIZES = tuple(count**2 for count in range(2, 12))
"""Of the summaries of release 0.4.0, whose peers count the same list. This is a format."""
_ERROR_SIZES_WITH_GROUPS = (*ERROR_SIZES, 12**2, 13**2, 14**2)
VERDICT_SIZES = (TERMS,)


def errors_part(summary: ErrorSummary | None, *, with_groups: bool = False) -> Part:
    """Return what a site gives of the summary of its candidates' errors."""
    sizes = _ERROR_SIZES_WITH_GROUPS if with_groups else ERROR_SIZES
    if summary is None or not summary.is_possible():
        return Part(sizes)
    g = summary.products
    # One factor for each candidate, so that it stays the product of some errors.
    factors = np.sqrt(_LARGEST_ERROR / g.diagonal().clip(_LARGEST_ERROR))
    weight = min(int(summary.rows), _MOST_ROWS)
    return Part(sizes, (g * np.outer(factors, factors)).ravel(), weight)


def pooled_errors(mean: Mean | None, own: ErrorSummary | None) -> ErrorSummary | None:
    """Return the summary in a mean of `errors_part`, if it is possible and of the candidates of a
    site's `own` summary."""
    if mean is None or own is None or mean.values.size != own.products.size:
        return None
    g = mean.values.reshape(own.products.shape)
    found = ErrorSummary.of(own.names, mean.weight, (g + g.T) / 2)
    return found if found.is_possible() else None
