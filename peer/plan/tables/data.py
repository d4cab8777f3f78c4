"""The plan's tables about data: the task, the roles of columns, and the encoding."""

from __future__ import annotations

import datetime
import hashlib
import re
from typing import Annotated, Literal, Self

from pydantic import Field, ValidationInfo, field_validator, model_validator

from peer.plan.tables.common import PlanTable

MAX_COLUMNS = 100_000
MAX_CATEGORIES = 1000
MAX_NAME = 1000
METRIC_NAME = r"^[A-Za-z][A-Za-z0-9_-]{0,63}$"

Text = Annotated[str, Field(min_length=1, max_length=MAX_NAME)]
Finite = Annotated[float, Field(ge=-1e100, le=1e100)]
Targets = Literal["classes", "number", "numbers"]
"""The labels that a task takes: class numbers int64 [m]; one standardised number float32 [m]; or
the label columns as they are, float32 [m, labels]."""


def _is_off(value: object) -> bool:
    """Keep a key that is not set out of stored cards, whose bytes enter digests."""
    return not value


class TaskPlan(PlanTable):
    """What is predicted, and how it is scored."""

    kind: Literal["classification", "regression", "language-model", "custom"] = Field(
        default="classification",
        description="language-model: the next token, by a pretrained model; custom: every peer "
        "names its own with --task",
    )
    infer: bool = Field(
        default=False,
        description="with tickets, let the first devices' labels decide between classification and "
        "regression, unless another key does; the node then writes kind into the plan",
    )
    metric: str | None = Field(
        default=None,
        pattern=METRIC_NAME,
        description="the score that logs and reports show first; if not given, accuracy, rmse "
        "(regression), perplexity (language-model) or loss (custom)",
    )
    direction: Literal["max", "min"] | None = Field(
        default=None,
        description="whether your own metric is better when high or low; max if not given",
    )
    class_weights: (
        Literal["balanced"] | dict[Text, Annotated[float, Field(gt=0, le=1e6)]] | None
    ) = Field(
        default=None,
        description="weights in the loss: balanced (inverse to each peer's class shares), or a "
        "weight by class name; equal if not given",
    )


class TablePlan(PlanTable):
    """The roles of a table's columns at every peer. An option of --data replaces its key, or adds
    to omit."""

    label: Text | tuple[Text, ...] | None = Field(
        default=None, description="column of the label; a custom task may have several"
    )
    text: tuple[Text, ...] = Field(
        default=(),
        description="columns that a pretrained model reads, joined; the only one with sentences if "
        "not given",
    )
    omit: tuple[Text, ...] = Field(default=(), description="columns to ignore")
    keep: tuple[Text, ...] = Field(
        default=(), description="columns that are features although they look like identifiers"
    )
    categorical: tuple[Text, ...] = Field(
        default=(), description="columns whose numbers are codes of categories"
    )
    positive: tuple[Text, ...] = Field(
        default=(),
        description="labels, or a comparison such as >0, that make the positive one of two classes",
    )
    group: Text | None = Field(default=None, description="column that names the site of a row")
    subject: Text | None = Field(
        default=None,
        description="column that names the patient, customer or machine of a row; the rows of one "
        "subject are all for training or all for testing",
    )
    split_column: Text | None = Field(default=None, description="column that holds train or test")
    split_by_time: tuple[Text, ...] = Field(
        default=(), description="columns that order rows in time; the last rows are for testing"
    )
    test_from: tuple[Text, ...] = Field(
        default=(),
        description="where the test rows of split_by_time begin: for each of its columns a date "
        "such as 2025-01-31, or a whole number; a plan with noise needs it",
    )
    test: float | None = Field(
        default=None, gt=0, lt=1, description="share of the rows for testing; 0.2 if not given"
    )
    train_rows: int | None = Field(
        default=None,
        ge=1,
        description="training rows that each site draws from its own; all if not given",
    )

    @property
    def labels(self) -> tuple[str, ...]:
        """The label columns; none where they are not given."""
        return (self.label,) if isinstance(self.label, str) else self.label or ()

    @field_validator(
        "label", "text", "omit", "keep", "categorical", "positive", "split_by_time", mode="before"
    )
    @classmethod
    def _names(cls, value: object, info: ValidationInfo) -> object:
        """Take a number for its text, and a single name for a list of one."""
        if isinstance(value, list | tuple):
            return [str(item) if isinstance(item, int) else item for item in value]
        if isinstance(value, str | int):
            return str(value) if info.field_name == "label" else [str(value)]
        return value

    @field_validator("test_from", mode="before")
    @classmethod
    def _times(cls, value: object) -> object:
        times = [*map(str, value if isinstance(value, list | tuple) else [value])]
        try:
            return [
                own if re.fullmatch("-?[0-9]+", own) else str(datetime.date.fromisoformat(own))
                for own in times
            ]
        except ValueError:
            raise ValueError("write a date such as 2025-01-31, or a whole number") from None

    @model_validator(mode="after")
    def _one_split(self) -> Self:
        if self.test_from and (len(self.test_from) != len(self.split_by_time) or self.test):
            raise ValueError(
                "test_from needs a value for each column of split_by_time, and no test"
            )
        if self.split_column is not None and (self.split_by_time or self.test):
            raise ValueError("split_column goes with neither split_by_time nor test")
        return self


class Scale(PlanTable):
    """A number x enters a model as (x - centre) / scale."""

    centre: Finite = Field(default=0.0, description="what is subtracted from x")
    scale: float = Field(
        default=1.0, ge=1e-100, le=1e100, description="what the difference is divided by"
    )


class LogScale(PlanTable):
    """A long-tailed number x enters a model as (ln(x + shift) - centre) / scale."""

    centre: float = Field(
        default=0.0, ge=-100, le=100, description="what is subtracted from the logarithm"
    )
    scale: float = Field(
        default=1.0, ge=1e-6, le=100, description="what the difference is divided by"
    )
    shift: float = Field(
        default=0.0, ge=0, le=1e38, description="what is added first, so that 0 has a logarithm"
    )


class ColumnEncoding(Scale):
    """How one column becomes inputs of a model. Dates count days since 1970."""

    name: Text = Field(description="name of the column; its number from 1 without a header")
    kind: Literal["number", "yes-no", "category", "date", "date-time"] = Field(
        default="number", description="what the cells hold"
    )
    categories: tuple[Text, ...] = Field(
        default=(), max_length=MAX_CATEGORIES, description="the values that are one-hot encoded"
    )
    fill: Finite | None = Field(
        default=None, description="value for a missing cell; the centre if not given"
    )
    indicator: bool = Field(default=False, description="whether an input marks missing cells")
    optional: bool = Field(default=False, description="whether a table may lack the column")
    clip: float | None = Field(
        default=None,
        gt=0,
        le=64,
        exclude_if=_is_off,
        description="replaces the encoding's clip for this column",
    )
    log: LogScale | None = Field(
        default=None,
        exclude_if=_is_off,
        description="scale of the logarithm, which then is a second input",
    )

    @model_validator(mode="after")
    def _has_categories(self) -> Self:
        if (self.kind == "category") != bool(self.categories):
            raise ValueError('kind = "category" and categories go together')
        if self.kind != "number" and (self.clip or self.log):
            raise ValueError('clip and log are for kind = "number"')
        return self

    @property
    def is_plain(self) -> bool:
        """Whether the column is one number and becomes one input."""
        return self.kind in ("number", "yes-no") and not self.indicator and self.log is None


class Encoding(PlanTable):
    """How rows become inputs and labels. Without it, the first peers agree on one."""

    columns: tuple[ColumnEncoding, ...] = Field(
        default=(), max_length=MAX_COLUMNS, description="the features, in the order of the inputs"
    )
    clip: float | None = Field(
        default=None, gt=0, le=1e6, description="scaled numbers are clipped to this size, if given"
    )
    classes: tuple[Text, ...] = Field(
        default=(), max_length=100_000, description="the labels, unless class_names lists them"
    )
    target: Scale | None = Field(default=None, description="scale of the label (regression)")
    log_target: LogScale | None = Field(
        default=None,
        exclude_if=_is_off,
        description="scale of the label's logarithm, which the models from sums then predict",
    )
    double: bool = Field(
        default=False,
        exclude_if=_is_off,
        description="whether cells are read as float64, because a column or the label varies by "
        "little beside its size",
    )

    @property
    def is_identity(self) -> bool:
        """Whether complete rows enter a model as they are."""
        return (self.clip is None and not self.double) and all(
            column.is_plain and (column.centre, column.scale, column.clip) == (0, 1, None)
            for column in self.columns
        )

    @property
    def digest(self) -> str:
        """32 hex digits; equal iff the encodings are."""
        return hashlib.sha256(self.model_dump_json(exclude_defaults=True).encode()).hexdigest()[:32]
