"""Which of a site's rows are for training, and which for testing."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from peer.base.names import printable
from peer.base.rng import Purpose, generator
from peer.data.dataset.dataset import Array
from peer.data.dataset.splits import DEFAULT_TEST, shard_indices, split
from peer.data.encoding.columns import Rows, distinct
from peer.data.loading.labels import RowLabels
from peer.data.loading.local_data import Reading
from peer.data.loading.sites import Site
from peer.data.sources.spec import shard
from peer.data.sources.tables import column_of
from peer.data.tables.cells import is_missing
from peer.data.tables.spellings import month_number
from peer.data.tables.table import Column, Table
from peer.errors import UserError
from peer.plan.tables.data import TablePlan

_SIDES = {"train": 0, "training": 0, "test": 1, "testing": 1}


def split_site(site: Site, groups: dict[str, Rows], roles: TablePlan, reading: Reading) -> Site:
    """Return the site with the rows of its `groups` as training and test rows. Raises UserError."""
    seed, request = reading.plan.seed, reading.request
    train, test = split_rows(site.table, site.labels, groups, roles, seed)
    if (part := shard(request.options.get("shard"))) is not None:
        train = train[shard_indices(len(train), part, seed, request.text)]
    return site._replace(train=train, test=test, in_time=bool(roles.split_by_time))


def split_rows(
    table: Table, labels: RowLabels, groups: dict[str, Rows], roles: TablePlan, seed: int
) -> tuple[Rows, Rows]:
    """Return the (training, test) rows of the groups together: by a column, by time, or drawn with
    the share of every group and class. A single row is for training. Raises UserError."""
    number = np.full(len(table), -1)
    for place, name in enumerate(sorted(groups)):
        number[groups[name]] = place
    rows, share = np.flatnonzero(number >= 0), roles.test or DEFAULT_TEST
    held = np.zeros(len(table), dtype=bool)
    if roles.split_column is not None:
        held[rows] = _marked(table, roles.split_column, rows)
    elif roles.split_by_time:
        for own in groups.values():
            held[_latest(table, roles.split_by_time, own, share)] = True
    elif len(rows) > 1:
        held[rows[split(labels.strata[rows], number[rows], share, seed, table.source)[1]]] = True
        held[[own[0] for own in groups.values() if len(own) == 1]] = False
    train = rows[~held[rows]]
    if roles.train_rows is not None:
        # A generator for each group: a site draws the same rows alone and among others.
        drawn = (
            generator(seed, Purpose.PARTITION).permutation(own[~held[own]])[: roles.train_rows]
            for own in groups.values()
        )
        train = np.sort(np.concatenate([*drawn]))
    return train, rows[held[rows]]


def _marked(table: Table, name: str, rows: Rows) -> Rows:
    """Return 1 for each of the rows [m] that a column marks as test, 0 for train."""
    cells, places = distinct(column_of(table, name), rows)
    sides: Rows = np.array([_SIDES.get(cell.lower(), -1) for cell in cells])[places]
    if (sides < 0).any():
        at = int(sides.argmin())
        raise UserError(
            f"{table.where(rows[at])}: {printable(cells[places[at]])!r} in column "
            f"{printable(name)!r} is neither train nor test",
            "a split column holds one of these two words in every row",
        )
    return sides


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


def _latest(table: Table, names: Sequence[str], rows: Rows, share: float) -> Rows:
    """Return the last share of the rows in time. Rows of one moment stay together, and rows
    without a time are for training."""
    columns = [_numbered_months(column_of(table, name)) for name in names]
    for column in columns:
        if column.kind == "text":
            raise UserError(
                f"{table.source}: the column {printable(column.name)!r} holds no dates or numbers",
                "a split by time takes a date, a number, or several such as year, month, day",
            )
    times = np.stack([_in_time(column.values[rows]) for column in columns])
    times[:, np.isnan(times).any(axis=0)] = -np.inf
    order = np.lexsort(times[::-1])
    times = times[:, order]
    cuts = 1 + np.flatnonzero((times[:, 1:] != times[:, :-1]).any(axis=0))
    if not len(cuts):
        return rows[:0]
    return rows[order[cuts[np.abs(cuts - (1 - share) * len(rows)).argmin()] :]]
