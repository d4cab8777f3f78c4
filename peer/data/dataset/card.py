"""A model's card: what its inputs and outputs mean, and which pretrained base it has.

Cards are stored as JSON. `read_card` passes what it reads through `peer.migrate.cards`.
"""

from __future__ import annotations

import json
import operator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Annotated, Any, Final, Literal

import pydantic
from pydantic import TypeAdapter

from peer.base.files.formats import CARD
from peer.base.sources import Sources
from peer.base.user_code import BARE, HELD
from peer.data.dataset.calling import Calling
from peer.data.dataset.dialect import Dialect
from peer.data.dataset.fields import Field
from peer.data.dataset.schema import Schema, Statistics
from peer.data.encoding.layout import with_optional
from peer.data.encoding.own import OwnEncoding
from peer.migrate import cards
from peer.plan.tables.data import Encoding, Scale
from peer.plan.tables.pretrained import LoraPlan, PretrainedPlan

Reads = Literal["text", "images"]
_NOT_STORED = pydantic.Field(exclude=True)
_STORED_IF_SET = pydantic.Field(exclude_if=operator.not_)
_STORED_IF_GIVEN = pydantic.Field(exclude_if=lambda value: value is None)
_NOT_READ = pydantic.BeforeValidator(lambda _: None)
SHARED: Final = (
    "model", "seed", "task", "schema", "encoding", "statistics", "fields", "labels",
    "reads_by_position", "calling", "is_opaque", "buffers",
)  # fmt: skip
"""The fields of a card without which nobody could tell what inputs and outputs mean."""
SHARED_OF_BASE: Final = ("name", "digest", "reads", "options", "lora", "columns")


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
        return f"hf:{self.name or self.folder or 'FOLDER'}"


@dataclass(frozen=True)
class ChosenSplit:
    """The columns of a `subject` and of a `time` by which a site's rows are split, since a random
    split would have given its test rows away. Either may be empty."""

    subject: str = ""
    time: str = ""

    def __bool__(self) -> bool:
        return bool(self.subject or self.time)


@dataclass(frozen=True)
class SiteTable:
    """What a model remembers of one site's own table, by the names that its columns have there
    after all mending. A model for other sites must not have it.

    `order`: the columns as the table has them. `ranges`: the least and the largest number that
    is like those of a column's training rows. `binary`: the columns of numbers that had only 0 and
    1. `codes`: the value label of each code, where the file has stored codes. `split` stays as it
    is, whatever later rows would suggest.
    """

    order: tuple[str, ...] = ()
    ranges: dict[str, tuple[float, float]] = field(default_factory=dict)
    binary: tuple[str, ...] = ()
    codes: dict[str, dict[str, str]] = field(default_factory=dict)
    split: Annotated[ChosenSplit, _STORED_IF_SET] = ChosenSplit()


@dataclass(frozen=True, kw_only=True)
class Preprocessing:
    """How data became inputs and labels. A `Dataset` has it, and hands it on to its `ModelCard`.

    `dialect`: how the training's file was written. `fields`: the inputs that a sample of a torch
    Dataset is packed of. `lacking`: the columns that count as missing at this site, although the
    encoding requires them.
    """

    statistics: Statistics | None = None
    """Those by which the inputs are standardised, if they are."""
    encoding: Encoding | None = None
    """How a table's rows become inputs and labels."""
    dialect: Dialect | None = None
    labels: tuple[str, ...] = ()
    """The table's label columns."""
    reads_by_position: Annotated[bool, _STORED_IF_SET] = False
    """Whether the model knows no names of columns; see `peer.data.sources.by_position`."""
    has_plain_split: Annotated[bool, _STORED_IF_SET] = False
    """Whether this site's samples were split one by one, with no regard to subjects, copies and
    time. Its stored sides then hold, and validation samples are drawn one by one, too."""
    base: BaseCard | None = None
    """The pretrained model."""
    fields: tuple[Field, ...] = ()
    lacking: Annotated[tuple[str, ...], _STORED_IF_SET] = ()
    calling: Annotated[Calling | None, _STORED_IF_SET] = None
    """How a user's module is called; None where its data are read as a built-in model's are."""

    @property
    def target(self) -> Scale | None:
        """The scale by which the labels of a regression were standardised."""
        return None if self.encoding is None else self.encoding.target

    @property
    def is_tallied(self) -> bool:
        """Whether each label is an array, of a task that is built in; see `Calling`."""
        return self.calling is not None and self.calling.is_tallied

    @property
    def is_coded(self) -> bool:
        """Whether the inputs may be codes, such as token ids, whose size means nothing."""
        return bool(self.fields) or (self.base is not None and self.base.lora is not None)


@dataclass(frozen=True)
class ModelCard(Preprocessing):
    """All that is needed to build and use a model without its data."""

    model: str
    """The plan's name of the model."""
    factory: str | None
    """The import path of your own model."""
    seed: int
    """The plan's seed."""
    schema: Schema
    """What inputs and classes mean."""
    left_out: tuple[str, ...] = ()
    """The table's columns that are no inputs."""
    task: str = field(default="classification", kw_only=True)
    """Classification, regression, or the import path of your own task."""
    site: Annotated[SiteTable | None, _STORED_IF_SET] = field(default=None, kw_only=True)
    """What is known of the site's table."""
    threshold: Annotated[float | None, _STORED_IF_SET] = field(default=None, kw_only=True)
    """The probability from which the second of two classes is the answer, if one is set."""
    is_opaque: Annotated[bool, _STORED_IF_SET] = field(default=False, kw_only=True)
    """Whether only the user's code knows how to call the module. The `schema` is then empty."""
    buffers: Annotated[tuple[str, ...] | None, _STORED_IF_GIVEN] = field(default=None, kw_only=True)
    """The plan's `training.buffers` of your own module. None: the vector has all float buffers."""
    own: Annotated[OwnEncoding | None, _NOT_STORED] = field(default=None, kw_only=True)
    """The site's own encoding. It is stored with the blend that uses it, because a card may be
    handed to other sites."""
    code: Annotated[Any, _NOT_STORED, _NOT_READ] = field(
        default=None, kw_only=True, compare=False, repr=False
    )
    """The `Sources.code` of a model or a task that a program has given as an object."""

    @property
    def label_scale(self) -> Scale | None:
        """The scale by which the labels of a regression were standardised."""
        return super().target

    @property
    def network_has_unit(self) -> bool:
        """Whether the model is a regression whose `network()` answers in the label's unit."""
        is_own_module = self.calling is not None and bool(self.calling.inputs)
        return is_own_module and self.label_scale is not None

    @property
    def target(self) -> Scale | None:
        """What turns the outputs of `network()` into the label's unit: times scale, plus centre.

        Users' programs read this. Whatever handles standardised labels needs `label_scale`.
        """
        return Scale() if self.network_has_unit else self.label_scale

    @property
    def shared_buffers(self) -> tuple[str, ...]:
        """The patterns of the float buffers that the model's vector has."""
        return ("*",) if self.buffers is None else self.buffers

    @property
    def sources(self) -> Sources:
        """The factory and the task, as objects where they were given so."""
        return (self.code or Sources()).changed(model=self.factory, task=self.task).as_on_card()

    @property
    def cells(self) -> Encoding | None:
        """The encoding by which a table's cells are read for this model."""
        encoding = self.encoding if self.own is None else self.own.cells
        return encoding and with_optional(encoding, self.lacking)

    @property
    def columns(self) -> tuple[str, ...]:
        """The names of those cells; none for other data than a table."""
        further = () if self.own is None else self.own.cells.columns[len(self.own.shared.columns) :]
        return (*(self.schema.features or ()), *(column.name for column in further))

    def __setstate__(self, attributes: dict[str, Any]) -> None:
        """Take the attributes of a pickle, which may have been stored long ago."""
        vars(self).update(cards.converted(attributes))


def with_order_of(earlier: ModelCard, card: ModelCard) -> ModelCard:
    """Return a `card` whose site's table has the order of an `earlier` card's. If that knows none,
    it has the order of `card.columns`."""
    if card.site is None:
        return card
    order = earlier.site.order if earlier.site else ()
    return replace(card, site=replace(card.site, order=order))


_CARD, _OBJECT = TypeAdapter(ModelCard), TypeAdapter(dict[str, Any])


def card_fields(card: ModelCard) -> dict[str, Any]:
    """Return a card as a JSON object with its version."""
    return {**CARD.fields, **_CARD.dump_python(card, mode="json")}


def card_text(card: ModelCard) -> str:
    """Return `card_fields` as one line."""
    return json.dumps(card_fields(card), ensure_ascii=False, separators=(",", ":"))


def read_card(text: bytes | str, source: Path) -> ModelCard:
    """Return the card in a JSON text of the file `source`.

    Raises NewerFormatError, and ValidationError for what is no card.
    """
    fields = _OBJECT.validate_json(text)
    CARD.check(fields, source)
    return _CARD.validate_json(json.dumps(cards.converted(fields)))


def card_for_others(card: ModelCard, *, with_folder: bool = False) -> ModelCard:
    """Return a card that says how to use the model, and nothing else of its site.

    It is for a model that leaves: the common one, or one to start a federation from. It is built
    from lists of allowed fields, so a new field stays at the site until `SHARED` lists it.
    `with_folder` keeps the path of a pretrained model, for a file that must find that by itself.
    """
    base = None
    if card.base is not None:
        of_base = {name: getattr(card.base, name) for name in SHARED_OF_BASE}
        base = BaseCard(folder=card.base.folder if with_folder else None, **of_base)
    factory = None
    if card.factory is not None:
        # Whoever opens the file brings the code, and must know only how it is called.
        factory = f"{HELD}model" + BARE * card.factory.endswith(BARE)
    dialect = None
    if card.dialect is not None and card.dialect.header == "no":
        dialect = Dialect(header="no")  # the names of the columns are then their places
    shared = {name: getattr(card, name) for name in SHARED}
    return ModelCard(factory=factory, base=base, dialect=dialect, left_out=card.labels, **shared)
