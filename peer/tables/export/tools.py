"""The `TableTools`, which serve a model of any kind."""

from __future__ import annotations

import math
from contextlib import suppress
from pathlib import Path
from typing import Any

from peer.base.logs import warn_once
from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Array
from peer.data.encoding.layout import Matrix
from peer.data.sources import by_position
from peer.errors import UserError
from peer.export.inputs.table_tools import NOTHING_GIVEN, Given, SummedModel
from peer.learning.blend.estimator import Estimator
from peer.learning.learner import LocalState
from peer.tables.export.columns import named_rows
from peer.tables.export.kinds import table_inputs, table_kind
from peer.tables.export.reading import kept_cells, read_cells, read_texts
from peer.tables.files.reading import is_table, read_prose
from peer.tables.models.logarithm import Exponential


class Tools:
    """See `TableTools`."""

    texts_of = staticmethod(read_texts)
    prose = staticmethod(read_prose)
    kept_cells = staticmethod(kept_cells)

    def inputs_in(self, file: Path, card: ModelCard, given: Given) -> Array | None:
        """Return the inputs [m, *shape] in a file, if it is a table."""
        if not is_table(file):
            return None
        if card.reads_by_position:
            return _inputs_by_position(file, card, given)
        return table_inputs(file, card, given)

    def texts_in(self, file: Path, card: ModelCard, given: Given) -> list[str] | None:
        """Return the texts in a file, if it is a table."""
        return read_texts(file, card, given) if is_table(file) else None

    def cells(self, rows: Any, card: ModelCard) -> Matrix:
        """Return the cells [m, columns] of a file or of rows."""
        named = named_rows(rows)
        return read_cells(rows if named is None else named, card)

    def estimator(self, model: Any) -> Any:
        """Return a model as an estimator."""
        from peer.tables.export.estimator import frozen_estimator  # it imports scikit-learn

        return frozen_estimator(model)

    def summed_model(self, stored: LocalState, card: ModelCard) -> SummedModel:
        """Return the best model of a fit."""
        from peer.tables.export.common import summed_model  # it imports the fit from sums

        return summed_model(stored, card)

    def with_link(self, estimator: Estimator) -> Estimator:
        """Return an `Exponential` without arrays."""
        return Exponential(estimator, None)


def _inputs_by_position(file: Path, card: ModelCard, given: Given) -> Array:
    """Return a table's inputs by the place of its columns; the usual rules read other tables."""
    shape = card.schema.shape
    warn_once(
        f"{file}: the model knows no names of columns: they must be in the training file's order"
    )
    omitted = {name for name in (given.label, *given.omit) if name is not None}
    if given._replace(label=None, omit=()) == NOTHING_GIVEN:
        with suppress(UserError):
            x, texts = by_position.read_rows(file, {*card.left_out, *omitted})
            if omitted <= texts.keys() and x.shape[1] == math.prod(shape):
                return table_kind(card).of_objects(x, str(file))
    return table_inputs(file, card, given)
