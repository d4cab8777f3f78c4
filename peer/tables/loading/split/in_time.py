"""The order of a table's rows in time, and the last of them."""

from __future__ import annotations

import re
from collections.abc import Sequence

import numpy as np

from peer.base.names import printable
from peer.data.dataset.dataset import Array
from peer.data.dataset.units import count_of, words_of
from peer.data.encoding.cells import is_missing
from peer.data.encoding.column import Column, Rows
from peer.errors import UserError
from peer.plan.tables.data import TablePlan
from peer.tables.files.spellings import month_number
from peer.tables.files.table import Table
from peer.tables.sources.sites import Site
from peer.tables.sources.tables import JoinedTable, column_of

_CALENDAR = ("year", "quarter", "month", "week", "day", "hour")
_TIME = re.compile(rf"\b({'|'.join(_CALENDAR)}|yr|date|time|timestamp|period|wave)\b")


def order_in_time(site: Site, rows: Rows, held: Array, roles: TablePlan) -> Array | None:
    """Return what orders the rows in time [columns, m], if the `held` [m] ones are the last.

    [choice] A split column marks the last rows if a date or the columns of a calendar say so of
    all but 2 % of them. In a table without either, the order of the file may say so.
    """
    table = site.table
    if roles.split_by_time:
        return _moments(table, roles.split_by_time, rows)
    if roles.split_column is None or not 2 <= held.sum() <= len(held) - 8:
        return None
    named = {words_of(c.name): c for c in table.columns if c.name not in roles.labels}
    timed = {n: c for n, c in named.items() if c.kind == "date" or _TIME.search(n)}
    timed = {name: c for name, c in timed.items() if _numbered_months(c).kind != "text"}
    dates = [[c.name] for c in timed.values() if c.kind == "date"]
    calendar = [timed[name].name for name in _CALENDAR if name in timed]
    sides = [np.flatnonzero(side) for side in (~held, held)]
    train, test = (side[:: 1 + len(side) // 5000] for side in sides)
    for names in filter(None, (*dates, calendar, *([c.name] for c in timed.values()))):
        moments = _moments(table, names, rows[np.concatenate([train, test])])
        past, future = np.split(
            np.unique(moments, axis=1, return_inverse=True)[1].ravel(), [len(train)]
        )
        begin = np.quantile(future, 0.02, method="higher")
        if np.mean(past > begin) <= 0.02 and np.mean(past < begin) > 0.5:
            return _moments(table, names, rows)
    is_last = sides[0][-1] < sides[1][0] and not dates and "year" not in timed
    return rows[None] if is_last and _has_own_order(site, rows, sides[0]) else None


def _has_own_order(site: Site, rows: Rows, train: Rows) -> bool:
    """Tell whether the order of a site's rows [m] may be that of time: it is not that of several
    files or folders, or that of the labels of the places `train`."""
    table, labels = site.table, site.labels
    if table.unit == "image" or (isinstance(table, JoinedTable) and np.ptp(table.owners[rows])):
        return False
    y = labels.values[rows[train]].reshape(len(train), -1)[:, 0]
    steps = np.diff(y)
    return bool(np.count_nonzero(steps) >= count_of(y) if labels.names else (steps < 0).any())


def _in_time(values: Array) -> Array:
    """Return what orders values [m] in time: months written 01.2024 were read as numbers."""
    month, year = np.divmod(np.rint(values * 10_000), 10_000)
    dated = (month >= 1) & (month <= 12) & (year >= 1900) & (year <= 2100)
    return 12 * year + month if (dated | np.isnan(values)).all() else values


def _numbered_months(column: Column) -> Column:
    """Return a column of months' names as numbers, and any other as it is."""
    named = (month_number(cell) > 0 or is_missing(cell) for cell in column.levels)
    if column.kind != "text" or not all(named):
        return column
    months = np.array([month_number(cell) for cell in column.levels], dtype=np.float64)
    return Column(column.name, "number", months[column.values])


def _moments(table: Table, names: Sequence[str], rows: Rows) -> Array:
    """Return what orders rows in time [names, m]; those without a time come first."""
    columns = [_numbered_months(column_of(table, name)) for name in names]
    for column in columns:
        if column.kind == "text":
            raise UserError(
                f"{table.source}: the column {printable(column.name)!r} holds no dates or numbers",
                "a split by time takes a date, a number, or several such as year, month, day",
            )
    times = np.stack([_in_time(column.values[rows]) for column in columns])
    times[:, np.isnan(times).any(axis=0)] = -np.inf
    return times


def latest_of_groups(
    table: Table, names: Sequence[str], groups: dict[str, Rows], rows: Rows, share: float
) -> Array:
    """Return which of the rows [m] are the `_latest` of their group."""
    return np.isin(
        rows, np.concatenate([_latest(table, names, own, share) for own in groups.values()])
    )


def _latest(table: Table, names: Sequence[str], rows: Rows, share: float) -> Rows:
    """Return the last share of the rows in time. Rows of one moment stay together, and rows
    without a time are for training."""
    times = _moments(table, names, rows)
    order = np.lexsort(times[::-1])
    times = times[:, order]
    cuts = 1 + np.flatnonzero((times[:, 1:] != times[:, :-1]).any(axis=0))
    if not len(cuts):
        return rows[:0]
    return rows[order[cuts[np.abs(cuts - (1 - share) * len(rows)).argmin()] :]]
