"""Finds rows that sum up other rows: subtotals between the data, and means below them."""

from __future__ import annotations

import re
from dataclasses import replace

import numpy as np
import numpy.typing as npt

from peer.learning.schema import printable
from peer.learning.tables.cells import clean
from peer.learning.tables.columns import typed
from peer.learning.tables.options import Options
from peer.learning.tables.spellings import Floats
from peer.learning.tables.table import Column, Table

Places = npt.NDArray[np.int64]

TOTAL = (
    r"(grand |sub-?)?total[se]?|sum|(zwischen)?summe|gesamt(summe|ergebnis)?|insgesamt|totaal"
    r"|somme|suma|合计|合計|итого"
)
"""The words that name a row of sums."""
NO_SUMS = "but has no sums; it is read as data"

_SUM = re.compile(rf"\b({TOTAL}|ergebnis)\b", re.I)
_MEAN = re.compile(r"(average|avg\.?|mean|mittelwert|durchschnitt|moyenne|promedio):?", re.I)
_LONGEST = 60
"""Characters of a cell that names such a row."""
_COLUMNS = 50
"""Columns in which names are sought, and columns whose numbers are checked."""
_FOOT = 3
"""The last rows, which may hold means."""


def typed_without_totals(raw: Table, options: Options, decimal: str | None) -> Table:
    """Return `typed` of the rows that are data. A word alone proves nothing, since "total" may be a
    category: the row's numbers must be those of the rows above it. Raises UserError."""
    table = typed(raw, options, decimal)
    numbers = [column.values for column in table.columns if column.kind == "number"][:_COLUMNS]
    texts = [column for column in raw.columns if column.kind == "text"][:_COLUMNS]
    for column in texts if numbers else ():
        sums, means = _named_rows(column)
        named = np.sort(np.concatenate([sums, means]))
        if not 0 < 2 * len(named) < len(raw):
            continue
        # [columns, named rows]: 1 fits, -1 contradicts, 0 proves nothing.
        fits = np.array([_fits(values, named, np.isin(named, means)) for values in numbers])
        cell = printable(clean(column.levels[column.values[named[0]]]))
        found = f"({cell!r})" + (f", and {len(named) - 1:,} more" if len(named) > 1 else "")
        if fits.min() >= 0 and fits.sum() >= max(2, len(named) / 2):
            notes = [note for note in raw.notes if not note.endswith(NO_SUMS)]
            notes.append(f"{raw.where(named[0])}: left out as a row of totals or means {found}")
            data = raw.take(np.setdiff1d(np.arange(len(raw)), named))
            columns = tuple(map(_used_levels, data.columns))
            return typed(replace(data, columns=columns, notes=(*notes,)), options, decimal)
        if (fits.sum(axis=1) >= max(2, len(named) / 2)).any():
            note = f"{raw.where(named[0])}: may be a subtotal {found}; it is read as data"
            table = replace(table, notes=(*table.notes, note))
    return table


def _named_rows(column: Column) -> tuple[Places, Places]:
    """Return the rows whose cell names a sum, and those whose cell names a mean."""
    levels, codes = column.levels, column.values
    sums = [at for at, cell in enumerate(levels) if len(cell) <= _LONGEST and _SUM.search(cell)]
    means = [
        code
        for code in codes[-_FOOT:]
        if _MEAN.fullmatch(levels[code].strip()) and np.count_nonzero(codes == code) == 1
    ]
    return np.flatnonzero(np.isin(codes, sums)), np.flatnonzero(np.isin(codes, means))


def _fits(values: Floats, named: Places, is_mean: npt.NDArray[np.bool_]) -> Places:
    """Compare the `named` rows [n] of a column with the sum since the last of them, the sum of all
    rows above, or the mean."""
    cells, data = values[named], values.copy()
    data[named] = np.nan
    if np.isnan(data).all():
        return np.zeros_like(named)
    running = np.nancumsum(data)[named]
    # The summands may have been rounded when they were saved.
    sums = np.isclose([running, np.diff(running, prepend=0)], cells, rtol=0.01, atol=0).any(axis=0)
    means = np.isclose(cells, np.nanmean(data), atol=0.05 * np.nanstd(data))
    telling = (cells != 0) & (cells != values[named - 1])
    return np.where(np.isnan(cells), 0, np.where(np.where(is_mean, means, sums), telling, -1))


def _used_levels(column: Column) -> Column:
    if column.kind != "text":
        return column
    used, codes = np.unique(column.values, return_inverse=True)
    levels = tuple(column.levels[code] for code in used)
    return column._replace(values=codes.astype(np.int32), levels=levels)
