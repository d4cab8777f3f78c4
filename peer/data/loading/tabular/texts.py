"""Which columns of a table hold the text for a pretrained model, and each row's text."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import printable, shown
from peer.data.encoding.columns import distinct
from peer.data.sources.spec import encoded
from peer.data.sources.tables import column_of
from peer.data.tables.cells import is_missing
from peer.data.tables.table import Column, Table
from peer.errors import UserError
from peer.plan.tables.data import TablePlan

_WORDS = 3
"""[choice] Mean number of words from which a column holds sentences, not names or categories."""


def text_columns(table: Table, roles: TablePlan, known: Sequence[str] = ()) -> tuple[str, ...]:
    """Return the columns that the roles name, else those `known` from before, else the only one
    with text, or with sentences. Raises UserError where that is ambiguous."""
    names = roles.text or (known if all(map(table.find, known)) else ())
    if names:
        return tuple(column_of(table, name).name for name in names)
    others = (*roles.labels, roles.group, roles.split_column, *roles.omit)
    used = {column.name for name in others if name and (column := table.find(name))}
    free = [column for column in table.columns if column.name not in used | table.index]
    texts = [column for column in free if column.kind == "text"]
    found = [c.name for c in (texts if len(texts) == 1 else filter(_has_sentences, texts))]
    if len(found) != 1:
        choices = found or [column.name for column in texts]
        example = "|".join(encoded(printable(name)) for name in choices[:2]) or "COLUMN"
        raise UserError(
            f"{table.source}: which column holds the text? "
            + (f"It may be {shown(choices)}" if choices else "None has any"),
            f"name one, or several to join: #text={example}",
        )
    if unused := [column.name for column in free if column.name not in found]:
        warn_once(f"the model reads the column {printable(found[0])!r}, and not {shown(unused)}")
    return tuple(found)


def _has_sentences(column: Column) -> bool:
    words = np.array([len(level.split()) for level in column.levels])[column.values]
    return bool(words.any() and words[words > 0].mean() >= _WORDS)


def texts_of(table: Table, names: Sequence[str]) -> list[str]:
    """Return each row's text: its cells in these columns, joined by a blank. Raises UserError."""
    parts = []
    for name in names:
        cells, places = distinct(column_of(table, name), np.arange(len(table)))
        # A line's end within a cell depends on the system that saved the file.
        texts = ["" if is_missing(cell) else cell.replace("\r\n", "\n") for cell in cells]
        parts.append([texts[place] for place in places.tolist()])
    return [" ".join(filter(None, cells)) for cells in zip(*parts, strict=True)]
