"""Tables as a kind of data; see `peer.data.loading.kinds`."""

from __future__ import annotations

import numpy as np

from peer.data.encoding.column import Column
from peer.data.loading.kinds import LabelHints, RawData, base_for
from peer.data.loading.local_data import LocalData
from peer.data.loading.reading import Reading
from peer.data.sources.spec import Request
from peer.data.sources.tabular import Tabular
from peer.plan import PartitionPlan
from peer.tables.loading.item_data import ItemData
from peer.tables.loading.table_data import TableData
from peer.tables.sources.forms import tables_of
from peer.tables.sources.labels import task_of_labels
from peer.tables.sources.sites import groups_of
from peer.tables.sources.tables import column_of, joined


class RawTables(RawData):
    """The `RawData` of tables."""

    def __init__(self, given: Tabular, request: Request, *, quiet: bool) -> None:
        """Read the tables. Raises UserError."""
        self._read = tables_of(given, request, quiet=quiet)
        self.roles = self._read.roles

    def local(self, reading: Reading) -> LocalData:
        """See `RawData`."""
        if not reading.request.pretrained:
            return TableData(self._read, reading)
        base = base_for(reading, "images" if self._read.images else "text")
        return ItemData(self._read, reading, base)

    def task(self) -> tuple[str, str]:
        """See `RawData`."""
        return task_of_labels(self._labels())

    def label_hints(self) -> LabelHints:
        """See `RawData`."""
        is_quantity = self.task()[0] == "regression"
        has_names = any(column.kind == "text" or column.padded for column in self._labels())
        rows = sum(map(len, self._read.tables))
        return LabelHints(is_quantity, has_names and not is_quantity, rows)

    def site_names(self, column: str, partition: PartitionPlan) -> list[str]:
        """See `RawData`."""
        table = joined(self._read.tables)
        return list(groups_of(table, column, np.arange(len(table)), partition))

    def _labels(self) -> list[Column]:
        return [column_of(table, self.roles.labels[0]) for table in self._read.tables]
