"""Reads each cell by itself, as the type that the plan gives its column.

Usually a column's cells decide together whether it holds numbers, and which decimal mark or order
of dates it has. Noise hides only what one row adds to a sum. So under noise, no row may change how
another is read.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Literal

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import name_key, printable
from peer.data.dataset.dialect import Dialect
from peer.data.encoding.cells import canonical, clean, is_missing, is_numeric
from peer.data.encoding.column import Column
from peer.data.encoding.summary import category_key
from peer.data.sources.spec import Request, named_by
from peer.errors import UserError
from peer.plan.tables.data import TablePlan
from peer.tables.encoding.columns import as_numbers, dates_of
from peer.tables.files import spellings
from peer.tables.files.columns import clean_text
from peer.tables.files.options import MARKS, ORDERS
from peer.tables.files.spellings import Floats
from peer.wording import option


class CellReader:
    """The `Options.retype` of a request under noise, whose columns have these `roles`."""

    def __init__(self, request: Request, roles: TablePlan) -> None:
        encoding = request.encoding
        columns = encoding.columns if encoding else ()
        # Without an encoding every feature must be a number. With one, the others are not sent.
        self._usual_kind = None if columns or request.pretrained else "number"
        self._source = request.text.removeprefix("table:")
        self._stored = (request.stored if request.resumed else None) or Dialect()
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

    def kind_of(self, name: str) -> str | None:
        """Return the kind of a column; None if nothing of it leaves the site."""
        return self._planned(name)[0]

    def _planned(self, name: str) -> tuple[str | None, Sequence[str]]:
        """Return the kind of a column, and the categories that the plan lists for it."""
        entry = self._by_name.get(name) or self._by_key.get(name_key(name))
        return entry or (self._usual_kind, ())

    def __call__(self, name: str, raw: Column, inferred: Column, dialect: Dialect) -> Column:
        """Return the column `name` of `raw` text, which its cells together read as `inferred`.

        `dialect` is what the owner has said. Raises UserError if the two readings contradict.
        """
        kind, listed = self._planned(name)
        if kind is None:
            return inferred
        if kind == "text":
            return clean_text(raw)
        dialect = Dialect(
            decimal=dialect.decimal or self._stored.decimal,
            dates=dialect.dates or self._stored.dates,
        )
        if kind == "category":
            return _categories(raw, listed, dialect)
        if kind in ("date", "date-time"):
            return self._as_dates(raw, inferred, dialect)
        return self._as_numbers(raw, inferred, dialect, has_months=kind == "calendar")

    def _as_numbers(
        self, raw: Column, inferred: Column, dialect: Dialect, *, has_months: bool
    ) -> Column:
        values = _numbers(raw.levels, dialect)
        is_words = inferred.kind == "text" and np.isnan(values).all()
        if is_words and not has_months and np.isnan(_months(raw)).all():
            return inferred  # the encoding reads yes and no as below, and refuses other words
        words = _months(raw) if has_months else _answers(raw)
        return self._column(raw, inferred, "number", np.where(np.isnan(values), words, values))

    def _as_dates(self, raw: Column, inferred: Column, dialect: Dialect) -> Column:
        days = _dates(raw.levels, dialect)
        numbers = _numbers(raw.levels, dialect)
        if np.isnan(days).all() and inferred.kind != "date":
            # A rule may still convert them, and then the encoding reads them as below.
            return self._column(raw, inferred, "number", numbers)
        return self._column(
            raw, inferred, "date", np.where(np.isnan(days), dates_of(numbers), days)
        )

    def _column(
        self, raw: Column, inferred: Column, kind: Literal["number", "date"], values: Floats
    ) -> Column:
        """Return the column whose levels have these `values` [levels]."""
        if inferred.kind == kind:  # then the reader has told of the odd cells
            self._check_same(raw, values[raw.values], inferred)
        else:
            self._warn_of_words(raw, values)
        return Column(raw.name, kind, values[raw.values])

    def _check_same(self, raw: Column, values: Floats, inferred: Column) -> None:
        differs = (values != inferred.values) & ~np.isnan(inferred.values)
        if differs.any():
            cell = printable(clean(raw.levels[raw.values[differs.argmax()]]))
            raise UserError(
                f"{self._source}: {cell!r} in column {printable(raw.name)!r} can be read in two "
                "ways, and under noise the other rows may not decide",
                "add " + option("dates", "mdy") + " or " + option("dates", "ymd")
                if inferred.kind == "date"
                else "name the decimal mark: "
                + option("decimal", "point")
                + " or "
                + option("decimal", "comma"),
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


def _months(raw: Column) -> Floats:
    """Return the number of the month that each level [levels] names, or NaN."""
    return np.array([spellings.month_number(clean(cell)) or math.nan for cell in raw.levels])


def _answers(raw: Column) -> Floats:
    """Return 1 or 0 for each level [levels] that says yes or no."""
    places = np.arange(len(raw.levels))
    return as_numbers(Column(raw.name, "text", places, tuple(map(clean, raw.levels))), places)[0]


def _dates(cells: Sequence[str], dialect: Dialect) -> Floats:
    """Return the days since 1970 of each cell [cells]. [choice] In doubt the day comes first."""
    readings = np.array([*map(spellings.date, cells)]).reshape(len(cells), len(ORDERS))
    if dialect.dates:
        return readings[:, ORDERS.index(dialect.dates)]
    return np.where(np.isnan(readings[:, 0]), readings[:, 1], readings[:, 0])


def _categories(raw: Column, listed: Sequence[str], dialect: Dialect) -> Column:
    """Return a column of text whose numbers are spelled as Python reads them, unless the plan has
    `listed` them as they are. Of two readings, one that is listed counts."""
    known = {category_key(canonical(name)) for name in listed}
    levels = []
    for cell in map(clean, raw.levels):
        readings = (_number(cell, dialect), *spellings.number(cell))
        value = next((own for own in readings if canonical(repr(own)) in known), readings[0])
        is_kept = math.isnan(value) or category_key(canonical(cell)) in known
        is_kept = is_kept or (is_numeric(cell) and float(cell) == value)
        levels.append(cell if is_kept else repr(value).removesuffix(".0"))
    return clean_text(raw._replace(levels=tuple(levels)))
