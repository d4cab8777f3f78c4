"""Applies an encoding, in two steps.

`cells_of` gives a number for every cell, and `inputs_of` makes a model's inputs of these numbers.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any

import numpy as np
import numpy.typing as npt

from peer.base.logs import warn_once
from peer.base.names import printable, shown
from peer.data.encoding.column import Column, Rows, distinct
from peer.data.encoding.layout import PERIODS, Layout, Matrix, category_places, cell_type, width_of
from peer.errors import UserError
from peer.plan.tables.data import ColumnEncoding, Encoding
from peer.tables.encoding.columns import as_numbers, dates_of
from peer.tables.files.table import Table, map_blocks
from peer.wording import either, option

MAX_VALUES = 1 << 30
"""Rows times inputs of an encoded table: 4 GiB."""
_BLOCK = 1 << 18


def as_they_are(names: Sequence[str]) -> Encoding:
    """Return the encoding that takes columns of numbers unchanged."""
    return Encoding(columns=tuple(ColumnEncoding(name=name) for name in names))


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
