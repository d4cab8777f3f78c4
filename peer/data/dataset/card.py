"""A model's card: what its inputs and outputs mean, and which pretrained base it has."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Literal

from peer.data.dataset.fields import Field
from peer.data.dataset.schema import Schema, Statistics
from peer.data.tables.table import Dialect
from peer.plan.tables.data import Encoding
from peer.plan.tables.pretrained import LoraPlan, PretrainedPlan

Reads = Literal["text", "images"]


@dataclass(frozen=True)
class BaseCard:
    """A base, and how it is used.

    `name` is that on the hub, if it is known, and `folder` where the owner has it instead. `digest`
    is 32 hex digits of its files. `columns`: those of a table that hold the text. `lora` has its
    rank and alpha; without it the base is frozen.
    """

    name: str | None
    folder: str | None
    digest: str
    reads: Reads
    options: PretrainedPlan = field(default_factory=PretrainedPlan)
    lora: LoraPlan | None = None
    columns: tuple[str, ...] = ()

    @property
    def title(self) -> str:
        """The base as --model names it."""
        return f"hf:{self.name or self.folder}"


@dataclass(frozen=True)
class ModelCard:
    """All that is needed to build and use a model without its data.

    `model` is the plan's name, `factory` the import path of a custom one. `schema`: the meaning of
    inputs and classes. `left_out`: the table's columns that were no features. `statistics`: of the
    inputs' standardisation, if any. `encoding`: how rows become inputs and labels. `dialect`: how
    the training's file was written. `labels`: its label columns. `task`: classification,
    regression, or the import path of a custom task. `with_identifiers`: the columns of an array
    that still holds the identifiers which training left out. `data_version`: 1 where inputs are
    read as release f270cb2 read them. `base`: the pretrained model. `fields`: the inputs that a
    sample of a torch Dataset is packed of.
    """

    model: str
    factory: str | None
    seed: int
    schema: Schema
    left_out: tuple[str, ...] = ()
    statistics: Statistics | None = None
    encoding: Encoding | None = None
    dialect: Dialect | None = None
    labels: tuple[str, ...] = ()
    task: str = "classification"
    with_identifiers: tuple[str, ...] = ()
    data_version: int | None = None
    base: BaseCard | None = None
    fields: tuple[Field, ...] = ()
