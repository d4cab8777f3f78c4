"""The kinds of data that a model can have learned from a table, and how each takes inputs."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np

from peer.base.files.user_files import parquet_parts
from peer.base.logs import warn_once
from peer.base.names import printable, shown
from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Array
from peer.data.dataset.dialect import FORMS
from peer.data.dataset.partition import blank_inputs
from peer.data.encoding.layout import Matrix, cell_type
from peer.data.loading.local_data import LocalData
from peer.data.sources.tabular import is_frame
from peer.errors import UserError
from peer.export.formats import programs
from peer.export.inputs.arrays import array_inputs, as_numbers, without_tensors
from peer.export.inputs.kind import (
    HOW_TO_ASK,
    INPUTS,
    MOST_NAMES,
    InputKind,
    Places,
    PretrainedKind,
    RawRows,
    has_names,
)
from peer.export.inputs.table_tools import NOTHING_GIVEN, Given
from peer.learning.blend.blend import own_encoding_in
from peer.learning.learner import LocalState
from peer.plan.tables.data import Encoding
from peer.tables.checks.check import check_cells
from peer.tables.encoding.inputs import inputs_of
from peer.tables.export.columns import named_rows, site_columns, table_columns, warn_of_order
from peer.tables.export.held_out import raw_rows
from peer.tables.export.reading import by_column, read_cells
from peer.tables.export.rows import check_answers, warn_of_empty_rows
from peer.tables.export.stored_rules import conversions, standing_notes
from peer.tables.files.rules import options_text
from peer.tables.loading.table_data import TableData
from peer.wording import for_rows

if TYPE_CHECKING:
    from torch import nn


def table_kind(card: ModelCard) -> InputKind:
    """Return the kind of a model that has learned from a table."""
    if card.base is not None:
        return _Items(card)
    return _FromTable(card) if card.schema.features is None else _Columns(card)


class _FromTable(InputKind):
    """Inputs without names, such as a row's pixels. The site's rules may have mended the label."""

    def description(self) -> dict[str, Any]:
        rules = [options_text([rule]).removeprefix("#") for rule in conversions(self.card)]
        return super().description() | {"conversions": rules}

    def standing_notes(self) -> list[str]:
        return standing_notes(self.card)

    def trained_card(self, tensors: LocalState) -> ModelCard:
        own, dialect = own_encoding_in(tensors), self.card.dialect
        if own is not None and dialect is not None:
            # A restart may have put newer rules on the card than this model was trained with.
            rules: dict[str, Any] = {key: dict(own.rules).get(key) for key in FORMS}
            dialect = replace(dialect, **rules)
        return replace(self.card, own=own, dialect=dialect)

    def raw_rows(self, local: LocalData, places: Places) -> RawRows | None:
        if not isinstance(local, TableData) or local.read.images:
            return None
        return raw_rows(local, self.card, places)


class _Items(_FromTable, PretrainedKind):
    """Texts or images that a table has held or named. A text may come as a row, too."""

    def of_objects(self, inputs: Any, what: str = INPUTS) -> Array:
        return super().of_objects(by_column(inputs, self.card), what)


class _Columns(_FromTable):
    """Rows whose columns are matched by name. In each row of inputs, those of the site's own
    encoding follow the federation's."""

    def _read(self, file: Path, given: Given) -> Array:
        if file.suffix.lower() == ".npz":
            features = shown(self.card.schema.features or ())
            raise UserError(
                f"{file} does not name its columns, and the model takes {features}",
                "give it a table: csv or parquet",
            )
        if self.card.reads_by_position:
            return super()._read(file, given)
        return table_inputs(file, self.card, given)

    def of_objects(self, inputs: Any, what: str = INPUTS) -> Array:
        """Take a data frame, a dict of one row or a list of such, or the numbers of `cells`."""
        card = self.card
        inputs = by_column(inputs, card)
        if is_frame(inputs):
            return table_inputs(inputs, card)
        hint = f"give a data frame with the columns {shown(table_columns(card))}"
        x = as_numbers(inputs, what, hint)
        if card.encoding is None:
            return array_inputs(x, card, what, hint)
        return _encoded_cells(x, card, card.encoding, what)

    def of_argument(self, inputs: Any) -> Array:
        inputs = without_tensors(inputs)
        if (named := named_rows(inputs)) is not None:
            return self.of_objects(named)
        found = self.of_objects(inputs)
        # Between here and the program are `LearnedModel._read` and the public method.
        warn_of_order(self.card.columns[: np.shape(inputs)[-1]], stacklevel=4)
        return found

    def of_request(self, rows: list[Any], read: Callable[[Any], Array]) -> Array:
        if not has_names(rows):
            raise UserError("the request has no rows", HOW_TO_ASK)
        if any(isinstance(cell, list | dict) for row in rows for cell in row.values()):
            raise UserError("a value of the request is a list or an object", HOW_TO_ASK)
        return read(rows)

    def holds_samples(self, path: Path) -> bool:
        return path.is_dir() and not any(parquet_parts(path))  # those are one table

    def in_short(self) -> str:
        return shown(table_columns(self.card), MOST_NAMES)

    def description(self) -> dict[str, Any]:
        """The columns have the names of the site's table."""
        names = site_columns(self.card)
        kinds: dict[str, str] = {}
        categories: dict[str, list[str]] = {}
        cells = () if self.card.cells is None else self.card.cells.columns
        for name, column in zip(names, cells, strict=False):
            # A name comes twice where the site's own models read its column as another kind.
            kinds.setdefault(name, column.kind)
            if column.categories:
                categories.setdefault(name, list(column.categories))
        found = {"columns": [*dict.fromkeys(names)], "kinds": kinds, "categories": categories}
        return super().description() | found

    def with_encoding(self, module: nn.Module) -> nn.Module:
        from peer.export.modules import Encoded  # it imports torch

        if self.card.encoding is None:
            return super().with_encoding(module)
        return Encoded(module, self.card.encoding, self.card.own).eval()

    def example(self) -> Array:
        card = self.card
        shape = card.schema.shape if card.encoding is None else (len(card.columns),)
        return blank_inputs(2, shape, text=False).astype(programs.cell_type(card))

    def program_text(self) -> str:
        card = self.card
        names = ", ".join(map(printable, card.columns))
        return (
            f"takes {programs.cell_type(card)} [rows, {len(card.columns)}], with the columns in "
            f"this order, which may not be your table's: {names}"
        )

    def coefficients(self, tensors: LocalState) -> Any:
        from peer.tables.export.coefficients import coefficients  # it imports the fit from sums

        if self.card.encoding is None:
            return super().coefficients(tensors)
        return coefficients(self.card, tensors)


def table_inputs(source: Any, card: ModelCard, given: Given = NOTHING_GIVEN) -> Array:
    """Return the inputs of a file or a data frame. Raises UserError."""
    cells = read_cells(source, card, given)
    if card.schema.features is not None and card.encoding is not None:
        return _inputs_of_cells(cells, card, card.encoding)
    return table_kind(card).of_objects(cells, str(source) if isinstance(source, Path) else INPUTS)


def _encoded_cells(x: Array, card: ModelCard, encoding: Encoding, what: str) -> Array:
    """Return the inputs of cells x [m, columns]. Those of the own models alone may be absent."""
    features, columns = card.schema.features or (), card.columns
    if x.shape[1:] not in ((len(features),), (len(columns),)):
        raise UserError(f"{what}: shape {x.shape[1:]} of one input, not {(len(columns),)}")
    used = card.cells or encoding
    cells = np.where(np.isinf(x), np.nan, x).astype(cell_type(used))

    def where(row: int) -> str:
        return f"{what}, row {row + 1}"

    warn_of_empty_rows(cells, where)
    check_answers(cells, card, where)
    check_cells(what, cells, used, card, lambda row: f"row {row + 1}", worded=for_rows)
    if lacking := columns[cells.shape[1] :]:
        warn_once(f"{what} lack {shown(lacking)}, which count as missing; give a data frame")
        cells = np.pad(cells, ((0, 0), (0, len(lacking))), constant_values=np.nan)
    return _inputs_of_cells(cells, card, encoding)


def _inputs_of_cells(cells: Matrix, card: ModelCard, encoding: Encoding) -> Array:
    """Return the federation's inputs of checked cells [m, columns], and then the site's own."""
    x = inputs_of(cells[:, : len(encoding.columns)].copy(), encoding)
    return x if card.own is None else np.hstack([x, card.own.inputs(cells)])
