"""Omitted columns are read after all, since they may name a row's subject or its time.

They only sort the rows into training and test. No summary and no model gets them.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

import numpy as np

from peer.data.encoding.column import Column
from peer.errors import UserError
from peer.tables.files.table import Table

Read = Callable[..., Table]
"""Reads a table again, with other keyword arguments of `read_table`."""


def with_omitted(
    tables: Sequence[Table], reads: Sequence[Read], skip: Collection[str]
) -> list[Table]:
    """Return the tables with the columns that they have skipped, as far as all have them alike."""
    if not skip:
        return [*tables]
    found = [_skipped_by(table, read, skip) for table, read in zip(tables, reads, strict=True)]
    shared = set.intersection(*({(column.name, column.kind) for column in own} for own in found))
    return [
        replace(table, columns=(*table.columns, *(c for c in own if (c.name, c.kind) in shared)))
        for table, own in zip(tables, found, strict=True)
    ]


def _skipped_by(table: Table, read: Read, skip: Collection[str]) -> list[Column]:
    """A column may be omitted because its dates are ambiguous, or its cells are no values."""
    others = [column.name for column in table.columns]
    if len(others) == len(table.header):
        return []
    ways: list[dict[str, Any]] = [{}, {"text": skip}]
    for way in ways:
        with suppress(UserError):
            if len(again := read(skip=others, **way)):
                return [_at(table, again, own) for own in again.columns if own.name not in others]
    return []


def _at(table: Table, again: Table, column: Column) -> Column:
    """Return a column of a table that was read `again`, for the rows of the first reading."""
    rows = np.searchsorted(again.places, table.places).clip(max=len(again) - 1)
    is_there = again.places[rows] == table.places
    if column.kind != "text" or is_there.all():
        values = column.values[rows]
        return column._replace(
            values=values if is_there.all() else np.where(is_there, values, np.nan)
        )
    levels = column.levels if "" in column.levels else (*column.levels, "")
    values = np.where(is_there, column.values[rows], levels.index("")).astype(np.int32)
    return column._replace(values=values, levels=levels)
