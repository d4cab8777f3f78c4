"""What a model remembers of its site's table: the order of the columns, their ranges and codes."""

from __future__ import annotations

import math
from collections.abc import Sequence

import numpy as np

from peer.data.dataset.card import ChosenSplit, SiteTable
from peer.data.dataset.dataset import Array
from peer.plan.tables.data import ColumnEncoding
from peer.tables.checks.notes import MOST_COLUMNS, sampled
from peer.tables.encoding.columns import as_numbers
from peer.tables.encoding.tails import SKEWED, skew_of
from peer.tables.sources.sites import Site

_MARGIN, _MARGIN_ROWS = 0.2, 10.0
"""[choice] A range is wider than the training values by this share of their span on each side,
and by so many rows' share of it. New rows that are like the old ones then seldom leave it."""
_TAIL_MARGIN = 5.0
"""[choice] Where the values thin out, it is wider by so many times the mean length of the tail."""


def site_table_of(site: Site, columns: Sequence[ColumnEncoding], *, ranges: bool) -> SiteTable:
    """Return what a model that takes these `columns` remembers of a site's table. Without `ranges`
    it holds nothing that depends on a row."""
    table = site.table
    found = {wanted.name: own for wanted in columns if (own := table.find(wanted.name))}
    spelled = {own.name: name for name, own in found.items()}
    order = tuple(spelled[own.name] for own in table.columns if own.name in spelled)
    labels = table.value_labels
    codes = {name: dict(labels[own.name]) for name, own in found.items() if own.name in labels}
    limits = {}
    binary = []
    for wanted in columns[:MOST_COLUMNS] if ranges else ():
        if wanted.kind not in ("number", "yes-no") or wanted.name not in found:
            continue
        values, words = as_numbers(found[wanted.name], site.train)
        if wanted.kind == "yes-no":  # the site must be able to ask about its own test rows
            words = np.append(words, as_numbers(found[wanted.name], site.test)[1])
        values = values[np.isfinite(values)]
        if not len(values):
            continue
        is_binary = bool(((values == 0) | (values == 1)).all())
        if wanted.kind == "yes-no" and is_binary and not len(words):
            continue
        if is_binary and values.any():
            binary.append(wanted.name)
        limits[wanted.name] = (0.0, 1.0) if is_binary and values.any() else _range_of(values)
    return SiteTable(order, limits, tuple(binary), codes, site.chosen or ChosenSplit())


def _range_of(values: Array) -> tuple[float, float]:
    """Return a range around finite values [m], rounded outwards."""
    least, most = float(values.min()), float(values.max())
    if least == most:
        return least, most
    margin = _MARGIN + _MARGIN_ROWS / len(values)
    seen = np.sort(values[sampled(np.arange(len(values)))])
    tail = min(max(15, len(seen) // 10), len(seen) // 2)
    low = least - max(margin * (most - least), _TAIL_MARGIN * (seen[tail] - seen[:tail].mean()))
    high = most + max(
        margin * (most - least), _TAIL_MARGIN * (seen[-tail:].mean() - seen[-tail - 1])
    )
    if skew_of(seen) > SKEWED:
        # The next largest value of a long tail is a multiple of the last one.
        high = max(high, most * min(most / float(np.median(seen[seen > 0])), 1e6) ** (1.5 * margin))
    if least >= 0:
        low = max(low, 0.0)
    digits = 1 - math.floor(math.log10(most - least))
    step = 10.0**-digits
    return round(math.floor(low / step) * step, digits), round(
        math.ceil(high / step) * step, digits
    )
