"""Reads each cell by itself, as the type that the plan gives its column.

Usually a column's cells decide together whether it holds numbers, and which decimal mark or order
of dates it has. Noise hides only what one row adds to a sum. So under noise, no row may change how
another is read.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import name_key, printable
from peer.data.encoding.columns import as_numbers, dates_of
from peer.data.encoding.summary import category_key
from peer.data.sources.roles import named_by
from peer.data.sources.spec import Request
from peer.data.tables import spellings
from peer.data.tables.cells import canonical, clean, is_missing, is_numeric
from peer.data.tables.columns import clean_text
from peer.data.tables.options import MARKS, ORDERS
from peer.data.tables.spellings import Floats
from peer.data.tables.table import Column, Dialect
from peer.errors import UserError
from peer.plan.tables.data import TablePlan


class CellReader:
    """The `Options.retype` of a request under noise, whose columns have these `roles`."""

    def __init__(self, request: Request, roles: TablePlan) -> None:
        encoding = request.encoding
        columns = encoding.columns if encoding else ()
        # Without an encoding every feature must be a number. With one, the others are not sent.
        self._usual_kind = None if columns or request.pretrained else "number"
        self._source = request.text.removeprefix("table:")
        kinds = {}
        for name, start in zip(roles.split_by_time, roles.test_from, strict=False):
            kinds[name] = "calendar" if is_numeric(start) else "date"
        kinds |= {column.name: column.kind for column in columns}
        kinds |= dict.fromkeys(
            roles.labels, "category" if request.targets == "classes" else "number"
        )
        # Last, so that no plan can make one subject's cells missing by calling them numbers.
        texts = {*map(name_key, named_by(roles, "text", "group", "subject", "split_column"))}
        kinds |= {name: "text" for name in (*texts, *kinds) if name_key(name) in texts}
        classes = (*(request.classes.names or ()), *(encoding.classes if encoding else ()))
        names = {column.name: column.categories for column in columns}
        names |= dict.fromkeys(roles.labels, (*classes, *roles.positive))
        planned = {name: (kind, names.get(name, ())) for name, kind in kinds.items()}
        self._by_name = planned
        self._by_key = {name_key(name): entry for name, entry in planned.items()}

    def __call__(self, name: str, raw: Column, inferred: Column, dialect: Dialect) -> Column:
        """Return the column `name` of `raw` text, which its cells together read as `inferred`.

        `dialect` is what the owner has said. Raises UserError if the two readings contradict.
        """
        entry = self._by_name.get(name) or self._by_key.get(name_key(name))
        kind, listed = entry or (self._usual_kind, ())
        if kind is None:
            return inferred
        if kind == "text":
            return clean_text(raw)
        if kind == "category":
            return _categories(raw, listed, dialect)
        is_date = kind in ("date", "date-time")
        values = _dates(raw.levels, dialect) if is_date else _numbers(raw.levels, dialect)
        if inferred.kind == ("date" if is_date else "number"):
            self._check_same(raw, values[raw.values], inferred)
        if np.isnan(values).all():  # the encoding reads yes and no, and refuses other words
            return inferred
        if not is_date:
            values = np.where(np.isnan(values), _words(raw, has_months=kind == "calendar"), values)
        if inferred.kind == "text":  # of any other column, the reader has told the odd cells
            self._warn_of_words(raw, values)
        return Column(raw.name, "date" if is_date else "number", values[raw.values])

    def _check_same(self, raw: Column, values: Floats, inferred: Column) -> None:
        differs = (values != inferred.values) & ~np.isnan(inferred.values)
        if differs.any():
            cell = printable(clean(raw.levels[raw.values[differs.argmax()]]))
            raise UserError(
                f"{self._source}: {cell!r} in column {printable(raw.name)!r} can be read in two "
                "ways, and under noise the other rows may not decide",
                "add #dates=mdy or #dates=ymd"
                if inferred.kind == "date"
                else "name the decimal mark: #decimal=point or #decimal=comma",
            )

    def _warn_of_words(self, raw: Column, values: Floats) -> None:
        unread = (raw.levels[at] for at in np.flatnonzero(np.isnan(values)))
        if word := next((cell for cell in unread if not is_missing(cell)), None):
            warn_once(
                f"{self._source}: {printable(clean(word))!r} in column {printable(raw.name)!r} is "
                "not of the type that the plan gives it; such cells count as missing"
            )


def _number(cell: str, dialect: Dialect) -> float:
    """[choice] The only mark of 1.234 or 1,234 is a decimal mark, unless the owner names one."""
    readings = spellings.number(cell)
    possible = [value for value in readings if not math.isnan(value)]
    if len(possible) == len(MARKS) and dialect.decimal:
        return readings[[*MARKS].index(dialect.decimal)]
    return min(possible, key=abs, default=math.nan)


def _numbers(cells: Sequence[str], dialect: Dialect) -> Floats:
    """Return the number of each cell [cells], or its time in hours; NaN if it has neither."""
    values = np.array([_number(cell, dialect) for cell in cells], np.float64)
    for at in np.flatnonzero(np.isnan(values)).tolist():
        values[at] = spellings.hours(cells[at])[0]
    return values


def _words(raw: Column, *, has_months: bool) -> Floats:
    """Return the number of each level [levels] that says yes or no, or else names a month."""
    if has_months:
        return np.array([spellings.month_number(clean(cell)) or math.nan for cell in raw.levels])
    places = np.arange(len(raw.levels))
    return as_numbers(Column(raw.name, "text", places, tuple(map(clean, raw.levels))), places)[0]


def _dates(cells: Sequence[str], dialect: Dialect) -> Floats:
    """Return the days since 1970 of each cell [cells]. [choice] In doubt the day comes first."""
    readings = np.array([*map(spellings.date, cells)]).reshape(len(cells), len(ORDERS))
    days = np.where(np.isnan(readings[:, 0]), readings[:, 1], readings[:, 0])
    if dialect.dates:
        days = readings[:, ORDERS.index(dialect.dates)]
    return np.where(np.isnan(days), dates_of(_numbers(cells, dialect)), days)


def _categories(raw: Column, listed: Sequence[str], dialect: Dialect) -> Column:
    """Return a column of text whose numbers are spelled as Python reads them, unless the plan has
    `listed` them as they are."""
    known = {category_key(canonical(name)) for name in listed}
    levels = []
    for cell in map(clean, raw.levels):
        value = _number(cell, dialect)
        is_kept = math.isnan(value) or category_key(canonical(cell)) in known
        is_kept = is_kept or (is_numeric(cell) and float(cell) == value)
        levels.append(cell if is_kept else repr(value).removesuffix(".0"))
    return clean_text(raw._replace(levels=tuple(levels)))
