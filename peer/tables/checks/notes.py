"""What all checks share: the rows that they look at, and how findings and remedies are told."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import NamedTuple

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import printable, shown
from peer.data.encoding.column import Rows
from peer.data.sources.spec import encoded
from peer.errors import UserError
from peer.tables.files.rules import Rule, parsed
from peer.wording import Phrase, either, option, options_in

SAMPLE = 4000
"""[choice] Rows that a check looks at. It counts on all rows what it has found in these."""
MOST_COLUMNS = 500
"""Columns of a table that are checked."""
_MOST_NOTES = 5
SKEWED = re.compile("(?i)area|price|cost|income|salary|amount|sales|revenue|population")
"""Names of quantities that have no usual size."""
Wording = Callable[[str], str]
"""Puts a note's advice into the terms of its reader; `Phrase` leaves the options of a file."""


class Note(NamedTuple):
    """A finding of some `kind` in a column, told as "`where`: `found` of `total` `text`"."""

    kind: str
    where: str
    column: str
    found: int
    total: int
    text: str


def sampled(rows: Rows) -> Rows:
    """Return at most `SAMPLE` of the rows, in steps that fall in with no period of theirs."""
    if len(rows) <= SAMPLE:
        return rows
    places: Rows = (np.arange(SAMPLE) * 0.6180339887498949 % 1 * len(rows)).astype(np.int64)
    return rows[np.unique(places)]


def quoted(name: str) -> str:
    """Return a name from a file for a note."""
    return repr(printable(name))


def tell(notes: Iterable[Note], worded: Wording = Phrase) -> None:
    """Warn of the notes. Equal ones of several sites become one, and so do many of one kind."""
    kinds: dict[str, dict[str, list[Note]]] = defaultdict(lambda: defaultdict(list))
    for note in notes:
        kinds[note.kind][note.text].append(note)
    for kind, texts in kinds.items():
        groups = sorted(texts.values(), key=lambda equal: -equal[0].found / equal[0].total)
        for equal in groups[:_MOST_NOTES]:
            where = shown([note.where for note in equal], 3)
            found, total = sum(note.found for note in equal), sum(note.total for note in equal)
            where = printable(equal[0].where, 200) if len(equal) == 1 else where
            warn_once(f"{where}: {found:,} of {total:,} " + worded(equal[0].text))
        if rest := [note for equal in groups[_MOST_NOTES:] for note in equal]:
            where = shown(list(dict.fromkeys(note.where for note in rest)))
            columns = shown(list(dict.fromkeys(note.column for note in rest)))
            warn_once(f"{where}: there are more notes on {kind}, in {columns}")


def column_option(role: str, *columns: str) -> str:
    """Mention the option that gives some columns a role, with the escapes that a spec needs."""
    names = [printable(column) for column in columns]
    return option(role, names, written="|".join(map(encoded, names)))


def adding(mending: str) -> str:
    """Advise to add a `mending_option`. No option can follow a program's rows, so for those the
    advice says what to change in them."""
    try:
        changes = [
            _change(parsed(key, str(text)))
            for _, key, value in options_in(mending)
            for text in (value if isinstance(value, list) else [value])
        ]
    except UserError:  # a column without a name fits into no rule
        return "add " + mending
    return either("add " + mending, rows=" and ".join(dict.fromkeys(changes)))


def _change(rule: Rule) -> str:
    """Say how to do by hand what a rule does. Words in capitals stand for what is not known."""
    match rule.key, rule.parts:
        case "rename", (new,):
            old = "it" if rule.column == "COLUMN" else quoted(rule.column)
            return f"rename {old} to {quoted(new)}"
        case "recode", (old, new):
            return "write a known one" if new == "NEW" else f"write {quoted(new)} for {quoted(old)}"
        case "convert", ("FACTOR", _) | ("1",):
            return "convert them to the unit of the site's own table"
        case "convert", (factor, *offset):
            return " and add ".join([f"multiply them by {factor}", *offset])
        case _:
            return "write None or null instead"
