"""Describes a site's training rows, without any single row's value and without rare categories."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Sequence

import numpy as np

from peer.data.encoding.column import MANY, Column, Rows, category_name, distinct, is_yes_no
from peer.data.encoding.moments import LARGE, SMALL, moments_of
from peer.data.encoding.summary import (
    LEAST_ROWS,
    MOST_CATEGORIES,
    ColumnSummary,
    Kind,
    category_key,
)
from peer.plan.tables.data import MAX_NAME
from peer.tables.encoding.columns import as_numbers
from peer.tables.files.table import map_blocks

_BLOCK = 1 << 16
"""Cells that are worked on together."""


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
