"""Applies an encoding, in two steps.

`cells_of` gives a number for every cell. `Layout.apply` makes a model's inputs of these numbers. It
runs on numpy and on torch, so that an exported model holds the same definition.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt

from peer.base.logs import warn_once
from peer.base.names import printable, shown
from peer.data.encoding.summary import category_key
from peer.errors import UserError
from peer.plan.tables.data import ColumnEncoding, Encoding
from peer.tables.encoding.columns import Rows, as_numbers, category_name, dates_of, distinct
from peer.tables.files.table import Column, Table, map_blocks
from peer.wording import either, option

Matrix = npt.NDArray[Any]
"""Inputs are float32. So are cells, unless their encoding is `double`."""

PERIODS = {"date": (365.2425, 7.0), "date-time": (365.2425, 7.0, 1.0)}
"""Days of the cycles of which a date gives sine and cosine: year, week, day."""
UNSEEN = -1
"""The number of a category that the encoding does not list."""
LOG_CLIP = 5.0
"""A scaled logarithm is cut off at this size. This is a format."""
MAX_VALUES = 1 << 30
"""Rows times inputs of an encoded table: 4 GiB."""
_BLOCK = 1 << 18
_LARGEST = float(np.finfo(np.float32).max)


def width_of(column: ColumnEncoding) -> int:
    """Return the number of inputs that a column becomes."""
    own = len(column.categories) or 1 + 2 * len(PERIODS.get(column.kind, ()))
    return own + column.indicator + (column.log is not None)


def cell_type(encoding: Encoding) -> type[np.floating[Any]]:
    """Return the type of an encoding's cells."""
    return np.float64 if encoding.double else np.float32


def as_they_are(names: Sequence[str]) -> Encoding:
    """Return the encoding that takes columns of numbers unchanged."""
    return Encoding(columns=tuple(ColumnEncoding(name=name) for name in names))


def with_optional(encoding: Encoding, names: Sequence[str]) -> Encoding:
    """Return an encoding that reads a table without some columns as if their cells were missing."""
    if not names:
        return encoding
    columns = tuple(
        column.model_copy(update={"optional": True}) if column.name in names else column
        for column in encoding.columns
    )
    return encoding.model_copy(update={"columns": columns})


def cells_of(table: Table, rows: Rows, encoding: Encoding) -> Matrix:
    """Return some rows [m] as numbers [m, columns of the encoding]; a missing cell is NaN.

    Yes and no are 1 and 0, a date counts days since 1970, and a category is its place in the
    encoding's list, or `UNSEEN`. Raises UserError for a column that the table lacks or that holds
    something else, and past `MAX_VALUES`.
    """
    if len(rows) * (width := sum(map(width_of, encoding.columns))) > MAX_VALUES:
        raise UserError(
            f"{table.source}: {len(rows):,} rows of {width:,} inputs exceed {MAX_VALUES:,} values",
            "give a part of the rows, or leave out columns with many categories",
        )
    sources = []
    for wanted in encoding.columns:
        column = table.find(wanted.name)
        if column is None and wanted.optional:
            warn_once(
                f"{table.source} has no column {printable(wanted.name)!r}: it counts as missing"
            )
            column = Column(wanted.name, "number", np.full(len(table), math.nan))
        if column is None:
            names = shown([column.name for column in encoding.columns])
            raise UserError(
                f"{table.source}: no column {printable(wanted.name)!r}",
                f"the model takes the columns {names}; {table.source} has {shown(table.header)}",
            )
        direct = column.kind == wanted.kind
        sources.append((column.values if direct else _numbers(table, column, rows, wanted), direct))
    x = np.empty((len(rows), len(sources)), dtype=cell_type(encoding))
    # In blocks, because writing a whole column of a large matrix misses the cache at every row.
    step = max(256, _BLOCK // max(1, len(sources)))

    def fill(start: int) -> None:
        part = slice(start, start + step)
        chosen = rows[part]
        block = [values[chosen if direct else part] for values, direct in sources]
        x[part] = np.array(block, dtype=x.dtype).T

    map_blocks(fill, range(0, len(rows), step), len(rows))
    return x


def category_places(cells: Sequence[str], categories: Sequence[str]) -> list[float]:
    """Return each cell's place among the categories; `UNSEEN`, or NaN for a missing cell."""
    listed = {category_key(name): place for place, name in enumerate(categories)}
    folded = {name.casefold(): place for name, place in listed.items()}
    return [
        math.nan
        if name is None
        else listed.get(category_key(name), folded.get(name.casefold(), UNSEEN))
        for name in (category_name(cell, none="none" in folded) for cell in cells)
    ]


def _numbers(table: Table, column: Column, rows: Rows, wanted: ColumnEncoding) -> npt.NDArray[Any]:
    if wanted.kind == "category":
        cells, places = distinct(column, rows)
        return np.array(category_places(cells, wanted.categories), dtype=np.float32)[places]
    values, strays = as_numbers(column, rows)
    if column.kind == "number" and wanted.kind in PERIODS:
        days = dates_of(values)
        values, strays = days, rows[np.isnan(days) & ~np.isnan(values)]
    elif (column.kind == "date") != (wanted.kind in PERIODS):
        strays = np.union1d(strays, rows[~np.isnan(values)])
        values = np.full(len(rows), math.nan)
    if len(strays):
        cell = "a date" if column.kind == "date" else repr(distinct(column, strays[:1])[0][0])
        what = {"number": "a number", "yes-no": "yes or no"}.get(wanted.kind, "a date")
        name = printable(column.name)
        found = f"{table.where(strays[0])}: {printable(cell)} in column {name!r} is not {what}"
        if wanted.kind != "yes-no" and np.isnan(as_numbers(column, np.arange(len(table)))[0]).all():
            remedy = option("recode", f"{name}:OLD:NEW") + ", or train with "
            remedy += option("categorical", name)
            raise UserError(found, "replace its words by " + either(remedy, rows="numbers"))
        warn_once(f"{found}; such cells count as missing")
    return values


def check_complete(x: Matrix, table: Table, rows: Rows, encoding: Encoding, hint: str) -> None:
    """Raise UserError for a missing cell in x [m, columns], which `cells_of` gave."""
    if (missing := np.isnan(x)).any():
        row, place = divmod(int(missing.argmax()), x.shape[1])
        name = printable(encoding.columns[place].name)
        raise UserError(f"{table.where(rows[row])}: no number in column {name!r}", hint)


class Layout(NamedTuple):
    """An encoding as arrays. Inputs are the scaled `numbers`, the waves of `dates`, one for each of
    the `categories`, the `indicators`, and the scaled `logs`, in this order; these five hold places
    of columns. Of a `double` encoding, `origin` is subtracted from the numbers in float64."""

    numbers: Any
    fill: Any
    centre: Any
    scale: Any
    clip: Any
    dates: Any
    period: Any
    phase: Any
    categories: Any
    code: Any
    indicators: Any
    logs: Any
    log_shift: Any
    log_centre: Any
    log_scale: Any
    origin: Any

    @classmethod
    def of(cls, encoding: Encoding) -> Layout:
        """Return the layout of an encoding, in numpy arrays."""
        columns = list(enumerate(encoding.columns))
        numbers = []
        origins = []
        for at, column in columns:
            if not column.categories:
                origins.append(column.centre if encoding.double else 0.0)
                fill = (column.centre if column.fill is None else column.fill) - origins[-1]
                centre = column.centre - origins[-1]
                clip = column.clip or encoding.clip or _LARGEST
                numbers.append((at, fill, centre, max(column.scale, 1e-37), clip))
        dates = [
            (at, period, phase)
            for at, c in columns
            for period in PERIODS.get(c.kind, ())
            for phase in (0.0, 0.25)
        ]
        categories = [(at, code) for at, c in columns for code in range(len(c.categories))]
        indicators = [(at,) for at, c in columns if c.indicator]
        logs = [(at, c.log.shift, c.log.centre, c.log.scale) for at, c in columns if c.log]
        arrays = []
        for part, width in ((numbers, 5), (dates, 3), (categories, 2), (indicators, 1), (logs, 4)):
            places, *rest = np.array(part, dtype=np.float64).reshape(-1, width).T
            arrays += [
                places.astype(np.int64),
                *(r.clip(-_LARGEST, _LARGEST).astype("f4") for r in rest),
            ]
        arrays.append(np.array(origins if encoding.double else [], dtype=np.float64))
        return cls(*arrays)

    @property
    def sources(self) -> npt.NDArray[np.int64]:
        """The column [inputs] that each input is made of."""
        parts = [self.numbers, self.dates, self.categories, self.indicators, self.logs]
        return np.concatenate(parts)

    def apply(self, cells: Any, xp: Any, floats: Callable[[Any], Any]) -> Any:
        """Return the inputs [m, width] of cells [m, columns]. `xp` is numpy or torch, and `floats`
        turns its arrays into float32."""
        x = floats(cells)
        parts = []
        if len(self.numbers):
            if len(self.origin):
                own = floats(cells[:, self.numbers] - self.origin)
            else:
                own = x[:, self.numbers]
            scaled = (xp.where(xp.isnan(own), self.fill, own) - self.centre) / self.scale
            parts.append(xp.minimum(xp.maximum(scaled, -self.clip), self.clip))
        if len(self.dates):
            turns = x[:, self.dates] / self.period
            wave = xp.sin(2 * math.pi * (turns - xp.floor(turns) + self.phase))
            parts.append(xp.where(xp.isnan(wave), xp.zeros_like(wave), wave))
        if len(self.categories):
            parts.append(floats(x[:, self.categories] == self.code))
        if len(self.indicators):
            parts.append(floats(xp.isnan(x[:, self.indicators])))
        if len(self.logs):
            own = x[:, self.logs]
            logged = xp.log((own.clip(0) + self.log_shift).clip(1e-37))
            scaled = ((logged - self.log_centre) / self.log_scale).clip(-LOG_CLIP, LOG_CLIP)
            parts.append(xp.where(xp.isnan(own), xp.zeros_like(own), scaled))
        return xp.concatenate(parts, 1)


def inputs_of(x: Matrix, encoding: Encoding) -> Matrix:
    """Return the inputs [m, width] of cells x [m, columns]. It may overwrite x."""
    if encoding.is_identity and not np.isnan(x.min(initial=0)):
        return x.astype(np.float32, copy=False)
    layout, width = Layout.of(encoding), sum(map(width_of, encoding.columns))
    fits = width == x.shape[1] and x.dtype == np.float32
    inputs = x if fits else np.empty((len(x), width), dtype=np.float32)
    step = max(1, _BLOCK // width)
    with np.errstate(over="ignore"):
        for start in range(0, len(x), step):
            inputs[start : start + step] = layout.apply(x[start : start + step], np, np.float32)
    return inputs
