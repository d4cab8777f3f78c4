"""The texts in tables, or the images in folders, as the inputs of a pretrained model.

Labels, sites, splits and the agreement on classes are those of any table.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import shown
from peer.data.dataset.dataset import Array, Dataset
from peer.data.dataset.labels import Classes
from peer.data.dataset.splits import Keys
from peer.data.encoding.cells import is_missing
from peer.data.encoding.column import Column, Rows, distinct
from peer.data.encoding.summary import ColumnSummary, Summary
from peer.data.loading.reading import Reading
from peer.data.pretrained.base import Base, predicted_tokens
from peer.errors import UserError
from peer.plan.catalog import LANGUAGE_MODEL
from peer.plan.tables.data import Encoding, TablePlan
from peer.tables.checks.notes import column_option
from peer.tables.encoding.columns import is_identifier
from peer.tables.files.table import Table
from peer.tables.loading.split.by_row import text_keys
from peer.tables.loading.table_data import TableData
from peer.tables.sources.labels import RowLabels
from peer.tables.sources.roles import check_not_omitted
from peer.tables.sources.sites import Site
from peer.tables.sources.tables import Tables, column_of
from peer.wording import option


class ItemData(TableData):
    """Tables whose rows each have an item: a text, or the path of an image. A summary tells the
    classes or the label's scale, and nothing of the items."""

    def __init__(self, read: Tables, reading: Reading, base: Base) -> None:
        """Raises UserError for texts, labels, sites or a split that cannot be used."""
        self._base, self._predicts_tokens = base, reading.plan.task.kind == LANGUAGE_MODEL
        self._columns: tuple[str, ...] = ()
        self._items: list[Any] = []
        self._places: dict[int, tuple[Table, int]] = {}
        """Each table, by its `id`, and where its items begin."""
        super().__init__(read, reading)
        self.item_columns = () if read.images else self._columns
        if self.standardise:
            raise UserError("a pretrained model scales its inputs itself", "leave out standardise=")

    def _row_labels(self, table: Table) -> RowLabels:
        stored = self.reading.card and self.reading.card.base
        known = stored.columns if stored else ()
        columns = text_columns(table, self.roles, known, by_length=not self.reading.is_private)
        if "text" not in self.reading.request.options:
            check_not_omitted(table, self.reading.request, columns, "text")
        self._columns = self._columns or columns
        texts = texts_of(table, columns)
        self._places[id(table)] = table, len(self._items)
        self._items += map(Path, texts) if self.read.images else texts
        if self._predicts_tokens:
            rows = len(table)
            labels = RowLabels(np.zeros((rows, 1)), np.ones(rows, bool), np.zeros(rows, np.int64))
        else:
            labels = super()._row_labels(table)
        empty = np.array([not text for text in texts], dtype=bool)
        if empty.all():
            raise UserError(
                f"{table.source} has no text", "name its column: " + option("text", "COLUMN")
            )
        if len(lost := np.flatnonzero(empty & labels.present)):
            warn_once(f"{table.where(lost[0])}: no text; left out {len(lost):,} such rows")
        return labels._replace(present=labels.present & ~empty)

    def _input_keys(self, site: Site, rows: Rows) -> Keys:
        texts = texts_of(site.table.take(rows), self._columns)
        if not self.read.images:
            return text_keys(texts)
        from peer.data.sources.images import picture_keys

        return picture_keys(texts)

    def _features(self, table: Table) -> tuple[tuple[Column, ...], frozenset[str]]:  # noqa: ARG002
        return (), frozenset()

    def row_names(self, site: Site, rows: Array) -> Sequence[object]:
        """See `TableData`; an image is called by its path."""
        if not self.read.images:
            return super().row_names(site, rows)
        return [self._items[at] for at in self._places[id(site.table)][1] + rows]

    @cached_property
    def summaries(self) -> list[Summary]:
        """The summary of each site. The peers of a language model have nothing to agree on."""
        sites = () if self._predicts_tokens else self.sites
        return [self._summary(site) for site in sites if len(site.train)]

    def _described(self, site: Site) -> tuple[tuple[ColumnSummary, ...], bool]:  # noqa: ARG002
        return (), False

    def _encoded(self, encoding: Encoding) -> Dataset:
        if encoding.columns:
            raise UserError(
                f"{self.name}: the federation's encoding is of a table's columns",
                "give all peers the same pretrained model, and the plan no [encoding] of columns",
            )
        return self._fitted(encoding)

    def _unencoded(self, hint: str) -> Dataset:  # noqa: ARG002 - items need no encoding
        labels = sorted({name for site in self.sites for name in self._labels(site, 1)})
        return replace(self._dataset(Encoding(), self._classes(labels)), encoding=None)

    def _inputs(
        self, site: Site, rows: Array, encoding: Encoding, *, complete: bool  # noqa: ARG002
    ) -> Array:  # fmt: skip
        """Return the places [m, 1] of the rows' items; `_dataset` has the base read them."""
        places: Array = self._places[id(site.table)][1] + rows[:, None]
        return places

    def _dataset(
        self,
        encoding: Encoding,
        classes: Classes | None,
        *,
        complete: bool = False,
        lacking: tuple[str, ...] = (),
    ) -> Dataset:
        data = super()._dataset(encoding, classes, complete=complete, lacking=lacking)
        columns = self.item_columns
        base = replace(self._base, card=replace(self._base.card, columns=columns))
        x = base.inputs(self._items, language_model=self._predicts_tokens)
        data = replace(
            data, train_x=x[data.train_x[:, 0]], test_x=x[data.test_x[:, 0]], shape=x.shape[1:],
            features=None, base=base.card,
            left_out=tuple(name for name in data.left_out if name not in columns),
        )  # fmt: skip
        if not self._predicts_tokens:
            return data
        train_y, test_y = map(predicted_tokens, (data.train_x, data.test_x))
        return replace(data, train_y=train_y, test_y=test_y, classes=1)


_WORDS = 3
"""[choice] Mean number of words from which a column holds sentences, not names or categories."""


def text_columns(
    table: Table, roles: TablePlan, known: Sequence[str] = (), *, by_length: bool = True
) -> tuple[str, ...]:
    """Return the columns that the roles name, else those `known` from before, else the only one
    with text, or `by_length` with sentences. Raises UserError where that is ambiguous."""
    names = roles.text or (known if all(map(table.find, known)) else ())
    others = (roles.group, roles.subject, roles.split_column, *roles.split_by_time, *roles.omit)
    used = {own.name for name in (*roles.labels, *others) if name and (own := table.find(name))}
    free = [column for column in table.columns if column.name not in used | table.index]
    texts = [column for column in free if column.kind == "text"]
    is_choice = by_length and len(texts) > 1
    found = [c.name for c in texts if not names and (not is_choice or _has_sentences(c))]
    if names:
        found = [column_of(table, name, role="text").name for name in names]
    elif len(found) != 1:
        choices = found or [column.name for column in texts]
        example = column_option("text", *(choices[:2] or ["COLUMN"]))
        raise UserError(
            f"{table.source}: which column holds the text? "
            + (f"It may be {shown(choices)}" if choices else "None has any"),
            "name one, or several to join: " + example,
        )
    if unused := [c.name for c in free if c.name not in found and not is_identifier(c)]:
        example = column_option("text", *found, unused[0])
        warn_once(
            f"the model reads the column {shown([repr(name) for name in found])}, and not "
            f"{shown(unused)} ({len(unused)} of {len(free)} columns); "
            + example
            + " joins one to the text, and "
            + option("omit", "COLUMN")
            + " ends this note"
        )
    return tuple(found)


def _has_sentences(column: Column) -> bool:
    words = np.array([len(level.split()) for level in column.levels])[column.values]
    return bool(words.any() and words[words > 0].mean() >= _WORDS)


def texts_of(table: Table, names: Sequence[str]) -> list[str]:
    """Return each row's text: its cells in these columns, joined by a blank. Raises UserError."""
    parts = []
    for name in names:
        cells, places = distinct(column_of(table, name), np.arange(len(table)))
        # A line's end within a cell depends on the system that saved the file.
        texts = ["" if is_missing(cell) else cell.replace("\r\n", "\n") for cell in cells]
        parts.append([texts[place] for place in places.tolist()])
    return [" ".join(filter(None, cells)) for cells in zip(*parts, strict=True)]
