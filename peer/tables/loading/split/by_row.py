"""Under noise, whether a table's row is for testing depends on that row alone, or its subject."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import name_key, printable
from peer.data.dataset.dataset import Array
from peer.data.dataset.splits import Keys, hashes, mixed, numbered_copies
from peer.data.dataset.units import text_key
from peer.data.encoding.cells import is_numeric
from peer.data.encoding.column import Column, Rows, distinct
from peer.errors import UserError
from peer.plan.tables.data import Encoding, TablePlan
from peer.tables.encoding.columns import as_numbers, dates_of
from peer.tables.files import spellings
from peer.tables.files.table import Table
from peer.tables.sources.sites import Site
from peer.tables.sources.tables import column_of


def check_no_row_numbers(table: Table, names: Sequence[str]) -> None:
    """Raise UserError if one of some columns is the file's own numbering of its rows."""
    for column in filter(None, map(table.find, names)):
        if column.name in table.index and column.kind == "number":
            raise UserError(
                f"the column {printable(column.name)!r} numbers the rows, so one row changes all "
                "later ones, and epsilon does not hold",
                "ask the operator for a plan that does not use it",
            )


def text_keys(texts: Sequence[str]) -> Keys:
    """Return a key [m] of each text, exactly as it is spelled."""
    return np.array([*map(text_key, texts)], np.uint64)


def _number_keys(values: Array) -> Keys:
    return np.where(np.isnan(values), np.inf, values + 0.0).astype(np.float64).view(np.uint64)


def input_keys(site: Site, rows: Rows, encoding: Encoding | None) -> Keys:
    """Return a key [m] of the cells that become the inputs of some rows.

    Other columns must not count: a row's number, say, changes when an earlier row is removed.
    """
    features = filter(None, (site.table.find(column.name) for column in site.features))
    used: list[tuple[Column, str]] = [(column, column.kind) for column in features]
    if encoding is not None:
        # An absent column counts as an empty one: in JSON lines, one row can bring it about.
        gaps = np.full(len(site.table), np.nan)
        used = [
            (site.table.find(wanted.name) or Column(wanted.name, "number", gaps), wanted.kind)
            for wanted in encoding.columns
        ]
    keys = np.zeros(len(rows), np.uint64)
    for column, kind in used:
        values, words = as_numbers(column, rows)
        if kind == "category" or (kind == "text" and len(words)):
            cells, places = distinct(column, rows)
            cell_keys = text_keys(cells)[places]
        else:
            is_coded_date = "date" in kind and column.kind == "number"
            cell_keys = _number_keys(dates_of(values) if is_coded_date else values)
        keys += mixed(cell_keys, text_key(name_key(column.name)))
    return keys


def units_by_row(site: Site, rows: Rows, inputs: Keys, subjects: Keys | None) -> Keys:
    """Return the unit [m] of some rows: their subject [m] unless that is 0, or else the key [m] of
    their `inputs`, their label, and their number among their copies.

    Copies add the same to every sum, so it does not matter which of them has which number.
    """
    labels = site.labels
    if labels.names:
        keys = mixed(inputs + text_keys(labels.names)[labels.values[rows]])
    else:
        keys = mixed(inputs + hashes(labels.values[rows]))
    if subjects is None:
        return numbered_copies(keys)
    return np.where(subjects > 0, subjects, numbered_copies(keys + subjects))


def held_from(table: Table, roles: TablePlan, rows: Rows) -> Array:
    """Return which rows [m] are at `test_from` or later; those without a time are not.

    Raises UserError for a column that holds no such times.
    """
    is_held = np.ones(len(rows), bool)
    # The first column counts most, as a year does before its month.
    for name, start in zip(roles.split_by_time[::-1], roles.test_from[::-1], strict=True):
        is_date = not is_numeric(start)
        times = _times(column_of(table, name), rows, is_date=is_date)
        if np.isnan(times).all():
            raise UserError(
                f"{table.source}: the column {printable(name)!r} holds no times like {start}",
                "test_from takes a date such as 2025-01-31 for dates, and else a whole number",
            )
        first = spellings.date(start)[0] if is_date else float(start)
        is_held = (times > first) | ((times == first) & is_held)
    if not is_held.any():
        warn_once(f"{table.source}: no row is as late as test_from, so there are no test rows")
    return is_held


def _times(column: Column, rows: Rows, *, is_date: bool) -> Array:
    """Return the days since 1970 [m] of some rows, or their numbers; NaN where there are none."""
    if column.kind == "date":
        return column.values[rows] if is_date else np.full(len(rows), np.nan)
    values = as_numbers(column, rows)[0]
    if column.kind == "text":
        cells, places = distinct(column, rows)
        months = np.array([spellings.month_number(cell) or np.nan for cell in cells])
        values = np.where(np.isnan(values), months[places], values)
    return dates_of(values) if is_date else values
