"""Writes numbers with the digits that a reader needs."""

from __future__ import annotations

import math


def number(value: float, spread: float = 0.0) -> str:
    """Return a value with three digits, or with as many as show a tenth of its `spread`."""
    if not value or not math.isfinite(value):
        return f"{value + 0.0:g}"
    order = math.floor(math.log10(abs(value)))
    digits = 3
    if spread > 0:
        digits = min(max(digits, order - math.floor(math.log10(spread)) + 2), 15)
    if 2 <= order < 15 and digits <= order + 1:
        return f"{value:,.0f}"
    return f"{value:,.{digits}g}"


def odds(ratio: float) -> str:
    """Return an odds ratio. Extreme ones come of classes that a column all but separates, and
    their digits depend on the penalty alone."""
    if not 0.001 <= ratio <= 1000:
        return "over 1,000" if ratio > 1 else "under 0.001"
    return f"{ratio:.2f}" if 0.1 <= ratio < 10 else number(ratio)


def points(share: float) -> str:
    """Return a share as whole per cents, without the sign. Only none is 0, and only all is 100."""
    if 0 < (rest := min(share, 1 - share)) < 0.01:
        rest = float(f"{max(100 * rest, 0.01):.1g}")
        return f"{rest if share < 0.5 else 100 - rest:g}"
    return f"{100 * share:.0f}"
