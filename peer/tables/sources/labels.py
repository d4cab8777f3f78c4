"""The labels of a table's rows: which task they suggest, and the number of each class."""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from difflib import get_close_matches
from typing import NamedTuple

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import name_key, natural, printable, shown
from peer.data.dataset.classes import (
    MANY_CLASSES,
    MAX_CLASSES,
    ClassPlan,
    numbered,
    task_of_numbers,
)
from peer.data.dataset.dataset import Array
from peer.data.dataset.labels import one_spelling, positives
from peer.data.encoding.cells import canonical, first_padded, is_missing, is_numeric, whole
from peer.data.encoding.column import Column, distinct
from peer.errors import UserError
from peer.plan import Plan
from peer.plan.tables.data import MAX_NAME, TablePlan, Targets
from peer.tables.encoding.columns import as_numbers
from peer.tables.files.table import Table
from peer.tables.sources.mending import mending_option
from peer.tables.sources.tables import column_of

_BOUND = re.compile(r"[<>≤≥]=? *([+-]?(?:[0-9]*+\.)?[0-9]++)|([0-9]+) *\+")


class RowLabels(NamedTuple):
    """The labels of a table: `values` are places [m] in `names`, or numbers [m, labels].

    `present` [m] marks the rows that have a label. `strata` [m] are what a split keeps the shares
    of. `coded`: some names were numbers with a leading zero.
    """

    values: Array
    present: Array
    strata: Array
    names: tuple[str, ...] = ()
    coded: bool = False


def read_labels(
    table: Table, roles: TablePlan, targets: Targets, plan: Plan, *, named: bool = False
) -> RowLabels:
    """Return the labels of a table, and warn of rows without one. If they are `named` by folders,
    no word stands for a missing one. Raises UserError."""
    labels = _classes(table, roles, plan, named) if targets == "classes" else _numbers(table, roles)
    warn_of_absent(table, ~labels.present)
    return labels


def warn_of_absent(table: Table, is_absent: Array) -> None:
    """Warn of the rows [m] that have no label."""
    if len(absent := np.flatnonzero(is_absent)):
        count = "1 row" if len(absent) == 1 else f"{len(absent):,} rows"
        warn_once(f"{table.where(absent[0])}: no label; left out {count} without one")


def _numbers(table: Table, roles: TablePlan) -> RowLabels:
    if roles.positive:
        raise UserError("positive makes two classes, but the task takes numbers", "leave it out")
    parts = []
    for column in (column_of(table, name) for name in roles.labels):
        values, words = as_numbers(column, np.arange(len(table)))
        if column.kind == "date":
            raise UserError(f"{table.source}: the label {printable(column.name)!r} holds dates")
        if len(words):
            cell = printable(column.levels[column.values[words[0]]])
            raise UserError(
                f"{table.where(words[0])}: the label {cell!r} is not a number",
                bounds_hint(column.name, column.levels)
                or "correct it; names are labels of the task classification",
            )
        parts.append(values)
    y = np.stack(parts, axis=1)
    return RowLabels(y, ~np.isnan(y).any(axis=1), np.zeros(len(y), dtype=np.int64))


def _classes(table: Table, roles: TablePlan, plan: Plan, named: bool) -> RowLabels:
    column = column_of(table, roles.labels[0])
    cells, places = distinct(column, np.arange(len(table)))
    listed = set(map(canonical, (*(plan.class_names or ()), *roles.positive)))
    listed |= set(cells if named else ())
    if not any(map(is_numeric, cells)):
        # [choice] A frequent "none" among names is a class, as in none, mild, severe.
        counted = zip(cells, np.bincount(places), strict=True)
        listed |= {c for c, count in counted if c.lower() == "none" and count >= len(table) / 10}
    # A file that gives a code the label "None" means a class by it, however rare.
    coded_cells = table.value_labels.get(column.name, {}).values()
    listed |= {cell for cell in coded_cells if cell.lower() == "none"}
    if "+" in cells:
        listed.add("-")
    spelled = [None if is_missing(c) and c not in listed else canonical(c) for c in cells]
    # Numbers alone are places in the plan's list, even if it begins with "yes".
    if plan.describes_data and not all(map(is_numeric, filter(None, spelled))):
        frequent = [
            name for at in np.argsort(-np.bincount(places), kind="stable") if (name := spelled[at])
        ]
        alike = one_spelling(frequent, tuple(map(canonical, plan.class_names or ())))
        spelled = [name and alike[name] for name in spelled]
    names = tuple(sorted({name for name in spelled if name is not None}))
    number = {name: place for place, name in enumerate(names)}
    values = np.array([-1 if name is None else number[name] for name in spelled], int)[places]

    def where(place: int) -> str:
        return table.where(int(np.argmax(values == place)))

    coded = bool(first_padded(cells))
    if roles.positive:
        order = positives(names, roles.positive)
    else:
        # A plan with [table] or [task] takes a few numbers of any kind as names of classes.
        few = plan.describes_data and plan.classes is None
        few &= coded or len(names) <= MANY_CLASSES
        own = names if few or any(map(is_missing, names)) else None
        try:
            order, _ = numbered(names, where, ClassPlan(plan.classes, plan.class_names or own))
        except UserError as error:
            hint = error.hint or respelling_hint(roles.labels[0], names, plan.class_names or ())
            raise UserError(error.message, hint) from None
        if plan.class_names is None and plan.classes is None:
            _check_names(table.source, names)
    return RowLabels(values, values >= 0, np.append(order, 0)[values], names, coded)


def near(name: str, others: Collection[str]) -> str | None:
    """Return the only one of the `others` that a name seems to abbreviate, to spell out or to
    misspell. [choice] Another first letter or digit makes another word: atypical, type 2."""

    def marks(text: str) -> list[str]:
        return [name_key(text)[:1], *re.findall(r"\d+", text)]

    key, own = name_key(name), marks(name)
    keys = {name_key(other): other for other in others if marks(other) == own}
    found = [other for other in keys if other.startswith(key) or key.startswith(other)]
    found = found or get_close_matches(key, keys, cutoff=0.8)
    return keys[found[0]] if len(found) == 1 else None


def shift_of(own: Collection[str], absent: Collection[str]) -> int:
    """Return 1 or -1 if adding it to a site's numbers gives the one `absent` name and all but one
    of its own, as from 1, 2 to 0, 1; else 0."""
    numbers = sorted(value for name in own if (value := whole(name)) is not None)
    if len(numbers) < max(2, len(own)) or len(absent) != 1 or np.ptp(numbers) >= len(numbers):
        return 0
    return {str(numbers[0] - 1): -1, str(numbers[-1] + 1): 1}.get(min(absent), 0)


def recoding(
    column: str, odd: Sequence[str], own: Collection[str], listed: Sequence[str], site: str = ""
) -> str:
    """Return the option that gives the `odd` ones of a site's `own` names a `listed` spelling. It
    says NEW where nothing tells which."""
    absent = [name for name in listed if name not in own]
    if shift := shift_of(own, absent):
        pairs = [(name, str(int(name) + shift)) for name in sorted(own, key=natural)]
    else:
        only = absent[0] if len(odd) == len(absent) == 1 else "NEW"
        others = [name for name in listed if name not in odd]
        pairs = [(name, near(name, others) or only) for name in odd[:6]]
    return mending_option("recode", *((column, *pair) for pair in pairs), site=site)


def respelling_hint(column: str, own: Sequence[str], listed: Sequence[str], site: str = "") -> str:
    """Return what to do if those of a site's labels that are not `listed` are another spelling."""
    odd = [name for name in own if name not in listed]
    return "for another spelling of a class, add " + recoding(column, odd, own, listed, site)


def bounds_hint(column: str, cells: Sequence[str]) -> str:
    """Return what makes numbers of bounds such as <17 or 10+; "" where no cell is one."""
    rules = [
        (column, cell, found[1] or found[2]) for cell in cells if (found := _BOUND.fullmatch(cell))
    ]
    bounds = shown([rule[1] for rule in rules], 4)
    return f"make a number of {bounds}: " + mending_option("recode", *rules[:4]) if rules else ""


def _check_names(source: str, names: Sequence[str]) -> None:
    if len(names) > MAX_CLASSES or max(map(len, names), default=0) > MAX_NAME:
        raise UserError(f"{source}: the labels are free text, not classes", "name another column")


def task_of_labels(columns: Sequence[Column]) -> tuple[str, str]:
    """Return the task that the label's column in each table suggests, and the reason in words."""
    name = printable(columns[0].name)
    values = np.concatenate([as_numbers(c, np.arange(len(c.values)))[0] for c in columns])
    if 2 * sum(len(c.values) for c in columns if c.kind == "text") > len(values):
        return "classification", f"{name} holds names"
    return task_of_numbers(name, values, max(c.padded for c in columns))
