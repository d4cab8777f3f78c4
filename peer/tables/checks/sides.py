"""A column that marks training and test rows, and has become a feature."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from peer.base.names import name_key, shown
from peer.data.encoding.cells import is_missing
from peer.data.encoding.column import Column
from peer.errors import UserError
from peer.plan.tables.data import Encoding, TablePlan
from peer.tables.checks.notes import MOST_COLUMNS, Note, column_option, quoted
from peer.tables.files.table import Table
from peer.tables.sources.mending import mending_option
from peer.tables.sources.sites import SIDES, Site
from peer.wording import together

_HELD_OUT = frozenset(("val", "valid", "validation", "dev", "eval", "holdout", "hold-out"))
"""Other names of rows that are not trained on. A split column takes them after a recode."""


def side_notes(sites: Sequence[Site], roles: TablePlan) -> Iterator[Note]:
    """Yield a note for each feature that holds only words such as train and test."""
    wanted = set(map(name_key, (*roles.keep, *roles.categorical)))
    for site in {id(site.labels): site for site in sites}.values():
        for column in site.features[:MOST_COLUMNS]:
            if name_key(column.name) in wanted or not (words := _side_words(column.levels)):
                continue
            count = sum(int((column.values == column.levels.index(w)).sum()) for w in words)
            text = f"cells of {quoted(column.name)} are {shown(words)}, but the column is a "
            text += "feature, which new rows will lack; " + _remedy(column, words, roles)
            yield Note("splits", site.table.source, column.name, count, len(site.table), text)


def check_no_side_lacks(table: Table, encoding: Encoding) -> None:
    """Raise UserError if rows to predict lack such a column that a model has learned from."""
    for wanted in encoding.columns:
        words = _side_words(wanted.categories)
        if words and not wanted.optional and table.find(wanted.name) is None:
            raise UserError(
                f"{table.source}: no column {quoted(wanted.name)}",
                f"it held {shown(words)}, and the model has learned from it as a feature; train "
                "again with it as the split column, or without it",
            )


def _side_words(cells: Sequence[str]) -> list[str]:
    """Return a column's words if they name the training rows and some others, and nothing else."""
    if len(cells) > 20:
        return []
    words = sorted(cell for cell in cells if not is_missing(cell))
    sides = {1 if word.lower() in _HELD_OUT else SIDES.get(word.lower()) for word in words}
    return words if sides == {0, 1} else []


def _remedy(column: Column, words: Sequence[str], roles: TablePlan) -> str:
    if roles.split_column or roles.split_by_time or roles.test:
        return "the rows are split otherwise, so leave it out: " + column_option(
            "omit", column.name
        )
    has_test = any(SIDES.get(word.lower()) for word in words)
    side = "train" if has_test else "test"
    rules = [(column.name, word, side) for word in words if word.lower() in _HELD_OUT]
    if len(words) < len(column.levels):
        rules.append((column.name, "", "train"))
    recode = mending_option("recode", *rules)
    split = column_option("split_column", column.name)
    return "to split the rows by it, add " + together([split, recode])
