"""Reads a table to predict as the training's table was read."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import name_key, natural, printable, shown
from peer.data.dataset.card import ModelCard
from peer.data.dataset.dialect import Dialect
from peer.data.encoding.layout import Matrix
from peer.data.sources.tabular import is_frame
from peer.errors import UserError
from peer.export.inputs.table_tools import NOTHING_GIVEN, Given
from peer.tables.checks.check import check_cells, check_names
from peer.tables.encoding.inputs import as_they_are, cells_of, check_complete
from peer.tables.export.rows import columns_of_rows, decoded, warn_of_empty_rows
from peer.tables.export.stored_rules import notes_on
from peer.tables.files.reading import from_frame, is_table, read_table
from peer.tables.files.rules import rules_of, with_rules
from peer.tables.files.table import Table
from peer.tables.loading.item_data import texts_of
from peer.tables.sources.mending import check_sites
from peer.tables.sources.tables import categorical, quantities, yes_or_no
from peer.wording import Phrase, either, for_rows, option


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
    read = partial(from_frame, by_column(source, card), "the inputs")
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


def by_column(inputs: Any, card: ModelCard) -> Any:
    """Return a dict of one row, or a list of such, as a dict of columns; anything else as it is."""
    rows = inputs if isinstance(inputs, list | tuple) else [inputs]
    takes_rows = card.columns or (card.base is not None and card.base.columns)
    if not takes_rows or is_frame(inputs) or not all(isinstance(row, Mapping) for row in rows):
        return inputs
    return columns_of_rows(rows, card) or inputs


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


def read_texts(source: Any, card: ModelCard, given: Given = NOTHING_GIVEN) -> list[str]:
    """Return each row's text in a file or a data frame, for a pretrained model. Raises
    UserError."""
    assert card.base is not None
    columns = card.base.columns
    stored = card.dialect or Dialect()
    read = partial(from_frame, source, "the inputs", fallback=stored)
    if isinstance(source, Path):
        expect = (*card.labels, *columns)
        read = partial(read_table, source, given.dialect, fallback=stored, expect=expect)
    table = read(text=columns)
    if table.dialect.header == "no" and len(table.header) == len(columns):  # nothing but the text
        columns = table.header
        table = read(text=columns)
    for note in table.notes:
        warn_once(note)
    return texts_of(table, columns)
