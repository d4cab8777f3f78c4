"""Describes a site's training rows, without any value or category that belongs to few subjects."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Sequence
from itertools import filterfalse

import numpy as np

from peer.data.dataset.dataset import Array
from peer.data.dataset.splits import Keys
from peer.data.encoding.column import MANY, Column, Rows, category_name, distinct, is_yes_no
from peer.data.encoding.moments import LARGE, SMALL, moments_of
from peer.data.encoding.summary import (
    LEAST_ROWS,
    MOST_CATEGORIES,
    ColumnSummary,
    Kind,
    Moments,
    category_key,
)
from peer.plan.tables.data import MAX_NAME
from peer.tables.encoding.columns import as_numbers
from peer.tables.encoding.subjects import is_address, may_name_persons, subjects_behind
from peer.tables.files.table import map_blocks

_BLOCK = 1 << 16
"""Cells that are worked on together."""


def summary_for_others(
    columns: Sequence[Column],
    rows: Rows,
    subjects: Keys | None,
    *,
    identifiers: Collection[str],
    keep: Collection[str],
    least_gaps: int = 1,
) -> tuple[tuple[ColumnSummary, ...], bool]:
    """Return what `summarise` does, as it may leave the site: `LEAST_ROWS` of the rows' `subjects`
    [m] stand behind each category and each number. None says that each row is one subject.

    A column that may name persons has no categories, unless it is in `keep`.
    """
    summaries, far = summarise(
        columns, rows, identifiers=identifiers, keep=keep, least_gaps=least_gaps
    )
    told = []
    for column, summary in zip(columns, summaries, strict=True):
        categories, moments = summary.categories, summary.moments
        if categories and column.name not in keep:
            is_list = may_name_persons(column, rows)
            categories = () if is_list else tuple(filterfalse(is_address, categories))
        if categories and subjects is not None:
            categories = _of_enough_subjects(categories, column, rows, subjects)
        if moments is not None and subjects is not None:
            moments = moments_for_others(moments, as_numbers(column, rows)[0], subjects)
        told.append(summary._replace(categories=categories, moments=moments))
    return tuple(told), far


def _of_enough_subjects(
    categories: Sequence[str], column: Column, rows: Rows, subjects: Keys
) -> tuple[str, ...]:
    cells, places = distinct(column, rows)
    keys = [category_key(category_name(cell, none=True) or "") for cell in cells]
    names, of_cell = np.unique(keys, return_inverse=True)
    counts = dict(zip(names.tolist(), subjects_behind(of_cell[places], subjects), strict=True))
    return tuple(name for name in categories if counts[category_key(name)] >= LEAST_ROWS)


def moments_for_others(moments: Moments, values: Array, subjects: Keys) -> Moments | None:
    """Return the `moments` of values [m] by the rule of `moments_of`, with their `subjects` [m]
    counted in place of the rows.

    All that a site of fewer subjects sends is about these few. It gives the scale of a column
    that varies within them, but not that of a trait such as their age.
    """

    def count(chosen: Array) -> int:
        return len(np.unique(subjects[chosen]))

    there = ~np.isnan(values)
    if (everybody := len(np.unique(subjects))) < LEAST_ROWS:
        varies = moments.deviation and len(np.unique(values[there])) > everybody
        return moments if varies and count(there) == everybody else None
    usual = float(np.quantile(values[there], 0.5, method="lower"))
    varies = moments.deviation and count(there & (values != usual)) >= LEAST_ROWS - 1
    if varies and count(there) >= LEAST_ROWS:
        return moments
    return Moments(usual, 0.0) if count(values == usual) >= LEAST_ROWS else None


def summarise(
    columns: Sequence[Column],
    rows: Rows,
    *,
    identifiers: Collection[str],
    keep: Collection[str],
    least_gaps: int = 1,
) -> tuple[tuple[ColumnSummary, ...], bool]:
    """Return the summary of each column over some rows [m], and whether the numbers are far from
    unit scale. Of `identifiers` it has the name alone; columns in `keep` are never free text.
    A column is said to have gaps from `least_gaps` empty cells on."""
    found: dict[str, ColumnSummary] = {}
    numbers = []
    for column in columns:
        if column.name in identifiers:
            found[column.name] = ColumnSummary(column.name, "identifier")
        elif column.kind == "text":
            found[column.name] = _of_text(column, rows, least_gaps, keep=column.name in keep)
        else:
            numbers.append(column)
    step = max(1, _BLOCK // max(1, len(rows)))
    blocks = map_blocks(
        lambda at: _of_numbers(numbers[at : at + step], rows, least_gaps),
        range(0, len(numbers), step),
        len(rows),
    )
    found |= {summary.name: summary for summaries, _ in blocks for summary in summaries}
    reach = max((reach for _, reach in blocks), default=0.0)
    return tuple(found[column.name] for column in columns), reach > LARGE or 0 < reach < SMALL


def _of_numbers(
    columns: Sequence[Column], rows: Rows, least_gaps: int
) -> tuple[list[ColumnSummary], float]:
    """Return the summaries of numbers or dates, and the largest root mean square among them."""
    parts = [column.values[rows] for column in columns]
    x = parts[0][None] if len(parts) == 1 else np.array(parts)
    squares = np.einsum("ij,ij->i", x, x)
    found = []
    for column, own, square, moments in zip(columns, x, squares, moments_of(x), strict=True):
        gaps = math.isnan(square)
        kind: Kind = "empty" if not len(rows) or (gaps and np.isnan(own).all()) else "number"
        if kind == "number" and column.kind == "date":
            kind = "date-time" if (own % 1 > 0).any() else "date"
        gaps = gaps and int(np.isnan(own).sum()) >= least_gaps
        found.append(ColumnSummary(column.name, kind, gaps, moments))
    return found, math.sqrt(np.nan_to_num(squares).max() / max(1, len(rows)))


def _of_text(column: Column, rows: Rows, least_gaps: int, *, keep: bool) -> ColumnSummary:
    cells, places = distinct(column, rows)
    if not keep and len(cells) > max(MANY, 0.8 * len(rows)):
        return ColumnSummary(column.name, "identifier")
    counts: Counter[str] = Counter()
    spelled: dict[str, str] = {}
    counted = list(zip(np.bincount(places).tolist(), cells, strict=True))
    # [choice] Beside yes and no, or where it is rare, "none" is how Python writes a gap.
    none = sum(count for count, cell in counted if cell.casefold() == "none") >= LEAST_ROWS
    none = none and not is_yes_no([*filter(None, map(category_name, cells))])
    for count, cell in sorted(counted, reverse=True):
        if (name := category_name(cell, none=none)) is not None:
            counts[spelled.setdefault(category_key(name), name)] += count
    missing = len(rows) - counts.total() >= least_gaps
    if not counts:
        return ColumnSummary(column.name, "empty", missing)
    frequent = tuple(
        name
        for name, count in counts.most_common(MOST_CATEGORIES)
        if count >= LEAST_ROWS and len(name) <= MAX_NAME
    )
    if is_yes_no(counts):
        (moments,) = moments_of(as_numbers(column, rows)[0][None])
        return ColumnSummary(column.name, "yes-no", missing, moments, frequent)
    return ColumnSummary(column.name, "category", missing, None, frequent)
