"""How a site mends its table while it is read, without editing the file."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Literal

from peer.base.logs import warn_once
from peer.base.names import printable, shown
from peer.data.dataset.dialect import Dialect
from peer.data.encoding.cells import canonical
from peer.errors import UserError
from peer.tables.files.rules import (
    Rule,
    for_site,
    names_of_file,
    options_text,
    rules_of,
    with_rules,
)
from peer.tables.files.table import Table


def mending_option(
    key: Literal["rename", "recode", "convert", "missing"], *rules: tuple[str, ...], site: str = ""
) -> str:
    """Return the option of a spec for some rules, as a note names it.

    The rules are rename (OLD, NEW), recode (COLUMN, OLD, NEW), convert (COLUMN, FACTOR, OFFSET) and
    missing (COLUMN, CODE). With a `site`, they hold for that one among several that are read.
    """
    return options_text([Rule(key, rule[0], rule[1:], site) for rule in rules])


def check_sites(given: Dialect, tables: Sequence[Table], group: str | None = None) -> None:
    """Raise UserError for a rule whose site is neither a file nor in the column `group`.

    A single site only warns: every device may be given the rules of all.
    """
    files = [names_of_file(table.source) for table in tables]
    columns = [table.find(group) for table in tables] if group else []
    cells = list(dict.fromkeys(cell for column in columns if column for cell in column.levels))
    sites = cells or [names[0] for names in files]
    for rule in (rule for rule in rules_of(given) if rule.site):
        # The rows of a file share their names of columns.
        names = [name for own in files for name in own] + cells * (rule.key != "rename")
        if not for_site([rule], names):
            what = "file" if rule.key == "rename" else "site"
            cause = options_text([rule]) + f" is for {printable(rule.site)!r}, which is no {what}"
            if len(sites) > 1:
                raise UserError(cause, f"the sites are {shown(sites)}")
            warn_once(cause + " here, so it is not applied; without @SITE it would be")


def of_site(table: Table, site: str) -> Table:
    """Return a table that several sites share with the rules of one, which its model stores."""
    rules = rules_of(table.dialect)
    if not any(rule.site for rule in rules):
        return table
    names = [site] if site else names_of_file(table.source)
    keys = (canonical(name).casefold() for name in names)
    labels = (table.site_labels[key] for key in keys if key in table.site_labels)
    return replace(
        table,
        dialect=with_rules(table.dialect, for_site(rules, names)),
        value_labels=next(labels, table.value_labels),
    )
