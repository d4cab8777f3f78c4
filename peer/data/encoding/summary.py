"""What a peer tells the others of its training rows, so that all use one encoding."""

from __future__ import annotations

from typing import Annotated, Literal, NamedTuple

from pydantic import BaseModel, ConfigDict, Field

from peer.plan.tables.data import MAX_COLUMNS, Text

LEAST_ROWS = 5
"""Rows behind every number and every category of a summary, at least."""
MOST_CATEGORIES = 100
"""Categories of a column, in a summary and in an agreed encoding."""
MOST_CLASSES = 100_000

Kind = Literal["number", "yes-no", "category", "date", "date-time", "identifier", "empty"]
"""What a column holds at one site. Free text counts as an identifier."""


class Moments(NamedTuple):
    """Mean and standard deviation, without outliers and rounded."""

    mean: Annotated[float, Field(ge=-1e39, le=1e39)]
    deviation: Annotated[float, Field(ge=0, le=1e39)]


class ColumnSummary(NamedTuple):
    """One column: whether any cell is `missing`, and its frequent categories, the most frequent
    first. `moments` is None where too few rows would stand behind them."""

    name: Text
    kind: Kind
    missing: bool = False
    moments: Moments | None = None
    categories: Annotated[tuple[Text, ...], Field(max_length=MOST_CATEGORIES)] = ()


class Summary(BaseModel):
    """A site's columns, and its `classes` or the moments of its `target`. It holds no count.

    `ordered`: the order of the columns is the user's, as in a data frame. `standardise`: what the
    peer's option says. `far`: its numbers are far from unit scale.
    """

    model_config = ConfigDict(extra="forbid", frozen=True)

    columns: tuple[ColumnSummary, ...] = Field(default=(), max_length=MAX_COLUMNS)
    classes: tuple[Text, ...] = Field(default=(), max_length=MOST_CLASSES)
    target: Moments | None = None
    ordered: bool = False
    standardise: bool | None = None
    far: bool = False
