"""Rows to predict: read as the training's were, and matched with the model's columns by name."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import name_key, natural, printable, shown
from peer.data.dataset.card import ModelCard
from peer.data.encoding.inputs import Matrix, as_they_are, cells_of, check_complete
from peer.data.sources.tables import categorical
from peer.data.tables.reading import from_frame, read_table
from peer.data.tables.table import Dialect, Table
from peer.errors import UserError


class Given(NamedTuple):
    """A person's options for a table to predict: the label's column, others to omit, and how the
    file is written."""

    label: str | None = None
    omit: Sequence[str] = ()
    separator: str | None = None
    dialect: Dialect = Dialect()


NOTHING_GIVEN = Given()


def read_cells(source: Any, card: ModelCard, given: Given = NOTHING_GIVEN) -> Matrix:
    """Return the rows of a file or a data frame as `cells_of` does: [m, the model's columns].

    Other columns are ignored. Raises UserError for a column that is missing or cannot be read.
    """
    features = card.schema.features
    encoding = None if features is None else card.encoding
    omitted = [name for name in (given.label, *given.omit) if name is not None]
    needed = set(map(name_key, features or ()))
    unused = [name for name in card.left_out if name_key(name) not in needed]
    options: dict[str, Any] = {
        "dialect": replace(given.dialect, separator=given.separator or given.dialect.separator),
        "text": categorical(encoding),
        "skip": (*omitted, *unused),
        "fallback": card.dialect or Dialect(),
    }
    read = partial(from_frame, source, "the inputs")
    if isinstance(source, Path):
        # Numbers among the expected names would be evidence of a file without a header.
        named = card.dialect is None or card.dialect.header != "no"
        expect = [name for name in features or () if not (named and name.isdecimal())]
        read = partial(read_table, source, expect=(*card.labels * named, *expect))
    table = read(**options)
    # pandas numbers nameless columns from 0, where ours count from 1.
    nameless = table.dialect.header == "no" or (
        all(map(str.isdecimal, table.header))
        and (not isinstance(source, Path) or "0" in table.header)
    )
    if nameless and card.dialect and card.dialect.header == "no":
        table = _by_position(read, table, card, options)
    for note in table.notes:
        warn_once(note)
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
            "--omit COLUMN leaves a column out",
        )
    rows, used = np.arange(len(table)), encoding or as_they_are(features or names)
    x = cells_of(table, rows, used)
    if encoding is None:
        check_complete(x, table, rows, used, "fill it in: this model knows no value for it")
    if features and (unknown := [name for name in names if name_key(name) not in needed]):
        warn_once(f"{table.source}: ignored {shown(unknown)}, which the model does not know")
    return x


def _by_position(
    read: Callable[..., Table], table: Table, card: ModelCard, options: dict[str, Any]
) -> Table:
    """Return a table without a header, numbered as in training: its label may be absent."""
    trained = sorted({*(card.schema.features or ()), *card.left_out}, key=natural)
    if sorted(table.header, key=natural) == trained:
        return table
    whole = len(table.header) == len(trained)
    names = [name for name in trained if whole or name not in card.labels]
    if len(table.header) != len(names):
        raise UserError(
            f"{table.source} has no header and {len(table.header)} columns",
            f"give it the {len(trained)} columns of the training, or all of them but the label",
        )
    now = dict(zip(names, sorted(table.header, key=natural), strict=True))
    moved = {key: [now[name] for name in options[key] if name in now] for key in ("text", "skip")}
    table = read(dialect=table.dialect, fallback=options["fallback"], **moved)
    before = {own: name for name, own in now.items()}
    columns = tuple(column._replace(name=before[column.name]) for column in table.columns)
    return replace(table, header=tuple(names), columns=columns)
