"""The sites in tables: their names, and their rows."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import natural, printable
from peer.data.dataset.card import ChosenSplit
from peer.data.dataset.labels import one_spelling
from peer.data.dataset.splits import Keys
from peer.data.dataset.units import Evidence
from peer.data.encoding.cells import canonical, first_padded, is_missing
from peer.data.encoding.column import Column, Rows, distinct
from peer.errors import UserError
from peer.plan import PartitionPlan
from peer.tables.files.table import Table
from peer.tables.sources.labels import RowLabels
from peer.tables.sources.tables import column_of

SIDES = {"train": 0, "training": 0, "test": 1, "testing": 1}
"""The words of a split column, and whether each marks a test row."""


class Site(NamedTuple):
    """One site: its training and test rows in `table`, which other sites may share.

    `features` are the columns without another role, `identifiers` names some of them. Rows with
    an equal `unit` [rows of the table] belong together, as those of one subject; None if no rows
    do. `in_time`: `train` and `test` are in the order of time, and the test rows come last.
    `evidence` is what the notes on the split are made of. `subjects` has the site's rows in
    ascending order, and a key of each one's subject; None if each row is a subject of its own.
    `chosen` has the columns by which the checks have split the rows; None if they had no say.
    """

    name: str
    table: Table
    labels: RowLabels
    features: tuple[Column, ...]
    identifiers: frozenset[str]
    train: Rows
    test: Rows
    unit: Rows | None = None
    in_time: bool = False
    evidence: Evidence | None = None
    subjects: tuple[Rows, Keys] | None = None
    chosen: ChosenSplit | None = None

    def subjects_of(self, rows: Rows) -> Keys | None:
        """Return the key of the subject of some of the site's rows [m]; None as for `subjects`."""
        if self.subjects is None:
            return None
        known, keys = self.subjects
        return keys[np.searchsorted(known, rows)]


def file_names(paths: Sequence[str]) -> list[str]:
    """Return a name for the site of each file: its stem, or its path where stems are equal."""
    whole = [Path(path.removesuffix(".gz")).absolute() for path in paths]
    common = os.path.commonpath([path.parent for path in whole])
    for names in (
        [path.stem for path in whole],
        [path.relative_to(common).with_suffix("").as_posix() for path in whole],
    ):
        if len(set(names)) == len(names):
            return names
    return list(paths)


def groups_of(table: Table, name: str, rows: Rows, partition: PartitionPlan) -> dict[str, Rows]:
    """Return `rows` by their cell in a column, in natural order; warns of rows without one.

    [choice] "none" is a name here. So is NA (North America), if all names are short capitals.
    """
    cells, places = distinct(column_of(table, name, role="group"), rows)
    codes = all(len(cell) <= 5 and cell.isupper() for cell in cells if cell)
    named = {"none", "NA"} if codes else {"none"}
    spelled = ["" if is_missing(c) and c not in named else canonical(c) for c in cells]
    if partition.kind == "sites":  # the clusters of a plan count groups as they are spelled
        # 007 and 7 are one site, which keeps its zeros unless the plan lists it without them.
        padded = filter(None, (first_padded([cell]) for cell in cells))
        written = {canonical(own): own for own in (*padded, *(partition.names or ()))}
        spelled = [written.get(cell, cell) for cell in spelled]
        frequent = [spelled[at] for at in np.argsort(-np.bincount(places), kind="stable")]
        alike = one_spelling(frequent, partition.names or (), "site")
        spelled = [alike[cell] for cell in spelled]
    names, numbers = np.unique(spelled, return_inverse=True)
    order = np.argsort(numbers[places], kind="stable")
    parts = np.split(rows[order], np.cumsum(np.bincount(numbers[places]))[:-1])
    groups = dict(zip(names.tolist(), parts, strict=True))
    if (lost := groups.pop("", None)) is not None:
        if not groups:
            raise UserError(f"{table.source}: the column {printable(name)!r} is empty")
        warn_once(f"{table.where(lost[0])}: no {printable(name)}; left out {len(lost):,} such rows")
    return {name: groups[name] for name in sorted(groups, key=natural)}
