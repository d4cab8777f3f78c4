"""What the room of tables offers to a model of any kind, such as the reading of a CSV file."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from peer.base.parts import part
from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Array
from peer.data.dataset.dialect import Dialect
from peer.data.encoding.layout import Matrix
from peer.learning.blend.blend import Blend
from peer.learning.blend.estimator import Estimator
from peer.learning.learner import LocalState


class Given(NamedTuple):
    """A person's options for a table to predict: the label's column, others to omit, how the
    file is written, and the columns to keep beside the predictions."""

    label: str | None = None
    omit: Sequence[str] = ()
    dialect: Dialect = Dialect()
    keep: Sequence[str] = ()


NOTHING_GIVEN = Given()


class SummedModel(NamedTuple):
    """The federation's model from sums as a `blend` of one part, the number of `sites` that have
    fitted it, and the `remarks` that its user must know."""

    blend: Blend
    sites: int
    remarks: list[str]


class TableTools(Protocol):
    """Each method raises UserError for what it cannot use."""

    def inputs_in(self, file: Path, card: ModelCard, given: Given) -> Array | None:
        """Return the rows of a file as the model takes them, [m, *shape]; None if the file's name
        is not that of a table."""

    def texts_in(self, file: Path, card: ModelCard, given: Given) -> list[str] | None:
        """Return the text of each row of a file, for a pretrained model; None as above."""

    def texts_of(self, frame: Any, card: ModelCard, /) -> list[str]:
        """Return the text of each row of a data frame, for a pretrained model."""

    def prose(self, file: Path, /) -> str:
        """Return the text of a file in any encoding that a table may have."""

    def cells(self, rows: Any, card: ModelCard) -> Matrix:
        """Return the cells [m, columns] of the table at a path, or of rows with names."""

    def kept_cells(
        self, file: Path, card: ModelCard, given: Given, rows: int
    ) -> list[tuple[str, ...]]:
        """Return the columns `given.keep` of each of so many `rows`, as the file has them."""

    def estimator(self, model: Any) -> Any:
        """Return a `LearnedModel` as an estimator of scikit-learn."""

    def summed_model(self, stored: LocalState, card: ModelCard) -> SummedModel:
        """Return the best model among the `stored` results of a fit from sums."""

    def with_link(self, estimator: Estimator) -> Estimator:
        """Return a model of the label, without arrays, around such a model of its logarithm."""


def table_tools() -> TableTools:
    """Return the tools, and load their room if nobody has yet."""
    tools: TableTools = part("table tools")
    return tools
