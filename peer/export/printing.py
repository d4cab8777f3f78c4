"""Predictions as text."""

from __future__ import annotations

import math
from collections.abc import Sequence

from peer.data.dataset.dataset import Array
from peer.plan.tables.data import Scale

_DIGITS_OF_SPREAD = 5
"""[choice] The digits that show where within the label's spread a number lies."""
_FLOAT64_DIGITS = 17


def digits_for(target: Scale | None, least: int) -> int:
    """Return the significant digits for numbers of a label with this scale, and at `least` those.

    A label near 1.7e9 that varies by 20 spends eight digits on what all its values share.
    """
    if target is None or abs(target.centre) <= target.scale:
        return least
    shared = math.ceil(math.log10(abs(target.centre)) - math.log10(target.scale))
    return max(least, min(shared + _DIGITS_OF_SPREAD, _FLOAT64_DIGITS))


def prediction_cells(
    predicted: Array, names: Sequence[str] | None, target: Scale | None = None
) -> list[list[str]]:
    """Return predictions [m] or [m, labels] as text. Class numbers become their `names`, and other
    numbers get the digits that a label of the scale `target` needs."""
    rows = (predicted[:, None] if predicted.ndim == 1 else predicted).tolist()
    if predicted.dtype.kind == "f":
        digits = digits_for(target, 8)
        return [[f"{value:.{digits}g}" for value in row] for row in rows]
    if predicted.dtype.kind not in "biu":
        return [list(map(str, row)) for row in rows]
    return [[str(int(c)) if names is None else names[c] for c in row] for row in rows]
