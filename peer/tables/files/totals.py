"""Finds rows that sum up other rows: subtotals between the data, and statistics below them."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

import numpy as np
import numpy.typing as npt

from peer.base.names import printable
from peer.data.encoding.cells import clean
from peer.data.encoding.column import Column
from peer.tables.files.columns import typed
from peer.tables.files.mending import text_column
from peer.tables.files.options import Options
from peer.tables.files.spellings import Floats
from peer.tables.files.table import Table

Places = npt.NDArray[np.int64]

TOTAL = (
    r"(grand |sub-?)?total[se]?|sum|(zwischen)?summe|gesamt(summe|ergebnis)?|insgesamt|totaal"
    r"|somme|suma|合计|合計|итого"
)
"""The words that name a row of sums."""
NO_SUMS = "but has no sums; it is read as data"

_SUM = re.compile(rf"\b({TOTAL}|ergebnis)\b", re.I)
_STATISTICS: dict[str, Callable[[Floats], np.floating[Any] | int]] = {
    "average|avg|mean|mittelwert|durchschnitt|moyenne|promedio": np.mean,
    r"sd|st(an)?d?(ard)?\.? ?dev(iation)?|std|standardabweichung": partial(np.std, ddof=1),
    "median": np.median,
    "min(imum)?": np.min,
    "max(imum)?": np.max,
    "count|anzahl": len,
}
_LONGEST = 60
"""Characters of a cell that names such a row."""
_COLUMNS = 50
"""Columns in which names are sought, and columns whose numbers are checked."""
_FOOT = 8
"""The last rows, which may hold statistics."""
_SUMMANDS = 10
"""[choice] Rows whose sum no further sample equals by chance."""


def typed_without_totals(raw: Table, options: Options, decimal: str | None) -> Table:
    """Return `typed` of the rows that are data. A word alone proves nothing, since "total" may be a
    category: the row's numbers must be those of the rows above it. Raises UserError."""
    table = typed(raw, options, decimal)
    numbers = [column.values for column in table.columns if column.kind == "number"][:_COLUMNS]
    texts = [column for column in raw.columns if column.kind == "text"][:_COLUMNS]

    def without(rows: Places, found: str) -> Table:
        notes = [note for note in raw.notes if not note.endswith(NO_SUMS)]
        notes.append(f"{raw.where(rows[0])}: left out as a row of {found}")
        data = raw.take(np.delete(np.arange(len(raw)), rows))
        columns = tuple(map(_used_levels, data.columns))
        return typed(replace(data, columns=columns, notes=(*notes,)), options, decimal)

    for column in texts if numbers else ():
        named, statistics = _named_rows(column)
        if not 0 < 2 * len(named) <= len(raw):
            continue
        fits = np.array([_fits(values, named, statistics) for values in numbers])
        cell = printable(clean(column.levels[column.values[named[0]]]))
        found = f"({cell!r})" + (f", and {len(named) - 1:,} more" if len(named) > 1 else "")
        if fits.min() >= 0 and fits.sum() >= max(2, len(named) / 2):
            return without(named, f"totals or statistics {found}")
        if (fits > 0).sum(axis=1).max() > len(named) / 2 and (fits > 0).sum() > 1:
            note = f"{raw.where(named[0])}: may be a subtotal {found}; it is read as data"
            table = replace(table, notes=(*table.notes, note))
    if len(raw) > _SUMMANDS and _ends_in_sums(numbers):
        return without(np.array([len(raw) - 1]), "totals (its numbers are the columns' sums)")
    return table


def _ends_in_sums(numbers: list[Floats]) -> bool:
    """Tell whether each number of the last row is its column's sum, and one is far too large for
    a sample."""
    filled = [(values[:-1], values[-1]) for values in numbers if not np.isnan(values[-1])]
    return all(np.isclose(np.nansum(above), last, rtol=1e-3) for above, last in filled) and any(
        abs(last) > 2 * np.fmax.reduce(np.abs(above)) for above, last in filled
    )


def _named_rows(column: Column) -> tuple[Places, dict[int, str]]:
    """Return the rows whose cell names a sum or a statistic, and the latter's keys by row."""
    levels, codes = column.levels, column.values
    sums = [at for at, cell in enumerate(levels) if len(cell) <= _LONGEST and _SUM.search(cell)]
    statistics = {
        row: key
        for row in range(len(codes))[-_FOOT:]
        for key in _STATISTICS
        if re.fullmatch(key, levels[codes[row]].strip(" .:").lower())
        and np.count_nonzero(codes == codes[row]) == 1
    }
    return np.flatnonzero(np.isin(codes, [*sums, *codes[list(statistics)]])), statistics


def _fits(values: Floats, named: Places, statistics: dict[int, str]) -> Places:
    """Compare the `named` rows [n] of a column with their statistic, else with the sum since the
    last of them or of all rows above: 1 fits, -1 contradicts, 0 proves nothing."""
    cells, data = values[named], values.copy()
    data[named] = np.nan
    if len(known := data[~np.isnan(data)]) < 2:
        return np.zeros_like(named)
    running = np.nancumsum(data)[named]
    # [choice] The tolerances: the numbers may have been rounded when they were saved.
    fits = np.isclose([running, np.diff(running, prepend=0)], cells, rtol=0.01, atol=0).any(axis=0)
    for row, key in statistics.items():
        close = np.isclose(values[row], _STATISTICS[key](known), atol=0.1 * known.std())
        fits = np.where(named == row, close, fits)
    telling = (cells != 0) & (cells != values[named - 1])
    return np.where(np.isnan(cells), 0, np.where(fits, telling, -1))


def _used_levels(column: Column) -> Column:
    if column.kind != "text":
        return column
    return text_column(column.name, column.values, column.levels)
