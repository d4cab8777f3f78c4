"""Inputs for a model that has learned: read by the readers of training, matched with its schema."""

from __future__ import annotations

import csv
import logging
import math
from contextlib import suppress
from pathlib import Path
from typing import Any

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import shown
from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Array
from peer.data.dataset.fields import packed_batch
from peer.data.dataset.partition import to_inputs
from peer.data.dataset.schema import Schema
from peer.data.encoding.inputs import inputs_of
from peer.data.loading.advice import warn_of_units
from peer.data.pretrained.base import Base
from peer.data.pretrained.items import Items
from peer.data.sources import version_1
from peer.data.sources.arrays import channels_first, read_npz_arrays, read_npz_inputs
from peer.data.sources.texts import read_prompts
from peer.data.tables.reading import is_frame, is_table
from peer.errors import UserError
from peer.export.new_items import items_in, items_of
from peer.export.new_rows import NOTHING_GIVEN, Given, read_cells
from peer.plan.catalog import LANGUAGE_MODEL

log = logging.getLogger(__name__)


def read_inputs(file: Path, card: ModelCard, given: Given = NOTHING_GIVEN) -> Array:
    """Return the inputs [m, *shape] in a file as the model takes them: npz (key x), a table,
    or an image.

    `given` is what a person says of a table. For a model of text, a file that is no npz is a text,
    and each line's next word is asked for. Raises UserError.
    """
    try:
        match file.suffix.lower():
            case _ if card.base is not None:
                return _base_inputs(items_in(file, card, given), card)
            case ".npz":
                _check_unnamed(file, card)
                names = [field.name for field in card.fields]
                x: Any = read_npz_arrays(file, names) if len(names) > 1 else read_npz_inputs(file)
                return model_inputs(x, card, what=str(file))
            case _ if card.schema.text:
                return read_prompts(file, card.schema)
            case _ if card.data_version == 1:
                return _inputs_of_version_1(file, card, given)
            case _ if card.schema.features is not None or is_table(file):
                return model_inputs(read_cells(file, card, given), card, what=str(file))
            case _:
                return image_inputs([file], card)
    except OSError as error:
        raise UserError(f"cannot read {file}: {error.strerror or error}") from None
    except (UnicodeDecodeError, csv.Error) as error:
        kind = "text" if card.schema.text else "CSV"
        raise UserError(f"cannot read {file} as {kind}: {error}") from None


def image_inputs(files: list[Path], card: ModelCard) -> Array:
    """Return images as the model takes them, [m, *shape]; many as `LazyRows`. Raises UserError."""
    # Pillow is imported only where it is needed.
    from peer.data.sources.images import SCALE, read_image_inputs

    if card.base is not None:
        return _base_inputs(files, card)
    if card.data_version == 1:
        return np.concatenate([read_inputs(file, card) for file in files])
    return to_inputs(read_image_inputs(files, card.schema), SCALE)


def _base_inputs(items: Items, card: ModelCard) -> Array:
    assert card.base is not None
    inputs = Base.of_card(card.base).inputs(items, language_model=card.task == LANGUAGE_MODEL)
    return to_inputs(inputs, 1.0)


def _inputs_of_version_1(file: Path, card: ModelCard, given: Given) -> Array:
    """Return a table or an image as release f270cb2 read it; today's rules read other tables."""
    shape = card.schema.shape
    if not is_table(file):
        if len(shape) != 3:
            raise UserError(f"the model takes inputs of shape {shape}, not images")
        pixels = version_1.read_pixels(file, shape)[None]
        return to_inputs(pixels, 1.0 if card.schema.scale == 1 else 1 / 255)
    warn_once(
        f"{file}: the model knows no names of columns: they must be in the training file's order"
    )
    omitted = {name for name in (given.label, *given.omit) if name is not None}
    if given._replace(label=None, omit=()) == NOTHING_GIVEN:
        with suppress(UserError):
            x, texts = version_1.read_rows(file, {*card.left_out, *omitted})
            if omitted <= texts.keys() and x.shape[1] == math.prod(shape):
                return model_inputs(x, card, what=str(file))
    return model_inputs(read_cells(file, card, given), card, what=str(file))


def _check_unnamed(file: Path, card: ModelCard) -> None:
    """Raise UserError for an array where columns are matched by name."""
    if card.schema.features is not None:
        raise UserError(
            f"{file} does not name its columns, and the model takes {shown(card.schema.features)}",
            "give it a table: csv or parquet",
        )


def model_inputs(inputs: Array, card: ModelCard, *, what: str = "the inputs") -> Array:
    """Return inputs [m, ...] as the model takes them [m, *shape], as they were in training.

    A model of a table takes a data frame, or the numbers of `read_cells`; a pretrained one what
    `items_of` does; one of a torch Dataset with several inputs a dict or a tuple of them.
    Bytes are scaled where the training's were, other numbers are then taken as scaled already; all
    are standardised where the training's were. `what` names them in messages. Raises UserError when
    they have another shape or scale, or are not finite numbers.
    """
    schema = card.schema
    if card.base is not None:
        return _base_inputs(items_of(inputs, card), card)
    if card.fields:
        inputs = packed_batch(inputs, card.fields, what)
    if schema.features is not None and is_frame(inputs):
        inputs = read_cells(inputs, card)
    x = np.asarray(inputs)
    if x.dtype.kind not in "buif" or x.ndim < 1:
        raise UserError(f"{what}: type {x.dtype} and shape {x.shape} are no inputs of a model")
    if schema.features is not None and card.encoding is not None:
        if (given := card.with_identifiers) and x.shape[1:] == (len(given),):
            places = {name: place for place, name in enumerate(given)}
            x = x[:, [places[name] for name in schema.features if name in places]]
        if x.shape[1:] != (wanted := (len(schema.features),)):
            raise UserError(f"{what}: shape {x.shape[1:]} of one input, not {wanted}")
        x = inputs_of(np.where(np.isinf(x), np.nan, x).astype(np.float32), card.encoding)
        warn_of_units(what, x, card.encoding)
        return x
    finite = np.isfinite(x).all(axis=tuple(range(1, x.ndim)))
    if not finite.all():
        raise UserError(f"{what}: input {int(np.argmin(finite))} (from 0) is not finite")
    if schema.text:
        return _token_ids(x, schema, what)
    x = channels_first(x)
    # One row a sample serves flat tables of images, too.
    if x.ndim == 2 and x.shape[1] == math.prod(schema.shape):
        x = x.reshape(len(x), *schema.shape)
    if x.shape[1:] != schema.shape:
        raise UserError(f"{what}: shape {x.shape[1:]} of one input, not {schema.shape}")
    if card.statistics is not None:
        x = card.statistics.apply(x if x.dtype == np.uint8 else x.astype(np.float32))
        _warn_of_unit(x, what)
        return x
    return to_inputs(x, _scale(x, schema, what))


_FAR = 20.0
_NEAR = 0.05
_FEW = 10


def _warn_of_unit(x: Array, what: str) -> None:
    """Warn of standardised inputs x [m, *shape] whose spread is far from that of training."""
    if len(x) < _FEW:
        return
    size, spread = float(np.sqrt(np.mean(np.square(x)))), float(x.std(axis=0).max())
    if size > _FAR or spread < _NEAR:
        log.warning(
            "%s: far from the training inputs: after standardising they are of size %.3g, and vary "
            "by %.3g at most, where 1 is usual; are they in the same unit?",
            what, size, spread,
        )  # fmt: skip


def _token_ids(x: Array, schema: Schema, what: str) -> Array:
    if x.shape[1:] != schema.shape:
        raise UserError(f"{what}: shape {x.shape[1:]} of one input, not {schema.shape}")
    if x.dtype.kind not in "iu" or (x.size and not 0 <= x.min() <= x.max() < schema.classes):
        raise UserError(f"{what}: not all are token ids from 0 to {schema.classes - 1}")
    return x.astype(np.int32)


def _scale(x: Array, schema: Schema, what: str) -> float:
    """Return what inputs are multiplied by, so that they are what the training's were.

    Raises UserError where that cannot be known.
    """
    if schema.scale == 1:
        if x.dtype == np.uint8:
            raise UserError(
                f"{what}: bytes, which training scales to [0, 1]; the model's were other numbers",
                "store them as the training's were, as float32 say",
            )
        return 1.0
    if x.dtype.kind in "iu" and (not x.size or 0 <= x.min() <= x.max() <= 255):
        return schema.scale
    if x.size and not 0 <= x.min() <= x.max() <= 1:
        raise UserError(
            f"{what}: numbers from {x.min():g} to {x.max():g}; the model's were bytes, multiplied "
            f"by {schema.scale:.4g}",
            "store them as bytes (uint8), or scale them to [0, 1]",
        )
    return 1.0
