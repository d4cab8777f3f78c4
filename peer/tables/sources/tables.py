"""Tables as a source of samples: which files or data frames, and which column has which role."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from difflib import get_close_matches
from functools import partial, reduce
from typing import Any, NamedTuple

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import name_key, printable, shown
from peer.data.dataset.dialect import DIALECT, Dialect
from peer.data.encoding.cells import is_missing
from peer.data.encoding.column import Column, distinct, is_yes_no
from peer.data.sources.spec import SPLITTING, Request, fraction, listed, named_by
from peer.errors import UserError
from peer.plan.tables.data import MAX_NAME, Encoding, TablePlan
from peer.tables.encoding.columns import as_numbers
from peer.tables.files.mending import NO_MATCH
from peer.tables.files.reading import from_frame, named_files, read_table
from peer.tables.files.rules import rules_of, with_rules
from peer.tables.files.table import Table, ValueLabels
from peer.tables.sources.by_cell import CellReader
from peer.tables.sources.mending import check_sites, mending_option
from peer.tables.sources.omitted import Read, with_omitted
from peer.tables.sources.roles import check_roles, roles_in, skipped
from peer.wording import either, option

_LABEL, _SIDE = "(label)", "(side)"
"""Columns that are added to a data frame whose labels and test rows come apart from it."""


class Tables(NamedTuple):
    """What a source of tables has read. `frames`: they were data frames, whose order of columns
    is the user's. `images`: their text is the path of an image. `named`: each table's `source` is
    the name of its site, and no path."""

    tables: tuple[Table, ...]
    roles: TablePlan
    frames: bool = False
    images: bool = False
    named: bool = False


def read_tables(request: Request, *, quiet: bool = False) -> Tables:
    """Read the files of a spec, in any format of `read_table`.

    Unless `quiet`, warns of what was skipped. Raises UserError.
    """
    roles = roles_in(request)
    expect = (*roles.labels, *roles.text, *filter(None, (roles.group, roles.split_column)))
    answers = yes_or_no(request.encoding)
    # Beside sites that write 0 and 1, yes and no are numbers in the encoding. A model that has
    # learned them from their labels must not get their codes after a restart.
    for name, cells in (request.codes or {}).items():
        if is_yes_no([cell for cell in cells.values() if not is_missing(cell)]):
            answers.append(name)
    # A quiet look, which finds the task, must see that labels have names.
    numbers = [name for name in quantities(request.encoding) if name not in answers]
    numbers += () if quiet or request.targets == "classes" else roles.labels
    reading = _reading(request, roles)
    reading.update(expect=expect, numbers=numbers, answers=answers)
    reads = [partial(read_table, path, **reading) for path in named_files(request.parts)]
    tables = _read(reads, request, roles, quiet=quiet)
    if quiet:
        tables = [replace(table, notes=()) for table in tables]
    return Tables(_checked(tables, request, roles), roles)


def read_frames(request: Request, frames: Sequence[Any], labels: Sequence[Any] = ()) -> Tables:
    """Read a data frame, or one to train and one to test. `labels` are an array [m] or [m, labels]
    for each, unless a column holds them. Raises UserError."""
    roles = roles_in(request)
    reading = _reading(request, roles)
    reads = [partial(from_frame, frame, request.text, **reading) for frame in frames]
    tables = _read(reads, request, roles)
    for place, y in enumerate(labels):
        table, count = tables[place], len(frames[place])
        if y.ndim not in (1, 2) or len(y) != count or not y.size:
            raise UserError(f"{request.text}: {count} inputs, but labels of shape {y.shape}")
        parts = y.reshape(count, -1).T
        names = tuple(f"(label {at + 1})" if len(parts) > 1 else _LABEL for at in range(len(parts)))
        added = {name: part.tolist() for name, part in zip(names, parts, strict=True)}
        added[_SIDE] = [("train", "test")[place]] * count
        text = names if request.targets == "classes" else ()
        if request.by_cell:
            retype = CellReader(request, TablePlan(label=names, split_column=_SIDE))
            dialect = Dialect(decimal=request.options.get("decimal"))
            own = from_frame(added, request.text, dialect, text=text, retype=retype)
        else:
            own = from_frame(added, request.text, text=text)
        # Empty rows of the frame were skipped.
        columns = own.take(np.flatnonzero(np.isin(own.places, table.places))).columns
        columns = columns if len(frames) == 2 else columns[:-1]
        header = (*table.header, *(column.name for column in columns))
        tables[place] = replace(table, columns=(*table.columns, *columns), header=header)
        side = _SIDE if len(frames) == 2 else roles.split_column
        roles = roles.model_copy(update={"label": names, "split_column": side})
    return Tables((joined(_checked(tables, request, roles)),), roles, frames=True)


def read_site_frames(
    request: Request, sites: Mapping[str, Sequence[Any]], *, quiet: bool = False
) -> Tables:
    """Read the frame of each site, or its two frames to train and to test, with a label column.

    Unless `quiet`, warns of what was skipped. Raises UserError.
    """
    roles = roles_in(request)
    has_sides = any(len(frames) == 2 for frames in sites.values())
    if has_sides and (roles.test or roles.split_column or roles.split_by_time):
        raise UserError(
            "data has test frames of its own", "leave out test, split_column and split_by_time"
        )
    tables = []
    for name, frames in sites.items():
        reads = [partial(from_frame, frame, name, **_reading(request, roles)) for frame in frames]
        parts = _read(reads, request, roles, quiet=quiet)
        notes = () if quiet else tuple(note for part in parts for note in part.notes)
        table = replace(joined(parts), source=name, notes=notes)
        if isinstance(table, JoinedTable):
            side = Column(_SIDE, "text", table.owners.astype(np.int32), ("train", "test"))
            table = replace(table, columns=(*table.columns, side), header=(*table.header, _SIDE))
        tables.append(table)
    if has_sides:
        roles = roles.model_copy(update={"split_column": _SIDE})
    return Tables(_checked(tables, request, roles), roles, named=True)


def own_roles(request: Request, **columns: Any) -> TablePlan:
    """Return the roles in a table that panmesh has made of other files, with the request's
    split."""
    test = fraction(request.options.get("test"))
    if columns.get("split_column") is None:
        test = test or request.roles.test
    elif test is not None:
        raise UserError(f"{request.text} has a test set of its own", "leave out test=")
    return TablePlan(test=test, train_rows=request.roles.train_rows, **columns)


def categorical(encoding: Encoding | None) -> list[str]:
    """Return the columns that an encoding takes as text, whatever they look like."""
    return [column.name for column in encoding.columns if column.categories] if encoding else []


def quantities(encoding: Encoding | None) -> list[str]:
    """Return the columns that an encoding takes as numbers, whatever labels their values have."""
    return [own.name for own in encoding.columns if own.kind == "number"] if encoding else []


def yes_or_no(encoding: Encoding | None) -> list[str]:
    """Return the columns that an encoding takes as yes or no, whatever codes stand for these."""
    return [own.name for own in encoding.columns if own.kind == "yes-no"] if encoding else []


def _given(request: Request) -> Dialect:
    return Dialect(**{key: request.options.get(key) for key in DIALECT})


def _reading(request: Request, roles: TablePlan) -> dict[str, Any]:
    """Return the arguments of the readers."""
    labels = roles.labels if request.targets == "classes" else ()
    text = (*labels, *roles.text, *roles.categorical)
    text += tuple(filter(None, (roles.group, roles.subject, roles.split_column)))
    return {
        "dialect": _given(request),
        "fallback": with_rules(Dialect(), rules_of(request.stored or Dialect())),
        "sites": [roles.group] if roles.group else [],
        "text": (*text, *categorical(request.encoding)),
        "skip": skipped(request, roles),
        "retype": CellReader(request, roles) if request.by_cell else None,
    }


def _read(
    reads: Sequence[Read], request: Request, roles: TablePlan, *, quiet: bool = False
) -> list[Table]:
    """Return the tables. Under noise, no row may decide by which column the others are split."""
    tables = [read() for read in reads]
    if quiet or request.by_cell or request.infers_task:
        return tables
    return with_omitted(tables, reads, skipped(request, roles))


def _tell_notes(tables: Sequence[Table]) -> None:
    """Warn of what was found in reading. A rule for all sites need match a cell at only one."""
    notes = [(note, note.removeprefix(own.source)) for own in tables for note in own.notes]
    counts = Counter(text for _, text in notes)
    for note, text in notes:
        if not text.startswith(NO_MATCH) or counts[text] == len(tables) or "@" in text:
            warn_once(note)


def _checked(tables: Sequence[Table], request: Request, roles: TablePlan) -> tuple[Table, ...]:
    """Return the tables. Raises UserError for a column with a role that is not there."""
    for table in tables:
        check_roles(table, request, roles)
    if both := set(roles.omit) & set(roles.labels):
        raise UserError(f"the column {printable(both.pop())!r} is omitted, and used")
    if len(roles.labels) > 1 and request.targets != "numbers":
        raise UserError(
            f"{request.text}: this task takes one label", "only a custom task takes several"
        )
    if roles.text and not request.pretrained:
        raise UserError(
            f"{request.text}: only a pretrained model reads text", 'give the plan model = "hf:NAME"'
        )
    check_sites(_given(request), tables, roles.group)
    # A device's own file need not have the column that the plan's sites were found by.
    keys = [key for key in ("label", *SPLITTING) if key != "group" or key in request.options]
    needed = [(key, name) for key in keys for name in named_by(roles, key) if name]
    _tell_notes(tables)
    for table in tables:
        if request.labelled and not roles.labels:
            raise UserError(
                f"{table.source}: which column is the label?",
                "add " + option("label", "COLUMN") + "; " + _has(table),
            )
        if max(map(len, table.header)) > MAX_NAME:
            raise UserError(f"{table.source}: a column's name has over {MAX_NAME} characters")
        for role, name in needed:
            is_planned = name in named_by(request.roles, "label", *SPLITTING)
            column_of(table, name, role=role, may_rename=is_planned or name in roles.labels)
    _check_listed(tables, request, roles)
    return tuple(tables)


def _check_listed(tables: Sequence[Table], request: Request, roles: TablePlan) -> None:
    """Raise UserError for an absent column that the owner lists, and warn of one of the plan."""
    for role in ("omit", "keep", "categorical"):
        given = getattr(roles, role) if role in request.options else ()
        planned = () if given else getattr(roles, role)
        if role == "omit":
            given, planned = listed(request.options, "omit"), request.roles.omit
        if names := (*given, *planned):
            there = {name_key(name) for table in tables for name in table.header}
            for name in (name for name in names if name_key(name) not in there):
                if name in given and there.issuperset(map(name_key, name.split(","))):
                    meant = [printable(part.strip()) for part in name.split(",")]
                    raise UserError(
                        f"{tables[0].source} has no column {printable(name)!r}",
                        either("put | between", python="list")
                        + " several columns: "
                        + option(role, meant),
                        option=role,
                        value=name,
                    )
                if name in given:
                    column_of(tables[0], name, role=role)
                warn_once(f"{tables[0].source} has no column {printable(name)!r} (table.{role})")


def column_of(
    table: Table, name: str, *, role: str | None = None, may_rename: bool = False
) -> Column:
    """Return a column by its name. Raises UserError where there is none; if the owner `may_rename`
    a column to a name that others use, the hint gives the rule. The error blames the `role`."""
    if (column := table.find(name)) is None:
        near = get_close_matches(name, table.header[:10_000], 1, cutoff=0.7)
        hint = f"is it {printable(near[0])!r}? " + _has(table) if near else _has(table)
        if may_rename:
            rule = mending_option("rename", (near[0] if near else "COLUMN", name))
            hint += "; if it has another name here, add " + rule
        raise UserError(
            f"{table.source} has no column {printable(name)!r}", hint, option=role, value=name
        )
    return column


def _has(table: Table) -> str:
    if table.dialect.header == "no":
        return (
            f"it has no header, so its columns are 1 to {len(table.header)} (else "
            + option("header", True)
            + ")"
        )
    return f"its columns are {shown(table.header)}"


@dataclass(frozen=True)
class JoinedTable(Table):
    """The rows of several tables. `owners` [m] is the place of each row's file in `sources`."""

    sources: tuple[str, ...] = ()
    owners: Any = None

    def where(self, row: int) -> str:
        """Return where a row, from 0, was read, for people."""
        return f"{self.sources[self.owners[row]]}, {self.unit} {self.places[row]}"


def joined(tables: Sequence[Table]) -> Table:
    """Return the rows of all tables in one. Raises UserError unless they have the same columns."""
    first, *others = tables
    if not others:
        return first
    for one, other in (pair for table in others for pair in ((first, table), (table, first))):
        for column in one.columns:
            if column.name not in one.index and other.find(column.name) is None:
                raise UserError(
                    f"{other.source} has no column {printable(column.name)!r}, {one.source} has",
                    "files that are read together have the same columns",
                )
    own = [set(rules_of(table.dialect)) for table in others]
    common = [rule for rule in rules_of(first.dialect) if all(rule in rules for rules in own)]
    return JoinedTable(
        f"{first.source} and {len(others)} more",
        tuple(dict.fromkeys(name for table in tables for name in table.header)),
        tuple(
            _joined_column([column_of(table, column.name) for table in tables])
            for column in first.columns
            if column.name not in first.index
        ),
        np.concatenate([table.places for table in tables]),
        first.unit,
        reduce(frozenset.union, (table.index for table in tables)),
        with_rules(first.dialect, common),
        value_labels=_joined_labels(tables),
        site_labels={
            site: _joined_labels(tables, site) for table in tables for site in table.site_labels
        },
        sources=tuple(table.source for table in tables),
        owners=np.repeat(np.arange(len(tables)), [len(table) for table in tables]),
    )


def _joined_labels(tables: Sequence[Table], site: str = "") -> ValueLabels:
    """Return the value labels of all tables, without the codes whose meaning differs among them."""
    meanings: dict[tuple[str, str], set[str]] = {}
    for table in tables:
        for name, cells in table.site_labels.get(site, table.value_labels).items():
            if column := tables[0].find(name):
                for code, cell in cells.items():
                    meanings.setdefault((column.name, code), set()).add(cell)
    labels: dict[str, dict[str, str]] = {}
    for (name, code), found in meanings.items():
        if len({cell.casefold() for cell in found}) == 1:
            labels.setdefault(name, {})[code] = min(found)
    return labels


def _joined_column(parts: Sequence[Column]) -> Column:
    name = parts[0].name
    kinds = {p.kind for p in parts if p.kind == "text" or not np.isnan(p.values).all()}
    if "date" in kinds and len(kinds) > 1:
        raise UserError(
            f"the column {printable(name)!r} holds dates in some files only",
            "correct it, or leave it out: " + option("omit", printable(name)),
        )
    if "text" not in kinds:
        values, padded = np.concatenate([p.values for p in parts]), max(p.padded for p in parts)
        return Column(name, min(kinds, default="number"), values, (), padded)
    if "number" in kinds:
        each, words = zip(*(as_numbers(p, np.arange(len(p.values))) for p in parts), strict=True)
        if (count := sum(map(len, words))) <= sum(map(len, each)) // 10:
            if count:
                warn_once(
                    f"{count} words among the numbers of {printable(name)!r} count as missing"
                )
            return Column(name, "number", np.concatenate(each))
    levels: dict[str, int] = {}
    codes = []
    for part in parts:
        cells, places = distinct(part, np.arange(len(part.values)))
        codes.append(np.array([levels.setdefault(c, len(levels)) for c in cells], "i4")[places])
    return Column(name, "text", np.concatenate(codes), tuple(levels))
