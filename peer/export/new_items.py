"""Texts and images to predict, as the items that a model's base reads."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np

from peer.base.files.user_files import user_path
from peer.base.logs import warn_once
from peer.data.dataset.card import ModelCard
from peer.data.loading.item_data import texts_of
from peer.data.pretrained.items import ArrayImages, Items
from peer.data.sources.arrays import channels_first, read_npz_inputs
from peer.data.sources.texts import lines_of
from peer.data.tables.cells import clean
from peer.data.tables.reading import from_frame, is_frame, is_table, read_prose, read_table
from peer.data.tables.table import Dialect, Table
from peer.errors import UserError
from peer.export.new_rows import Given

TEXT_SUFFIXES = frozenset((".txt", ".md"))
"""Of the files in a folder that are each one text."""


def items_of(inputs: Any, card: ModelCard) -> Items:
    """Return texts (one, several, or a data frame with the training's columns) or images (paths,
    images of Pillow, or an array [m, ...]) as items. Raises UserError for anything else."""
    assert card.base is not None
    if card.base.reads == "text" and is_frame(inputs):
        return _texts_in(partial(from_frame, inputs, "the inputs"), card)
    is_one = isinstance(inputs, str | Mapping) or not isinstance(inputs, Iterable)
    is_one |= getattr(inputs, "ndim", 0) == 3 and inputs.shape[-1] in (3, 4)  # [h, w, colours]
    given = [inputs] if is_one else list(inputs)
    if card.base.reads == "text":
        return _noted([_text(text) for text in given])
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


def items_in(file: Path, card: ModelCard, given: Given) -> Items:
    """Return the items of a file: an image, or those of an npz file; a table's texts, or the lines
    of any other file. Raises UserError."""
    assert card.base is not None
    if card.base.reads == "images":
        return items_of(read_npz_inputs(file), card) if file.suffix.lower() == ".npz" else [file]
    if file.suffix.lower() in TEXT_SUFFIXES or not is_table(file):
        lines = [*lines_of(read_prose(file).rstrip())]
        if len(texts := [line for line in lines if line.strip()]) < len(lines):
            warn_once(f"{file}: skipped {len(lines) - len(texts):,} blank lines")
        return items_of(texts, card)
    dialect = replace(given.dialect, separator=given.separator or given.dialect.separator)
    stored = card.dialect or Dialect()
    expect = (*card.labels, *card.base.columns)
    return _texts_in(partial(read_table, file, dialect, fallback=stored, expect=expect), card)


def _texts_in(read: Callable[..., Table], card: ModelCard) -> list[str]:
    assert card.base is not None
    columns = card.base.columns
    table = read(text=columns)
    if table.dialect.header == "no" and len(table.header) == len(columns):  # nothing but the text
        columns = table.header
        table = read(text=columns)
    for note in table.notes:
        warn_once(note)
    return _noted(texts_of(table, columns))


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
