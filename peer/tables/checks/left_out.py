"""Why a column of a table is no feature, and the warnings about values that are lost so."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from peer.base.logs import warn_once
from peer.base.names import printable, shown
from peer.data.encoding.cells import is_missing
from peer.data.encoding.column import MANY, Column
from peer.data.encoding.summary import LEAST_ROWS
from peer.tables.encoding.subjects import is_address, may_name_persons
from peer.tables.encoding.summarising import summary_for_others
from peer.tables.files.spellings import is_value
from peer.tables.files.table import Table
from peer.tables.sources.mending import mending_option
from peer.tables.sources.sites import Site
from peer.wording import option

UNSHARED = "the federation has no such column"


def why_left_out(column: Column, site: Site) -> str:
    """Return why a column without a role is no feature."""
    if column.name in site.identifiers:
        return "an identifier (" + option("keep", "COLUMN") + " keeps one)"
    subjects = site.subjects_of(site.train)
    (summary,), _ = summary_for_others([column], site.train, subjects, identifiers=(), keep=())
    if summary.kind == "identifier":
        return "an identifier or free text"
    if summary.kind == "category" and not summary.categories:
        is_frequent = np.bincount(column.values[site.train]).max() >= LEAST_ROWS
        has_persons = may_name_persons(column, site.train) or any(map(is_address, column.levels))
        if is_frequent and has_persons:
            return "it may name persons (" + option("keep", "COLUMN") + " lets its values leave)"
        unit = "training rows" if subjects is None else "subjects"
        return f"no value has {LEAST_ROWS} {unit} at a site"
    return "empty" if summary.kind == "empty" else UNSHARED


def warn_of_lost_values(table: Table, features: Sequence[Column], keep: set[str]) -> None:
    """Warn of an index of dates, and of numbers that many words among them turn into text."""
    for name in sorted(table.index - keep):
        if (index := table.find(name)) is not None and index.kind == "date":
            warn_once(
                f"left out {shown([name])}: the index ("
                + option("keep", "COLUMN")
                + " keeps its dates)"
            )
    for column in features:
        if len(column.levels) > MANY and column.name not in keep:
            cells = [cell for cell in column.levels[:200] if not is_missing(cell)]
            words = [cell for cell in cells if not is_value(cell)]
            if 0 < 5 * len(words) <= len(cells):
                codes = [code for code, cell in enumerate(column.levels[:200]) if cell in words]
                recode = mending_option("recode", (column.name, words[0], "NUMBER"))
                warn_once(
                    f"{table.source}: the numbers of {printable(column.name)!r} count as text, "
                    f"because {np.isin(column.values, codes).sum():,} cells say "
                    f"{shown(words, 3)}; replace these, as by " + recode
                )
