"""Inputs for a model that has learned: read by the readers of training, matched with its schema."""

from __future__ import annotations

import csv
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from peer.base.files.user_files import user_path
from peer.base.logs import warn_once
from peer.base.names import name_key, natural, printable, shown
from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Array
from peer.data.dataset.dialect import Dialect
from peer.data.dataset.fields import packed_batch
from peer.data.dataset.partition import to_inputs
from peer.data.dataset.schema import Schema
from peer.data.encoding.cells import clean
from peer.data.encoding.layout import Matrix, cell_type
from peer.data.pretrained.base import Base
from peer.data.pretrained.items import ArrayImages, Items
from peer.data.sources import version_1
from peer.data.sources.arrays import as_array, channels_first, read_npz_arrays, read_npz_inputs
from peer.data.sources.tabular import is_frame
from peer.data.sources.texts import lines_of, read_prompts
from peer.errors import UserError
from peer.plan.catalog import LANGUAGE_MODEL
from peer.plan.tables.data import Encoding
from peer.tables.checks.check import check_cells, check_names
from peer.tables.encoding.inputs import as_they_are, cells_of, check_complete, inputs_of
from peer.tables.export.columns import table_columns
from peer.tables.export.rows import check_answers, columns_of_rows, decoded, warn_of_empty_rows
from peer.tables.export.stored_rules import notes_on
from peer.tables.files.reading import from_frame, is_table, read_prose, read_table
from peer.tables.files.rules import rules_of, with_rules
from peer.tables.files.table import Table
from peer.tables.loading.item_data import texts_of
from peer.tables.sources.mending import check_sites
from peer.tables.sources.tables import categorical, quantities, yes_or_no
from peer.wording import Phrase, either, for_rows, option


class Given(NamedTuple):
    """A person's options for a table to predict: the label's column, others to omit, how the
    file is written, and the columns to keep beside the predictions."""

    label: str | None = None
    omit: Sequence[str] = ()
    dialect: Dialect = Dialect()
    keep: Sequence[str] = ()


NOTHING_GIVEN = Given()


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
                return _table_inputs(file, card, given)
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
    takes_bytes = [field.dtype for field in card.fields] == ["uint8"]
    return to_inputs(read_image_inputs(files, card.schema), 1.0 if takes_bytes else SCALE)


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
    return _table_inputs(file, card, given)


def _table_inputs(source: Any, card: ModelCard, given: Given = NOTHING_GIVEN) -> Array:
    """Return the inputs of a file or a data frame. Raises UserError."""
    cells = read_cells(source, card, given)
    if card.schema.features is not None and card.encoding is not None:
        return _inputs_of_cells(cells, card, card.encoding)
    return model_inputs(cells, card, what=str(source) if isinstance(source, Path) else "the inputs")


def _check_unnamed(file: Path, card: ModelCard) -> None:
    """Raise UserError for an array where columns are matched by name."""
    if card.schema.features is not None:
        raise UserError(
            f"{file} does not name its columns, and the model takes {shown(card.schema.features)}",
            "give it a table: csv or parquet",
        )


def model_inputs(inputs: Any, card: ModelCard, *, what: str = "the inputs") -> Array:
    """Return inputs [m, ...] as the model takes them [m, *shape], as they were in training.

    A model of a table takes a data frame, a dict of one row or a list of such, or the numbers of
    `read_cells`; a pretrained one what `items_of` does; one of a torch Dataset with several
    inputs a dict or a tuple of them.

    Bytes are scaled where the training's were, other numbers are then taken as scaled already; all
    are standardised where the training's were. The inputs of `card.own` follow in each row. `what`
    names them in messages. Raises UserError when they have another shape or scale, or are not
    finite numbers.
    """
    schema = card.schema
    inputs = _by_column(inputs, card)
    if card.base is not None:
        return _base_inputs(items_of(inputs, card), card)
    if card.fields and card.calling is not None:
        from peer.export.own_inputs import given_inputs  # it imports torch

        return given_inputs(inputs, card.calling, what)
    if card.fields:
        inputs = packed_batch(inputs, card.fields, what)
    if schema.features is not None and is_frame(inputs):
        return _table_inputs(inputs, card)
    if isinstance(inputs, list) and any(map(np.ma.isMaskedArray, inputs)):
        inputs = np.ma.array(inputs)
    if np.ma.isMaskedArray(inputs) and inputs.dtype.kind in "buif" and np.ma.is_masked(inputs):
        inputs = np.ma.filled(inputs.astype(np.float64), np.nan)
    x = _numbers(inputs, card, what)
    if schema.features is not None and card.encoding is not None:
        return _encoded_cells(x, card, card.encoding, what)
    return _array_inputs(x, card, what)


def _array_inputs(x: Array, card: ModelCard, what: str) -> Array:
    """Return the `model_inputs` of numbers [m, ...] that are no cells of a table."""
    schema = card.schema
    finite = np.isfinite(x).all(axis=tuple(range(1, x.ndim)))
    if not finite.all():
        raise UserError(f"{what}: input {int(np.argmin(finite))} (from 0) is not finite")
    if schema.text:
        return _token_ids(x, schema, what)
    is_one = x.shape == schema.shape
    if card.calling is not None and "flat" in card.calling.conversions and not is_one:
        x = x.reshape(len(x), -1)
    if x.shape[1:] != schema.shape:  # a torch Dataset's samples keep their axes in training
        x = channels_first(x)
    # One row a sample serves flat tables of images, too.
    if x.ndim == 2 and x.shape[1] == math.prod(schema.shape):
        x = x.reshape(len(x), *schema.shape)
    if x.shape[1:] != schema.shape:
        raise UserError(
            f"{what}: shape {x.shape[1:]} of one input, not {schema.shape}",
            "give a single input as a batch of one, x[None]" if is_one else _takes(card),
        )
    if card.statistics is not None:
        x = card.statistics.apply(x if x.dtype == np.uint8 else x.astype(np.float32))
        _warn_of_unit(x, what)
        return x
    if card.calling is not None and "numbers" in card.calling.conversions:
        return to_inputs(x.astype(np.float32), 1.0)
    return to_inputs(x, _scale(x, schema, what))


def without_tensors(inputs: Any) -> Any:
    """Return inputs with arrays in place of torch's tensors, also within a dict, list or tuple.
    numpy alone refuses those that have gradients, or lie on another device."""
    if hasattr(type(inputs), "detach"):
        return as_array(inputs)
    parts = inputs.values() if isinstance(inputs, Mapping) else inputs
    is_nested = isinstance(inputs, Mapping | list | tuple)
    if not is_nested or not any(hasattr(type(part), "detach") for part in parts):
        return inputs
    arrays = [*map(without_tensors, parts)]
    if isinstance(inputs, Mapping):
        return dict(zip(inputs, arrays, strict=True))
    return tuple(arrays) if isinstance(inputs, tuple) else arrays


def _numbers(inputs: Any, card: ModelCard, what: str) -> Array:
    """Return inputs as an array [m, ...] of numbers. Raises UserError."""
    try:
        x = np.asarray(inputs)
    except (TypeError, ValueError):
        raise UserError(f"{what} are not of one shape", _takes(card)) from None
    if x.dtype.kind not in "buif" or x.ndim < 1:
        kind = x.dtype if x.ndim else type(inputs).__name__
        raise UserError(
            f"{what}: type {kind} and shape {x.shape} are no inputs of a model", _takes(card)
        )
    return x


def _takes(card: ModelCard) -> str:
    if card.columns:
        return f"give a data frame with the columns {shown(table_columns(card))}"
    shape = ", ".join(map(str, ("rows", *card.schema.shape)))
    return f"give one tensor or array [{shape}], without the labels"


def _by_column(inputs: Any, card: ModelCard) -> Any:
    """Return a dict of one row, or a list of such, as a dict of columns; anything else as it is."""
    rows = inputs if isinstance(inputs, list | tuple) else [inputs]
    takes_rows = card.columns or (card.base is not None and card.base.columns)
    if not takes_rows or is_frame(inputs) or not all(isinstance(row, Mapping) for row in rows):
        return inputs
    return columns_of_rows(rows, card) or inputs


def _encoded_cells(x: Array, card: ModelCard, encoding: Encoding, what: str) -> Array:
    """Return the inputs of cells x [m, columns]. Those of the own models alone may be absent."""
    features, columns = card.schema.features or (), card.columns
    if (given := card.with_identifiers) and x.shape[1:] == (len(given),) != (len(columns),):
        places = {name: place for place, name in enumerate(given)}
        x = x[:, [places[name] for name in features if name in places]]
    if x.shape[1:] not in ((len(features),), (len(columns),)):
        raise UserError(f"{what}: shape {x.shape[1:]} of one input, not {(len(columns),)}")
    used = card.cells or encoding
    cells = np.where(np.isinf(x), np.nan, x).astype(cell_type(used))

    def where(row: int) -> str:
        return f"{what}, row {row + 1}"

    warn_of_empty_rows(cells, where)
    check_answers(cells, card, where)
    check_cells(what, cells, used, card, lambda row: f"row {row + 1}", worded=for_rows)
    if lacking := columns[cells.shape[1] :]:
        warn_once(f"{what} lack {shown(lacking)}, which count as missing; give a data frame")
        cells = np.pad(cells, ((0, 0), (0, len(lacking))), constant_values=np.nan)
    return _inputs_of_cells(cells, card, encoding)


def _inputs_of_cells(cells: Matrix, card: ModelCard, encoding: Encoding) -> Array:
    """Return the federation's inputs of checked cells [m, columns], and then the site's own."""
    x = inputs_of(cells[:, : len(encoding.columns)].copy(), encoding)
    return x if card.own is None else np.hstack([x, card.own.inputs(cells)])


_FAR = 20.0
_NEAR = 0.05
_FEW = 10


def _warn_of_unit(x: Array, what: str) -> None:
    """Warn of standardised inputs x [m, *shape] whose spread is far from that of training."""
    if len(x) < _FEW:
        return
    size, spread = float(np.sqrt(np.mean(np.square(x)))), float(x.std(axis=0).max())
    if size > _FAR or spread < _NEAR:
        warn_once(
            f"{what}: far from the training inputs: after standardising they are of size "
            f"{size:.3g}, and vary by {spread:.3g} at most, where 1 is usual; are they in the same "
            "unit?"
        )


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


def read_cells(source: Any, card: ModelCard, given: Given = NOTHING_GIVEN) -> Matrix:
    """Return the rows of a file or a data frame as `cells_of` does: [m, the model's columns].

    They are read as the training's rows were, and columns are matched by name. Other columns are
    ignored. Raises UserError for a column that is missing or cannot be read.
    """
    features = card.columns or None
    encoding = None if features is None else card.cells
    omitted = [name for name in (given.label, *given.omit) if name is not None]
    needed = set(map(name_key, features or ()))
    unused = [name for name in card.left_out if name_key(name) not in needed]
    options: dict[str, Any] = {
        "dialect": given.dialect,
        "text": categorical(encoding),
        "skip": (*omitted, *unused),
        "fallback": card.dialect or Dialect(),
    }
    read = partial(from_frame, _by_column(source, card), "the inputs")
    if isinstance(source, Path):
        # Numbers among the expected names would be evidence of a file without a header.
        named = card.dialect is None or card.dialect.header != "no"
        expect = [name for name in features or () if not (named and name.isdecimal())]
        expect += card.labels * named
        numbers = quantities(encoding)
        answers = yes_or_no(encoding)
        read = partial(read_table, source, expect=expect, numbers=numbers, answers=answers)
    if card.dialect and card.dialect.header == "no":
        table = _by_position(read, card, options, is_file=isinstance(source, Path))
    else:
        table = read(**options)
    check_sites(given.dialect, [table])
    worded = Phrase if isinstance(source, Path) else for_rows
    for note in notes_on(table, card, is_file=isinstance(source, Path)):
        warn_once(worded(note))
    for name in omitted:
        if name_key(name) not in map(name_key, table.header):
            raise UserError(
                f"{table.source} has no column {printable(name)!r}",
                f"{table.source} has {shown(table.header)}",
            )
    names = [column.name for column in table.columns if column.name not in table.index]
    if features is None and len(names) != (count := math.prod(card.schema.shape)):
        raise UserError(
            f"{table.source} has {len(names)} columns of features, the model takes {count}",
            either(
                option("omit", "COLUMN") + " leaves a column out", rows="omit the other columns"
            ),
        )
    rows, used = np.arange(len(table)), encoding or as_they_are(features or names)
    table = decoded(table, card)
    check_names(table, used, worded)
    x = cells_of(table, rows, used)
    if encoding is None:
        check_complete(x, table, rows, used, "fill it in: this model knows no value for it")
    else:
        x[np.isinf(x)] = np.nan
        warn_of_empty_rows(x, table.where)
        # A stored conversion is not applied to a column that has the federation's name.
        applied = replace(card, dialect=table.dialect)
        check_cells(
            table.source,
            x,
            used,
            applied,
            lambda row: f"{table.unit} {table.places[row]}",
            worded=worded,
        )
    taken = {column.name for name in features or () if (column := table.find(name))}
    kept = set(map(name_key, given.keep))
    unknown = [name for name in names if name not in taken and name_key(name) not in kept]
    if features and unknown:
        warn_once(f"{table.source}: ignored {shown(unknown)}, which the model does not know")
    return x


def kept_cells(file: Path, card: ModelCard, given: Given, rows: int) -> list[tuple[str, ...]]:
    """Return the cells of the columns `given.keep` for each of a table's `rows`, as the file has
    them. Raises UserError."""
    if not is_table(file) and not (card.columns and file.suffix.lower() != ".npz"):
        raise UserError(f"{file} is no table, and has no column to keep", "leave out --keep")
    stored = card.dialect or Dialect()
    renames = (rule for rule in rules_of(given.dialect, stored) if rule.key == "rename")
    new = {name_key(rule.column): rule.parts[0] for rule in renames}
    names = [new.get(name_key(name), name) for name in given.keep]
    known = (*card.columns, *card.labels, *(card.base.columns if card.base else ()))
    expect = [name for name in known if stored.header == "no" or not name.isdecimal()]
    table = read_table(
        file, given.dialect, fallback=stored, text=names, expect=expect, verbatim=True
    )
    found = []
    for name in names:
        if (column := table.find(name)) is None:
            raise UserError(
                f"{file} has no column {printable(name)!r}", f"{file} has {shown(table.header)}"
            )
        found.append([column.levels[at] for at in column.values])
    if len(table) != rows:
        raise UserError(
            f"the {len(table):,} rows of {file} do not match its {rows:,} predictions",
            "give a table with a header and nothing but rows, or leave out --keep",
        )
    return list(zip(*found, strict=True))


def _by_position(
    read: Callable[..., Table], card: ModelCard, options: dict[str, Any], *, is_file: bool
) -> Table:
    """Return a table for a model whose training file had no header. If it has none either, its
    columns are numbered as in training: its label may be absent."""
    plain = {key: with_rules(options[key], ()) for key in ("dialect", "fallback")}
    table = read(**options | plain)
    # pandas numbers nameless columns from 0, where ours count from 1.
    nameless = table.dialect.header == "no" or (
        all(map(str.isdecimal, table.header)) and (not is_file or "0" in table.header)
    )
    old = {r.parts[0]: r.column for r in rules_of(options["fallback"]) if r.key == "rename"}
    known = {old.get(name, name) for name in (*(card.schema.features or ()), *card.left_out)}
    trained, header = sorted(known, key=natural), sorted(table.header, key=natural)
    if not nameless or header == trained:
        return table if plain.items() <= options.items() else read(**options)
    labels = {old.get(name, name) for name in card.labels}
    names = [name for name in trained if len(header) == len(trained) or name not in labels]
    if len(header) != len(names):
        raise UserError(
            f"{table.source} has no header and {len(header)} columns",
            f"give it the {len(trained)} columns of the training, or all of them but the label",
        )
    dialect = replace(options["dialect"], header=table.dialect.header)
    return read(**options | {"dialect": dialect}, aliases=dict(zip(header, names, strict=True)))


TEXT_SUFFIXES = frozenset((".txt", ".md"))
"""Of the files in a folder that are each one text."""


def items_of(inputs: Any, card: ModelCard) -> Items:
    """Return texts (one, several, or a data frame with the training's columns) or images (paths,
    images of Pillow, or an array [m, ...]) as items. Raises UserError for anything else."""
    assert card.base is not None
    if card.base.reads == "text" and is_frame(inputs):
        stored = card.dialect or Dialect()
        return _texts_in(partial(from_frame, inputs, "the inputs", fallback=stored), card)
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
    stored = card.dialect or Dialect()
    expect = (*card.labels, *card.base.columns)
    return _texts_in(partial(read_table, file, given.dialect, fallback=stored, expect=expect), card)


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
