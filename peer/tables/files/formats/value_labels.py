"""The value labels of SPSS, Stata and SAS: which columns take them, and what each code becomes."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt

from peer.base.names import printable
from peer.data.encoding.cells import YES_NO_PAIRS, canonical, clean, is_missing, is_numeric, written
from peer.data.encoding.column import Column
from peer.tables.files.columns import typed
from peer.tables.files.mending import converted
from peer.tables.files.options import Options
from peer.tables.files.rules import Rule, options_text
from peer.tables.files.spellings import is_value
from peer.tables.files.table import Table, ValueLabels

_NO_ANSWER = re.compile(
    r"(?i)refus|don.?t know|not (know|appl|ask|answ|stated)|unknown|no (answer|resp)|missing|^n/?a$"
    r"|keine angabe|wei(ß|ss) nicht|unbekannt"
)


class Declared(NamedTuple):
    """What a file says of a column: the label of each code, the level of measurement (nominal,
    ordinal, scale or unknown), and the ranges of missing codes, each with its `lo` and `hi`."""

    labels: Mapping[Any, str]
    level: str = "unknown"
    missing: Sequence[Mapping[str, Any]] = ()


class Labelled(NamedTuple):
    """A column's `values` [m], and the raw cell of each code that is replaced. With `is_text`, the
    cells must not be read as numbers, among which a word would count as missing."""

    values: npt.NDArray[Any]
    cells: dict[str, str]
    is_text: bool
    notes: list[str]


def labelled(values: npt.NDArray[Any], declared: Declared, name: str, options: Options) -> Labelled:
    """Return a column [m] with its value labels, unless it is a quantity of which only some values
    have one, such as the ends of a scale. A code that a rule names stays, so that it matches.

    `options` are fitted to the file's header, in which the column is called `name`.
    """
    codes, places = np.unique(values, return_inverse=True)
    cells = [canonical(written(code)) for code in codes]
    rows = {cell: int(n) for cell, n in zip(cells, np.bincount(places), strict=True) if cell}
    labels, gaps = _valid_labels(declared)
    rules = [rule for rule, names in options.mending.columns if name in names]
    ruled = {canonical(rule.parts[0]).casefold() for rule in rules if rule.key != "convert"}
    bare = [cell for cell in rows if cell not in labels and cell.casefold() not in ruled]
    if values.dtype.kind == "O" or name in options.text:
        are_categories = True
    elif name in options.numbers:
        are_categories = False
    else:
        seen = None if options.fixed_kind(name) else bare
        are_categories = _are_categories(
            labels, seen, declared.level, is_yes_no=name in options.answers
        )
    replaced = {
        code: code if code.casefold() in ruled else label
        for code, label in labels.items()
        if are_categories or label.casefold() in ruled
    }
    notes = [
        note
        for code, label in labels.items()
        if code in rows and name not in options.skip
        if ruled.isdisjoint((code.casefold(), label.casefold()))
        if (note := _note(name, code, label, rows[code], is_replaced=code in replaced))
    ]
    notes = [f"{options.source}: " + note for note in notes]
    if not replaced:
        return Labelled(values, {}, False, notes)
    names = [replaced.get(cell, written(code)) for cell, code in zip(cells, codes, strict=True)]
    # A recode may turn words into numbers, so then the cells decide.
    is_text = (
        are_categories
        and not any(rule.key == "recode" for rule in rules)
        and not all(is_value(cell) or _is_gap(cell) for cell in replaced.values())
    )
    return Labelled(np.array(names, object)[places], replaced | gaps, is_text, notes)


def _valid_labels(declared: Declared) -> tuple[dict[str, str], dict[str, str]]:
    """Return the label of each valid code, and an empty cell for each labelled missing one."""
    labels = {}
    gaps = {}
    for code, label in declared.labels.items():
        cell = canonical(written(code))
        alike = (
            own for own in declared.missing if isinstance(own["lo"], str) == isinstance(code, str)
        )
        if any(own["lo"] <= code <= own["hi"] for own in alike):
            gaps[cell] = ""
        elif cell and clean(label) not in ("", cell):
            labels[cell] = clean(label)
    return labels, gaps


def _is_gap(label: str) -> bool:
    """Tell whether a label makes a cell missing. The encoding takes "None" as a category."""
    return is_missing(label) and label.casefold() != "none"


def _are_categories(
    labels: Mapping[str, str], bare: Collection[str] | None, level: str, *, is_yes_no: bool
) -> bool:
    """Tell whether the codes of a column of numbers stand for categories.

    `bare` are its distinct codes without a label, or None under noise, where the rows have no say.
    How often a code occurs must not matter, or sites would differ. `is_yes_no`: the encoding takes
    the column as yes or no.
    """
    # Stata's tagged codes, such as .a, are no numbers.
    answers = {
        float(code): label
        for code, label in labels.items()
        if is_numeric(code) and not _NO_ANSWER.search(label)
    }
    words = [label for label in answers.values() if not is_numeric(label)]
    said = {label.casefold() for label in answers.values() if not _is_gap(label)}
    if is_yes_no:
        # A lone label such as 1 = Smoker only explains a column of 0 and 1.
        return len(answers) > 1 or any(said.intersection(pair) for pair in YES_NO_PAIRS)
    if len(answers) < 2 or (words and all(map(is_missing, words)) and len(words) < len(answers)):
        return False  # a count with a name for its 0, or amounts among which "None" would be a gap
    lowest = min(answers)
    highest = max(answers)
    between = [code for code in bare or () if lowest < float(code) < highest]
    is_rating = len(answers) == 2 and bool(between)  # only the ends of its scale have labels
    if level == "nominal" or (said in map(set, YES_NO_PAIRS) and not is_rating):
        return True
    if bare is None:
        # Two words may be the ends of a rating scale, which only the rows could show.
        return level != "scale" and (len(answers) > 2 or not words)
    if level == "scale":
        # [choice] Scale is also SPSS's default, and two named values are no scale.
        return not bare and sum(not _is_gap(label) for label in answers.values()) == 2
    return not is_rating and 2 * len(bare) <= len(answers)  # [choice] a few codes may be slips


def _note(name: str, code: str, label: str, count: int, *, is_replaced: bool) -> str | None:
    """Return what the user is told of a code in `count` cells, if its label may mislead."""
    found = (
        f"{code} in column {printable(name)!r} is labelled {printable(label)!r} ({count:,} cells)"
    )
    if not is_replaced and _NO_ANSWER.search(label):
        remedy = options_text([Rule("missing", name, (code,))])
        return f"{found}, but counts as a number; " + remedy + " makes it missing"
    if is_replaced and _is_gap(label):
        remedy = options_text([Rule("recode", name, (code, "NAME"))])
        return f"{found}, which counts as missing; if it is an answer, " + remedy + " keeps it"
    return None


def with_value_labels(table: Table, cells: ValueLabels, options: Options) -> Table:
    """Return a mended table with its `value_labels`, given the raw `cells` of the codes by the
    file's names of columns. `options` are fitted to the file's header."""
    kinds = {column.name: column.kind for column in table.columns}
    new = options.mending.names
    cells = {name: own for name, own in cells.items() if new[name] in kinds}
    # Dates keep their spelling, while numbers are written as the table has read them.
    text = frozenset(name for name in cells if kinds[new[name]] != "number")
    options = replace(options, text=text, retype=None)
    sites = {rule.site for rule, _ in options.mending.columns if rule.site}
    by_site = {
        canonical(site).casefold(): {
            new[name]: _mended(name, own, site, options) for name, own in cells.items()
        }
        for site in ("", *sites)
    }
    return replace(table, value_labels=by_site.pop(""), site_labels=by_site)


def _mended(name: str, cells: Mapping[str, str], site: str, options: Options) -> dict[str, str]:
    """Return what the rules of a site make of each code's cell, also of codes that no row has."""
    count = len(cells)
    columns = [Column(name, "text", np.arange(count, dtype=np.int32), tuple(cells.values()))]
    groups = options.sites - {name}
    columns += [Column(group, "text", np.zeros(count, np.int32), (site,)) for group in groups]
    raw = Table(options.source, (name,), tuple(columns), np.arange(count))
    options = replace(options, text=options.text | groups)
    column = converted(typed(raw, options), options).columns[0]
    values = column.values.tolist()
    found = [column.levels[at] for at in values] if column.kind == "text" else map(written, values)
    return dict(zip(cells, map(str, found), strict=True))
