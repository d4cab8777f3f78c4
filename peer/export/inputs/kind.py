"""The kinds of data at prediction: how a model takes inputs, and what it says of them."""

from __future__ import annotations

import csv
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np

from peer.base.files.user_files import user_path
from peer.base.logs import warn_once
from peer.base.names import printable, shown
from peer.base.parts import part
from peer.data.dataset.card import BaseCard, ModelCard
from peer.data.dataset.dataset import Array
from peer.data.dataset.fields import packed_batch
from peer.data.dataset.partition import blank_inputs, to_inputs
from peer.data.encoding.cells import clean
from peer.data.loading.local_data import LocalData
from peer.data.pretrained.base import Base
from peer.data.pretrained.items import ArrayImages, Items
from peer.data.sources import by_position
from peer.data.sources.arrays import channels_first, read_npz_arrays, read_npz_inputs
from peer.data.sources.tabular import is_frame
from peer.data.sources.texts import lines_of, read_prompts
from peer.errors import UserError
from peer.export.inputs.arrays import array_inputs, as_numbers, without_tensors
from peer.export.inputs.table_tools import NOTHING_GIVEN, Given, table_tools
from peer.learning.learner import LocalState
from peer.plan.catalog import LANGUAGE_MODEL

if TYPE_CHECKING:
    from torch import nn

INPUTS = "the inputs"
"""What messages call inputs that come from no file."""
MOST_NAMES = 4
"""[choice] The classes and the columns that the description of a model lists."""
TEXT_SUFFIXES = frozenset((".txt", ".md"))
"""Of the files in a folder that are each one text."""
HOW_TO_ASK = 'send {"COLUMN": VALUE, ...}, or a list of such'


class Places(NamedTuple):
    """Where a peer's `train` and `test` samples [n] are among all `samples` of its data, as these
    are read now: those for training first, and then those for testing."""

    train: Array
    test: Array
    samples: int


class RawRows(NamedTuple):
    """Held-out samples as their file has them. `columns` are the model's columns [m], if it knows
    their names. Only the kind that has made the `site`, with all its rows, can read that."""

    site: Any
    columns: dict[str, Array] | None


class InputKind:
    """The plain kind: arrays, images, token ids, and the batches of a user's module. Other kinds
    override what differs, and `kind_of` chooses one for a `card`.

    Each method `of_...` returns inputs [m, *shape] as the model takes them, made as they were in
    training. It raises UserError for what does not fit, and tells of odd inputs by `warn_once`.
    """

    def __init__(self, card: ModelCard) -> None:
        self.card = card

    # Taking inputs.

    def of_file(self, file: Path, given: Given = NOTHING_GIVEN) -> Array:
        """Take a file. `given` is what a person says of a table."""
        try:
            return self._read(file, given)
        except OSError as error:
            raise UserError(f"cannot read {file}: {error.strerror or error}") from None
        except (UnicodeDecodeError, csv.Error) as error:
            kind = "text" if self.card.schema.text else "CSV"
            raise UserError(f"cannot read {file} as {kind}: {error}") from None

    def _read(self, file: Path, given: Given) -> Array:
        """Read an npz file (key x), an image or a table of numbers. For a model of text, a file
        that is no npz is a text, and each line's next word is asked for."""
        card = self.card
        if file.suffix.lower() == ".npz":
            names = [field.name for field in card.fields]
            x: Any = read_npz_arrays(file, names) if len(names) > 1 else read_npz_inputs(file)
            return self.of_objects(x, str(file))
        if card.schema.text:
            return read_prompts(file, card.schema)
        from peer.data.sources.images import SUFFIXES  # Pillow is imported only where it is needed

        if file.suffix.lower() not in SUFFIXES:
            inputs = table_tools().inputs_in(file, card, given)
            if inputs is not None:
                return inputs
        return _image_by_position(file, card) if card.reads_by_position else self.of_images([file])

    def of_images(self, files: list[Path]) -> Array:
        """Take image files; many as `LazyRows`."""
        from peer.data.sources.images import SCALE, read_image_inputs

        card = self.card
        if card.reads_by_position:
            return np.concatenate([self.of_file(file) for file in files])
        takes_bytes = [field.dtype for field in card.fields] == ["uint8"]
        return to_inputs(read_image_inputs(files, card.schema), 1.0 if takes_bytes else SCALE)

    def of_objects(self, inputs: Any, what: str = INPUTS) -> Array:
        """Take numbers [m, ...], or for a model with several inputs a dict or a tuple of them.
        `what` names them in messages."""
        card = self.card
        if card.fields and card.calling is not None:
            from peer.export.own_inputs import given_inputs  # it imports torch

            return given_inputs(inputs, card.calling, what)
        if card.fields:
            inputs = packed_batch(inputs, card.fields, what)
        shape = ", ".join(map(str, ("rows", *card.schema.shape)))
        hint = f"give one tensor or array [{shape}], without the labels"
        return array_inputs(as_numbers(inputs, what, hint), card, what, hint)

    def of_argument(self, inputs: Any) -> Array:
        """Take what a program has given to a public method of `LearnedModel`."""
        takes_tensors = self.card.fields and self.card.calling
        return self.of_objects(inputs if takes_tensors else without_tensors(inputs))

    def of_request(self, rows: list[Any], read: Callable[[Any], Array]) -> Array:
        """Take the rows of a request over HTTP. `read` is `LearnedModel.inputs`."""
        if self.card.fields and self.card.calling is not None:
            if not has_names(rows):
                return self.of_objects(rows)
            by_name = {name: [row.get(name) for row in rows] for name in rows[0]}
            return self.of_objects(by_name or rows)
        try:  # a model of images would take a text for a path on this machine
            numbers = np.array(rows) + 0
        except (TypeError, ValueError):
            raise UserError("the model takes arrays of numbers", "send a list of them") from None
        return read(numbers)

    def holds_samples(self, path: Path) -> bool:
        """Tell whether a path is a folder in which each file is one sample."""
        return path.is_dir()

    # Saying what the model takes.

    def in_short(self) -> str:
        """Name the inputs in a few words."""
        card = self.card
        if len(card.fields) > 1:
            return f"the inputs {shown([field.name for field in card.fields], MOST_NAMES)}"
        return f"inputs [{', '.join(map(str, ('rows', *card.schema.shape)))}]"

    def description(self) -> dict[str, Any]:
        """Return the server's `columns`, their `kinds` and `categories`, and their
        `conversions`, as JSON."""
        return {"columns": [], "kinds": {}, "categories": {}, "conversions": []}

    def standing_notes(self) -> list[str]:
        """Return the notes that correct inputs get, too, because they tell of the model."""
        return []

    # An exported program.

    def with_encoding(self, module: nn.Module) -> nn.Module:
        """Return a module in evaluation mode that makes the inputs of `module` by itself."""
        from peer.learning.modules.models import Standardised

        if self.card.statistics is None:
            return module
        return Standardised(module, self.card.statistics, self.card.schema.shape).eval()

    def example(self) -> Array:
        """Return a batch [2, ...] for the module `with_encoding`."""
        return blank_inputs(2, self.card.schema.shape, text=self.card.schema.text)

    def program_text(self) -> str:
        """Say in a line what an exported program takes, which cannot notice a wrong order."""
        card = self.card
        if card.fields and card.calling is not None:
            shapes = (", ".join(map(str, ("rows", *own.shape))) for own in card.fields)
            inputs = zip(card.fields, shapes, strict=True)
            return "takes " + ", ".join(
                f"input {printable(own.name)} as {own.dtype} [{shape}]" for own, shape in inputs
            )
        shape = ", ".join(map(str, ("rows", *card.schema.shape)))
        return f"takes {'token ids' if card.schema.text else 'scaled inputs'} [{shape}]"

    # What a model has of its training.

    def trained_card(self, tensors: LocalState) -> ModelCard:  # noqa: ARG002
        """Return the card with what a model's local `tensors` hold about its inputs."""
        return self.card

    def coefficients(self, tensors: LocalState) -> Any:  # noqa: ARG002
        """Return what `LearnedModel.coefficients` does, of a model's local `tensors`."""
        raise UserError("only a model of a table has coefficients")

    def raw_rows(self, local: LocalData, places: Places) -> RawRows | None:  # noqa: ARG002
        """Return the samples at some `places` as their file has them; None if they have no other
        form than their inputs."""
        return None


class PretrainedKind(InputKind):
    """Items, of which the card's base makes features or token ids."""

    @property
    def _base(self) -> BaseCard:
        assert self.card.base is not None
        return self.card.base

    def _read(self, file: Path, given: Given) -> Array:
        """Read an image, or those of an npz file; a table's texts, or any other file's lines."""
        if self._base.reads == "images":
            is_npz = file.suffix.lower() == ".npz"
            return self._inputs(_images(read_npz_inputs(file)) if is_npz else [file])
        texts = None
        if file.suffix.lower() not in TEXT_SUFFIXES:
            texts = table_tools().texts_in(file, self.card, given)
        return self._inputs(_noted(_lines_in(file) if texts is None else texts))

    def of_images(self, files: list[Path]) -> Array:
        """Take image files."""
        return self._inputs(files)

    def of_objects(self, inputs: Any, what: str = INPUTS) -> Array:  # noqa: ARG002
        """Take texts (one, several, or a data frame with the training's columns) or images (paths,
        images of Pillow, or an array [m, ...])."""
        if self._base.reads == "images":
            return self._inputs(_images(inputs))
        if is_frame(inputs):
            return self._inputs(_noted(table_tools().texts_of(inputs, self.card)))
        return self._inputs(_noted([_text(text) for text in _listed(inputs)]))

    def of_request(self, rows: list[Any], read: Callable[[Any], Array]) -> Array:
        """Take texts, or images as arrays."""
        return read(rows) if self._base.reads == "text" else super().of_request(rows, read)

    def in_short(self) -> str:
        """Name the items and the base."""
        return f"{self._base.reads}, by {self._base.title}"

    def program_text(self) -> str:
        """Say that the program lacks the base."""
        width = self.card.schema.shape[0]
        return (
            f"is a head, and takes the features [rows, {width}] of {self._base.title}: "
            "panmesh.load_model(STATE).inputs(...) makes them"
        )

    def _inputs(self, items: Items) -> Array:
        is_language_model = self.card.task == LANGUAGE_MODEL
        inputs = Base.of_card(self._base).inputs(items, language_model=is_language_model)
        return to_inputs(inputs, 1.0)


def kind_of(card: ModelCard) -> InputKind:
    """Return the kind of data that the model of a card has learned from.

    No field of a card names it. Only the reader of tables leaves a dialect or names of columns.
    """
    has_columns = card.schema.features is not None or (card.base and card.base.columns)
    if has_columns or card.dialect is not None:
        table_kind: Callable[[ModelCard], InputKind] = part("table kind")
        return table_kind(card)
    return InputKind(card) if card.base is None else PretrainedKind(card)


def has_names(rows: list[Any]) -> bool:
    """Tell whether the rows of a request are JSON objects, of which one at least has a key."""
    return all(isinstance(row, dict) for row in rows) and any(rows)


def _image_by_position(file: Path, card: ModelCard) -> Array:
    """Return an image for a model that `reads_by_position`. Raises UserError."""
    shape = card.schema.shape
    if len(shape) != 3:
        raise UserError(f"the model takes inputs of shape {shape}, not images")
    pixels = by_position.read_pixels(file, shape)[None]
    return to_inputs(pixels, 1.0 if card.schema.scale == 1 else 1 / 255)


def _listed(inputs: Any) -> list[Any]:
    """Return one item, or several, as a list."""
    is_one = isinstance(inputs, str | Mapping) or not isinstance(inputs, Iterable)
    is_one |= getattr(inputs, "ndim", 0) == 3 and inputs.shape[-1] in (3, 4)  # [h, w, colours]
    return [inputs] if is_one else list(inputs)


def _images(inputs: Any) -> Items:
    """Raises UserError for anything but images."""
    given = _listed(inputs)
    if all(isinstance(own, str | Path) or hasattr(own, "getbands") for own in given):
        return [user_path(own) if isinstance(own, str | Path) else own for own in given]
    try:
        x = channels_first(np.asarray(given))
    except ValueError:
        raise UserError(
            "the arrays have several shapes", "give images of Pillow, or paths"
        ) from None
    if x.dtype.kind not in "iuf":
        raise UserError("the model takes images", "give paths, images of Pillow, or an array")
    return ArrayImages(x, 1.0 if x.dtype.kind == "f" else 1 / 255, "the inputs")


def _lines_in(file: Path) -> list[str]:
    """Return the lines of a file that are not blank. Raises UserError."""
    lines = [*lines_of(table_tools().prose(file).rstrip())]
    if len(texts := [line for line in lines if line.strip()]) < len(lines):
        warn_once(f"{file}: skipped {len(lines) - len(texts):,} blank lines")
    return [_text(text) for text in texts]


def _text(given: object) -> str:
    if isinstance(given, str):
        return clean(given).replace("\r\n", "\n")
    if str(given) in ("None", "nan", "<NA>"):  # a missing cell of a data frame's column
        return ""
    raise UserError(
        f"the model takes texts, not {type(given).__name__}", "give strings, or a data frame"
    )


def _noted(texts: list[str]) -> list[str]:
    if empty := texts.count(""):
        warn_once(f"{empty:,} of {len(texts):,} texts are empty: their predictions mean nothing")
    return texts
