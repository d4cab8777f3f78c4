"""The three kinds of entries in `table.py`, and how a cell is run by its entry."""

from typing import NamedTuple

import pytest

from panmesh import UserError
from tests.promises.columns import KINDS, Column

PASSES = "ok"


class Fault(NamedTuple):
    """A known fault. Its cells must fail with this `error`, whose message has the `pattern`."""

    reason: str
    error: type[Exception]
    pattern: str


class Refusal(NamedTuple):
    """A UserError whose message has the `pattern`. The manual's `page` has the `words` for it."""

    pattern: str
    page: str
    words: str


def entries_in(table):
    """Return the entries of a table's text, by (row, `Column`). A short line leaves cells out."""
    entries = {}
    for line in table.splitlines():
        match line.split():
            case [row]:
                pass
            case ["pair" | "triple" as loaders, *names]:
                assert len(names) <= len(KINDS), f"the table has too long a line: {line}"
                for kind, name in zip(KINDS, names, strict=False):
                    entries[row, Column(kind, has_validation=loaders == "triple")] = name
            case ["loaders", *kinds]:
                assert kinds == [*KINDS]
            case other:
                assert not other, f"the table has a line of no known form: {line}"
    return entries


def marks_of(entry):
    """Return the marks of a cell. Any other failure than that of its fault fails it."""
    if not isinstance(entry, Fault):
        return []
    raises = pytest.RaisesExc(entry.error, match=entry.pattern)
    return [pytest.mark.xfail(reason=entry.reason, raises=raises, strict=True)]


def run_cell(check, column, entry):
    """Run a row's `check` for a column, as its `entry` says. That is None if it is missing."""
    if entry is None:
        pytest.fail(f"table.py has no known entry for {check.__name__} and {column}")
    if isinstance(entry, Refusal):
        with pytest.raises(UserError, match=entry.pattern):
            check(column)
    else:
        check(column)
