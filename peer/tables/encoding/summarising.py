"""Describes a site's training rows, without any single row's value and without rare categories."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Sequence
from typing import Any

import numpy as np
import numpy.typing as npt

from peer.data.encoding.summary import (
    LEAST_ROWS,
    MOST_CATEGORIES,
    ColumnSummary,
    Kind,
    Moments,
    category_key,
)
from peer.plan.tables.data import MAX_NAME
from peer.tables.encoding.columns import MANY, Rows, as_numbers, category_name, distinct, is_yes_no
from peer.tables.files.table import Column, map_blocks

Array = npt.NDArray[Any]

_SAMPLE = 20_000
"""[choice] Evenly spaced rows that a scale is computed from."""
_BLOCK = 1 << 16
"""Cells that are worked on together."""
_FENCE = 3.0
"""A value is an outlier so many times the range of the middle 90 % beyond that range."""
LARGE = 10.0
SMALL = 0.01
"""Means and standard deviations up to `LARGE` are taken for unit scale, if one is over `SMALL`."""


def moments_of(x: Array) -> list[Moments | None]:
    """Return the moments of each row of x [columns, m], in which NaN is a missing value.

    Outliers do not count, and both numbers are rounded to two digits of the deviation. Where nearly
    all values are equal, a mean would reveal the few others: the column then counts as constant.
    """
    if x.shape[1] < LEAST_ROWS:
        return [None] * len(x)
    if x.shape[1] > _SAMPLE:
        x = np.array([_sample(own) for own in x])
    x = np.sort(x.astype(np.float64), axis=1)
    last = np.maximum((~np.isnan(x)).sum(axis=1, keepdims=True) - 1, 0)
    tail = np.minimum(np.maximum(1, last // 20), last // 2)
    low, middle, high = (np.take_along_axis(x, at, 1) for at in (tail, last // 2, last - tail))
    width = high - low
    for sparse in np.flatnonzero(width == 0):
        others = np.abs(x[sparse] - middle[sparse])
        width[sparse] = 10 * np.median(others[others > 0]) if (others > 0).any() else 0
    kept = (x >= low - _FENCE * width) & (x <= high + _FENCE * width)
    count, equal = kept.sum(axis=1), (x == middle).sum(axis=1)
    mean = x.sum(axis=1, where=kept) / np.maximum(count, 1)
    deviation = np.sqrt(np.square(x - mean[:, None]).sum(axis=1, where=kept) / np.maximum(count, 1))
    varies = (count - equal >= LEAST_ROWS - 1) & (deviation > 1e-37)
    digits = 1 - np.floor(np.log10(np.where(varies, deviation, 1.0)))
    up, down = 10 ** np.maximum(digits, 0), 10 ** np.maximum(-digits, 0)
    mean = np.where(varies, np.rint(mean * up / down) * down / up, middle[:, 0]) + 0.0
    deviation = np.where(varies, np.rint(deviation * up / down) * down / up, 0.0)
    found = zip(mean.tolist(), deviation.tolist(), varies | (equal >= LEAST_ROWS), strict=True)
    return [Moments(m, d) if told else None for m, d, told in found]


def _sample(values: Array) -> Array:
    """Return [_SAMPLE] of the values that are there, filled up with NaN."""
    if (missing := np.isnan(values)).any():
        values = values[~missing]
    if len(values) <= _SAMPLE:
        return np.concatenate([values, np.full(_SAMPLE - len(values), np.nan)])
    # Steps of the golden ratio fall in with no period of the rows, such as hours or channels.
    sample: Array = values[(np.arange(_SAMPLE) * 0.6180339887498949 % 1 * len(values)).astype(int)]
    return sample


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
