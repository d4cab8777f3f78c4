"""Odd rows to predict: empty ones get a note, and unknown codes of yes and no are refused."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import replace
from typing import Any

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import name_key, printable, shown
from peer.data.dataset.card import ModelCard, SiteTable
from peer.data.dataset.dataset import Array
from peer.data.encoding.cells import is_numeric
from peer.data.encoding.column import Column, category_name, distinct, is_yes_no, truth_of
from peer.errors import UserError
from peer.tables.encoding.columns import as_numbers
from peer.tables.files.table import Table
from peer.tables.sources.mending import mending_option
from peer.wording import either

_takes_any: ContextVar[bool] = ContextVar("takes_any_rows", default=False)


@contextmanager
def any_rows() -> Iterator[None]:
    """Take unknown codes and empty rows without a word in the block. That is for a site's own
    rows, which it has not asked about."""
    token = _takes_any.set(True)
    try:
        yield
    finally:
        _takes_any.reset(token)


def columns_of_rows(rows: Sequence[Mapping[Any, Any]], card: ModelCard) -> dict[Any, list[Any]]:
    """Return rows as lists by column. Each row may spell a name in its own way, as it may alone.
    Warns of a model's column that only some rows name."""
    spellings: dict[str, list[Any]] = defaultdict(list)
    for name in dict.fromkeys(name for row in rows for name in row):
        spellings[name_key(str(name))].append(name)
    taken = Counter(map(name_key, set(card.columns)))
    columns: dict[Any, list[Any]] = {}
    for key, names in spellings.items():
        given = [[name for name in names if name in row] for row in rows]
        if taken[key] > 1 or max(map(len, given)) > 1:  # they are different columns
            columns |= {name: [row.get(name) for row in rows] for name in names}
            continue
        pairs = zip(rows, given, strict=True)
        columns[names[0]] = [row[own[0]] if own else None for row, own in pairs]
        if taken[key] and [] in given:
            warn_once(
                f"the inputs, row {given.index([]) + 1} has no {printable(str(names[0]))!r}, which "
                "counts as missing; write null or None for a value that is not known"
            )
    return columns


def warn_of_empty_rows(cells: Array, where: Callable[[int], str]) -> None:
    """Warn of rows of cells [m, columns] without any value. `where` names a row."""
    empty = np.flatnonzero(np.isnan(cells).all(axis=1))
    if len(empty) and not _takes_any.get():
        others = f", nor have {len(empty) - 1:,} other rows" * (len(empty) > 1)
        warn_once(
            f"{where(int(empty[0]))} has no value in any of the model's columns{others}; all such "
            "rows get the same prediction"
        )


def check_answers(cells: Array, card: ModelCard, where: Callable[[int], str]) -> None:
    """Raise UserError for a number other than 0 and 1 in a yes-or-no column of cells [m, c]."""
    columns = card.cells.columns if card.cells else ()
    for column, values in zip(columns, cells.T, strict=False):
        if column.kind == "yes-no" and _is_strict(column.name, card):
            odd = np.flatnonzero(~np.isnan(values) & (values != 0) & (values != 1))
            if len(odd):
                raise _unknown_answer(where(int(odd[0])), column.name, f"{values[odd[0]]:g}", {})


def decoded(table: Table, card: ModelCard) -> Table:
    """Return a table whose codes are the value labels that the training's file gave them.

    Raises UserError for a number in a yes-or-no column that is neither an answer nor such a code.
    """
    site = card.site or SiteTable()
    changed = {}
    for wanted in card.cells.columns if card.cells else ():
        column = table.find(wanted.name)
        if column is None or column.kind == "date":
            continue
        codes = site.codes.get(wanted.name, {})
        if wanted.kind == "yes-no" and _is_strict(wanted.name, card):
            _check_answer_cells(table, column, codes)
        elif wanted.kind == "number" and column.kind == "text":
            _warn_of_letters(table, column)
        if codes:
            changed[column.name] = _labelled(column, codes)
    columns = tuple(changed.get(column.name, column) for column in table.columns)
    return replace(table, columns=columns) if changed else table


def _is_strict(name: str, card: ModelCard) -> bool:
    """Tell whether a yes-or-no column takes no other number. A site that has trained with other
    values in it was told so then, and its own models have learned them."""
    if _takes_any.get():
        return False
    # A site may have only Y and N in a column in which the federation knows further categories.
    if card.cells and any(c.name == name and c.kind != "yes-no" for c in card.cells.columns):
        return False
    if card.site is not None:
        return name not in card.site.ranges
    own = card.own.own.columns if card.own else ()
    return not any(c.name == name and c.kind != "yes-no" and c.centre >= 1 for c in own)


def _labelled(column: Column, codes: Mapping[str, str]) -> Column:
    cells, places = distinct(column, np.arange(len(column.values)))
    labels = set(codes.values())
    # Where a label is a number itself, such as the 2 of "2 children", the label counts.
    levels = [c if c in labels else codes.get(category_name(c) or "", c) for c in cells]
    return Column(column.name, "text", places.astype(np.int32), tuple(levels))


def _check_answer_cells(table: Table, column: Column, codes: Mapping[str, str]) -> None:
    known = {"0", "1"}
    # Where 1 is the code of No, a 0 shows that the rows have other codes than the training's.
    if any(is_yes_no([label]) and truth_of(label) != c for c, label in codes.items() if c in known):
        known = set()
    cells, places = distinct(column, np.arange(len(table)))
    for place, cell in enumerate(cells):
        name = category_name(cell)
        # A word counts as missing, with a note by `cells_of`. A number would count as an answer.
        if name is not None and is_numeric(cell) and name not in known and name not in codes:
            row = int(np.argmax(places == place))
            raise _unknown_answer(table.where(row), column.name, cell, codes)


def _unknown_answer(where: str, name: str, cell: str, codes: Mapping[str, str]) -> UserError:
    meanings = [f"{code} for {label}" for code, label in codes.items() if label]
    option = mending_option("recode", (name, cell, "ANSWER"))
    return UserError(
        f"{where}: {printable(cell)!r} in column {printable(name)!r} is neither yes nor no",
        f"write yes or no, or {shown(meanings or ['1 for yes', '0 for no'])}, or leave the cell "
        "empty" + either("; " + option + " translates a file's code", rows=""),
    )


def _warn_of_letters(table: Table, column: Column) -> None:
    """Warn of a letter in a column of numbers that counts as yes or no: F may mean female."""
    rows = np.arange(len(table))
    cells, places = distinct(column, rows)
    numbers = as_numbers(column, rows)[0]
    for place, cell in enumerate(cells):
        if len(cell) == 1 and is_yes_no([cell]):
            row = int(np.argmax(places == place))
            meaning = "true or yes" if numbers[row] else "false or no"
            warn_once(
                f"{table.where(row)}: {cell!r} in column {printable(column.name)!r}, which holds "
                f"numbers, is read as {numbers[row]:g} ({meaning}); if it means something else, "
                "write the number that the training's table has for it"
            )
            return
