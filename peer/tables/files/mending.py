"""Applies a site's rules: values are replaced before a column gets its type, so that numbers may
become words and words numbers. Units and names change afterwards."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from math import isnan, nan

import numpy as np
import numpy.typing as npt

from peer.base.names import printable
from peer.data.encoding.cells import Exact, clean, is_missing, is_numeric, written
from peer.data.encoding.column import Column
from peer.errors import UserError
from peer.tables.files import spellings
from peer.tables.files.options import Options
from peer.tables.files.rules import (
    Rule,
    factor_and_offset,
    for_site,
    names_of_file,
    options_text,
    with_rules,
)
from peer.tables.files.table import Table

Mask = npt.NDArray[np.bool_]
NO_MATCH = ": no cell matches"


def recoded(raw: Table, options: Options) -> Table:
    """Return a table of raw text with the replacements of recode and missing, made all at once."""
    columns = {column.name: column for column in raw.columns}
    changes: dict[str, list[tuple[Mask, str]]] = {}
    notes = list(options.mending.notes)
    known: dict[str, list[object]] = {}
    for rule, names in options.mending.columns:
        if rule.key == "convert" or not (rows := _rows(raw, rule, options)).any():
            continue
        old, new = (*rule.parts, "")[:2]
        read = [columns[name] for name in names if name in columns]
        for column in read:
            if column.name not in known:
                known[column.name] = [_meaning(cell, options) for cell in column.levels]
        hits = [(c.name, rows & _holds(c, known[c.name], old)) for c in read]
        for name, found in hits:
            # A replacement rounds all of a column's times. Under noise no row may set that off.
            if found.any() or options.fixed_kind(name):
                changes.setdefault(name, []).append((found, new))
        if read and not any(found.any() for _, found in hits) and not rule.stored:
            notes.append(f"{raw.source}{NO_MATCH} " + options_text([rule]))
    columns |= {name: _replaced(columns[name], own) for name, own in changes.items()}
    return replace(raw, columns=tuple(columns.values()), notes=(*notes, *raw.notes))


def converted(table: Table, options: Options) -> Table:
    """Return a typed table in its new units and names. Raises UserError."""
    mending = options.mending
    before = {column.name: column for column in table.columns}
    columns = dict(before)
    for rule, names in () if options.verbatim else mending.columns:
        if rule.key == "convert" and (rows := _rows(table, rule, options)).any():
            for name in filter(before.__contains__, names):
                columns[name] = _scaled(before[name], columns[name], rule, rows, table.source)
    new = mending.names
    return replace(
        table,
        header=tuple(new[name] for name in table.header),
        columns=tuple(c if new[n] == n else c._replace(name=new[n]) for n, c in columns.items()),
        index=frozenset(name for name in table.index if new[name] == name),
        dialect=with_rules(table.dialect, mending.rules),
    )


def _rows(table: Table, rule: Rule, options: Options) -> Mask:
    """Return the rows [m] that a rule holds for."""
    if for_site([rule], names_of_file(table.source)):
        return np.ones(len(table), bool)
    named = (c for c in table.columns if c.name in options.sites and c.kind == "text")
    if (column := next(named, None)) is None:
        return np.zeros(len(table), bool)
    return np.isin(
        column.values, [at for at, c in enumerate(column.levels) if for_site([rule], [c])]
    )


def _meaning(cell: str, options: Options | None = None) -> object:
    """Return what cells are compared by: 1.0 is 1, and only short codes have a letter case."""
    numbers = spellings.number(cell)
    if options is not None and options.dialect.decimal == "comma":
        numbers = numbers[::-1]
    for kind, readings in (("number", numbers), ("date", spellings.date(cell))):
        if not isnan(value := next((own for own in readings if not isnan(own)), nan)):
            return kind, value
    return text if len(text := clean(cell)) <= 2 else text.casefold()


def _holds(column: Column, meanings: Sequence[object], cell: str) -> Mask:
    """Return the rows [m] that hold a cell. The empty one stands for every missing value."""
    wanted = _meaning(cell)
    if column.kind == "text":
        levels = [own == wanted for own in meanings] if cell else [*map(is_missing, column.levels)]
        return np.array(levels, bool).take(column.values)
    if not isinstance(wanted, tuple) or wanted[0] != column.kind:
        return np.zeros(len(column.values), bool) if cell else np.isnan(column.values)
    # A typed format may have stored -99.9 in 32 bits.
    value = wanted[1]
    return np.isin(column.values, [value, float(np.float32(value)) if value % 1 > 0 else value])


def _replaced(column: Column, changes: Sequence[tuple[Mask, str]]) -> Column:
    if column.kind != "text":
        if not any(new for _, new in changes):
            gone = np.logical_or.reduce([rows for rows, _ in changes])
            return column._replace(values=np.where(gone, np.nan, column.values))
        values, places = np.unique(column.values, return_inverse=True)
        cells = values.tolist()
        if column.kind == "date":
            cells = np.rint(values * spellings.DAY).astype("datetime64[s]").tolist()
        column = Column(column.name, "text", places, tuple(map(written, cells)))
    codes, levels = column.values.copy(), list(column.levels)
    for rows, new in changes:
        codes[rows] = len(levels)
        levels.append(Exact(new) if is_numeric(new) and "." in new else new)
    return text_column(column.name, codes, levels)


def text_column(name: str, codes: npt.NDArray[np.integer], levels: Sequence[str]) -> Column:
    """Return a column of text in which each level occurs, and occurs once."""
    kept: dict[str, int] = {}
    counts = np.bincount(codes, minlength=len(levels))
    places = [
        kept.setdefault(c, len(kept)) if n else 0 for c, n in zip(levels, counts, strict=True)
    ]
    return Column(name, "text", np.array(places, np.int32)[codes], tuple(kept))


def _scaled(source: Column, target: Column, rule: Rule, rows: Mask, file: str) -> Column:
    """Return `target` with the converted numbers of `source` in some rows [m]."""
    factor, offset = factor_and_offset(rule)
    numbers = source.values
    if source.kind == "text":
        numbers = np.array([float(cell) if is_numeric(cell) else nan for cell in source.levels])
    is_words = np.isnan(numbers).all() and not all(map(is_missing, source.levels))
    with np.errstate(over="ignore"):
        numbers = numbers * factor + offset
    if source.kind == "date" or is_words or (np.abs(numbers) > spellings.LARGEST).any():
        raise UserError(
            f"{file}: the column {printable(source.name)!r} has no numbers that "
            + options_text([rule])
            + " can convert",
            "it converts numbers, not words or dates, and to at most 3.4e38",
        )
    if source.kind == "number":
        return target._replace(values=np.where(rows, numbers, target.values))
    pairs = zip(source.levels, numbers.tolist(), strict=True)
    levels = [cell if isnan(number) else f"{number:.12g}" for cell, number in pairs]
    codes = np.where(rows, source.values + len(target.levels), target.values)
    return text_column(source.name, codes, (*target.levels, *levels))
