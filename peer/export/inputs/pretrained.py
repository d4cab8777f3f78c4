"""The texts or images that a model with a pretrained base takes."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any

import numpy as np

from peer.base.files.user_files import user_path
from peer.base.logs import warn_once
from peer.data.dataset.card import BaseCard
from peer.data.dataset.dataset import Array
from peer.data.dataset.partition import to_inputs
from peer.data.encoding.cells import clean
from peer.data.pretrained.base import Base
from peer.data.pretrained.items import ArrayImages, Items
from peer.data.sources.arrays import channels_first, read_npz_inputs
from peer.data.sources.tabular import is_frame
from peer.data.sources.texts import lines_of
from peer.errors import UserError
from peer.export.inputs.kind import INPUTS, InputKind
from peer.export.inputs.table_tools import Given, table_tools
from peer.plan.catalog import LANGUAGE_MODEL

TEXT_SUFFIXES = frozenset((".txt", ".md"))
"""Of the files in a folder that are each one text."""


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
