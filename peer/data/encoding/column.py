"""A column of values, and how its cells are spelled as categories."""

from __future__ import annotations

import math
from collections.abc import Collection
from typing import Any, Literal, NamedTuple

import numpy as np
import numpy.typing as npt

from peer.data.encoding.cells import YES_NO_PAIRS, canonical, is_missing, is_numeric


class Column(NamedTuple):
    """One column.

    `values` [m] of numbers are float64, and those of dates are float64 days since 1970; NaN is a
    missing cell. Those of text are int32 places in `levels`, the distinct cells, among which are ""
    and other spellings of a missing value. A column without any value is one of numbers.
    `padded` is one of the first numbers that was written with a leading zero, as codes are.
    """

    name: str
    kind: Literal["number", "date", "text"]
    values: npt.NDArray[Any]
    levels: tuple[str, ...] = ()
    padded: str = ""


Rows = npt.NDArray[np.int64]

_TRUTH = {word: float(value) for pair in YES_NO_PAIRS for value, word in enumerate(pair)}
MANY = 20
"""Distinct values from which a column can be told for an identifier by its cells."""


def distinct(column: Column, rows: Rows) -> tuple[list[str], Rows]:
    """Return the distinct cells of some rows [m] as text, and each row's place [m] among them."""
    if column.kind == "text":
        codes = column.values[rows]
        used = np.bincount(codes, minlength=len(column.levels)) > 0
        return [column.levels[c] for c in np.flatnonzero(used)], (np.cumsum(used) - 1)[codes]
    values, places = np.unique(column.values[rows], return_inverse=True)
    return ["" if math.isnan(v) else canonical(repr(v)) for v in values.tolist()], places


def category_name(cell: str, *, none: bool = False) -> str | None:
    """Return the one spelling of a category, None for a missing cell. With `none`, that word is a
    category, as in none, mild, severe."""
    if is_missing(cell) and not (none and cell.casefold() == "none"):
        return None
    return canonical(repr(float(cell)) if len(cell) < 16 and is_numeric(cell) else cell)


def is_yes_no(names: Collection[str]) -> bool:
    """Tell whether categories all say yes or no. Single letters must be of one pair."""
    words = {name.casefold() for name in names} - {"0", "1"}
    letters = {word for word in words if len(word) == 1}
    return bool(words) and words <= _TRUTH.keys() and any(letters <= set(p) for p in YES_NO_PAIRS)


def truth_of(name: str) -> str:
    """Return "1" or "0" for a name among some that `is_yes_no` accepts."""
    return name if name in ("0", "1") else str(int(_TRUTH[name.casefold()]))


def holds_numbers(column: Column, rows: Rows) -> bool:
    """Tell whether the cells of some rows are numbers or dates, even if they were read as text."""
    cells = distinct(column, rows)[0] if column.kind == "text" else ()
    return all(is_numeric(cell) or is_missing(cell) for cell in cells)
