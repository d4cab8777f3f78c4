"""A kind of data at prediction: how a model takes inputs, and what it says of them."""

from __future__ import annotations

import csv
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np

from peer.base.names import printable, shown
from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Array
from peer.data.dataset.fields import packed_batch
from peer.data.dataset.partition import blank_inputs, to_inputs
from peer.data.loading.local_data import LocalData
from peer.data.sources import version_1
from peer.data.sources.arrays import read_npz_arrays, read_npz_inputs
from peer.data.sources.texts import read_prompts
from peer.errors import UserError
from peer.export.inputs.arrays import array_inputs, as_numbers, without_tensors
from peer.export.inputs.table_tools import NOTHING_GIVEN, Given, table_tools
from peer.learning.learner import LocalState

if TYPE_CHECKING:
    from torch import nn

INPUTS = "the inputs"
"""What messages call inputs that come from no file."""
MOST_NAMES = 4
"""[choice] The classes and the columns that the description of a model lists."""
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
        return _image_of_version_1(file, card) if card.data_version == 1 else self.of_images([file])

    def of_images(self, files: list[Path]) -> Array:
        """Take image files; many as `LazyRows`."""
        from peer.data.sources.images import SCALE, read_image_inputs

        card = self.card
        if card.data_version == 1:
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


def has_names(rows: list[Any]) -> bool:
    """Tell whether the rows of a request are JSON objects, of which one at least has a key."""
    return all(isinstance(row, dict) for row in rows) and any(rows)


def _image_of_version_1(file: Path, card: ModelCard) -> Array:
    """Return an image as release f270cb2 read it. Raises UserError."""
    shape = card.schema.shape
    if len(shape) != 3:
        raise UserError(f"the model takes inputs of shape {shape}, not images")
    pixels = version_1.read_pixels(file, shape)[None]
    return to_inputs(pixels, 1.0 if card.schema.scale == 1 else 1 / 255)
