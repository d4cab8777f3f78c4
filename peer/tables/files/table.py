"""A table in memory, whatever its format was: its columns, and work on its blocks."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import TypeVar

import numpy as np
import numpy.typing as npt

from peer.base.names import name_key
from peer.data.dataset.dialect import Dialect
from peer.data.encoding.column import Column

ValueLabels = Mapping[str, Mapping[str, str]]
"""By the name of a column, the cell of each code, such as {"smoker": {"1": "Yes", "2": "No"}}."""


@dataclass(frozen=True)
class Table:
    """The data rows of a file or a data frame, by column.

    `header` names all columns, also those that were skipped. `places` [m] is the line or row
    (`unit`) of each data row in `source`. `index` names the columns that number the rows, as the
    file itself says. `dialect` is what was given or proved. `notes` tell the user what was skipped.

    `value_labels` has the columns of SPSS, Stata and SAS whose codes were replaced by labels. It
    gives the cell of each labelled code after all mending, also of codes that no row has, and ""
    for a missing one. `site_labels` has the same for each site with rules of its own, by its
    canonical name in lower case.
    """

    source: str
    header: tuple[str, ...]
    columns: tuple[Column, ...]
    places: npt.NDArray[np.int64]
    unit: str = "line"
    index: frozenset[str] = frozenset()
    dialect: Dialect = field(default_factory=Dialect)
    notes: tuple[str, ...] = ()
    value_labels: ValueLabels = field(default_factory=dict)
    site_labels: Mapping[str, ValueLabels] = field(default_factory=dict)

    def __len__(self) -> int:
        return len(self.places)

    def find(self, name: str) -> Column | None:
        """Return the column of exactly this name, else the only one with its `name_key`."""
        return self._by_name[name] if name in self._by_name else self._by_key.get(name_key(name))

    def where(self, row: int) -> str:
        """Return where a row, from 0, was read, for people."""
        return f"{self.source}, {self.unit} {self.places[row]}"

    def take(self, rows: npt.NDArray[np.int64]) -> Table:
        """Return the table of some rows [n]."""
        columns = tuple(column._replace(values=column.values[rows]) for column in self.columns)
        return replace(self, columns=columns, places=self.places[rows])

    @cached_property
    def _by_name(self) -> dict[str, Column | None]:
        skipped: dict[str, Column | None] = dict.fromkeys(self.header)
        return skipped | {column.name: column for column in self.columns}

    @cached_property
    def _by_key(self) -> dict[str, Column | None]:
        found: dict[str, Column | None] = {}
        for column in self.columns:
            key = name_key(column.name)
            found[key] = None if key in found else column
        return found


THREADS = min(4, os.cpu_count() or 1)
LONG = 50_000
"""Rows from which threads gain more than they cost."""

Result = TypeVar("Result")


def map_blocks(work: Callable[[int], Result], starts: range, rows: int) -> list[Result]:
    """Return `work` of each block's start, in order, for a table of so many `rows`.

    A long table is worked on in threads: numpy and pyarrow run without the GIL.
    """
    if rows < LONG:
        return list(map(work, starts))
    with ThreadPoolExecutor(THREADS, "table") as pool:
        return list(pool.map(work, starts))
