"""What the cells of a column mean: a number, a date, or an identifier."""

from __future__ import annotations

import math
import re
from typing import Any

import numpy as np
import numpy.typing as npt

from peer.data.encoding.cells import is_missing, is_numeric
from peer.data.encoding.column import _TRUTH, MANY, Column, Rows, distinct

_ID = re.compile(r"(?i:(^|[\W_])(id|uuid|guid)$|^id[\W_])|[a-z](Id|ID)$")
_COUNTER = re.compile(
    r"(?i)(^|[\W_])(no|nr|number|index|idx|key|row|rownames|order|serial)\.?$|^#$"
    r"|^(p|u|row|user|case|record|sample|subject|patient|customer|passenger)(id|number)$"
)


def as_numbers(column: Column, rows: Rows) -> tuple[npt.NDArray[Any], Rows]:
    """Return the numbers [m] of some rows, NaN where there is none, and the rows that hold words.

    Yes and no are 1 and 0.
    """
    if column.kind != "text":
        return column.values[rows], rows[:0]
    cells, places = distinct(column, rows)
    numbers = np.array(
        [float(c) if is_numeric(c) else _TRUTH.get(c.casefold(), math.nan) for c in cells]
    )
    numbers[np.abs(numbers) > np.finfo(np.float32).max] = math.nan
    words = np.isnan(numbers) & ~np.array([is_missing(cell) for cell in cells], dtype=bool)
    return numbers[places], rows[words[places]]


def dates_of(numbers: npt.NDArray[Any]) -> npt.NDArray[Any]:
    """Return the days since 1970 of numbers [m] that are dates, NaN for the others.

    Their size tells how they are written: as 20220131, as a spreadsheet's days since 1899-12-30
    (from 1927 to 2099), or as Unix time in seconds or milliseconds (from 1995 to 2096).
    """
    numbers = np.where(numbers > 8e11, numbers / 1000, numbers)
    is_compact = (numbers > 19e6) & (numbers < 21e6) & (numbers % 1 == 0)
    year, rest = np.divmod(np.where(is_compact, numbers, 0).astype(np.int64), 10_000)
    month, day = np.divmod(rest, 100)
    months = (12 * (year - 1970) + month - 1).astype("datetime64[M]")
    days = months.astype("datetime64[D]") + (day - 1)
    is_compact &= (month >= 1) & (month <= 12) & (days.astype("datetime64[M]") == months)
    is_serial, is_unix = (numbers >= 1e4) & (numbers < 73_051), (numbers > 8e8) & (numbers < 4e9)
    readings = [days.astype(np.float64), numbers - 25_569, numbers / 86_400]
    return np.asarray(np.select([is_compact, is_serial, is_unix], readings, math.nan))


def is_named_as_identifier(name: str) -> bool:
    """Tell whether a name is like "id" or "case number", where too few cells could show it."""
    return bool(_ID.search(name) or _COUNTER.search(name))


def is_identifier(column: Column) -> bool:
    """Tell whether a file's column names or counts its rows, by its name and its cells.

    [choice] Years that count up are a feature. So is a column "shop id" with few values.
    """
    values = column.values
    if column.kind == "date" or len(values) < 3:
        return False
    if column.kind == "number" and values[0] % 1 > 0:
        return False
    if column.kind == "number" and (values % 1 > 0).any():
        return False
    if (named := _ID.search(column.name)) or _COUNTER.search(column.name):
        count = len(np.unique(values))
        return (count > MANY and named is not None) or count >= 0.99 * len(values)
    if column.kind == "text" or len(values) < MANY or 1500 < values[0] < values[-1] < 2100:
        return False
    return bool(np.mean(np.diff(values) == 1) > 0.9) and len(np.unique(values)) == len(values)
