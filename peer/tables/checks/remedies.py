"""Advice that names an option of the data, and what a program does instead to its own rows."""

from __future__ import annotations

from peer.base.names import printable
from peer.data.sources.spec import encoded
from peer.errors import UserError
from peer.tables.checks.notes import quoted
from peer.tables.files.rules import Rule, parsed
from peer.wording import either, option, options_in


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
