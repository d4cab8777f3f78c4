"""The encoding that a site makes for itself, beside the federation's.

The federation's encoding drops a column that few sites have, and clips one in another unit. The
models that a site trains alone must not suffer from that, so they get its own columns, scales and
categories. Nothing of this encoding leaves the device.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from typing import Any

import numpy as np
import numpy.typing as npt

from peer.base.names import name_key, natural
from peer.data.encoding.column import Column, Rows, category_name, distinct, holds_numbers
from peer.data.encoding.layout import UNSEEN, category_places, width_of
from peer.data.encoding.moments import moments_of
from peer.data.encoding.own import WIDEST
from peer.data.encoding.summary import CLIP, MOST_CATEGORIES, category_key
from peer.plan.tables.data import MAX_CATEGORIES, MAX_NAME, ColumnEncoding, Encoding, Scale
from peer.tables.encoding.columns import as_numbers
from peer.tables.encoding.inputs import MAX_VALUES
from peer.tables.encoding.summarising import summarise
from peer.tables.files.table import Table

_MOST_VALUES = 5_000_000
"""[choice] Rows times inputs up to which a column keeps over `MOST_CATEGORIES` categories."""


def own_columns(
    table: Table, features: Sequence[Column], rows: Rows, shared: Encoding, keep: Collection[str]
) -> Encoding | None:
    """Return the encoding of the `features` by a site's training rows [m]; None if no column
    varies, or if they would be too many. Columns in `keep` are read as they are."""
    spelled = {own.name: c.name for c in shared.columns if (own := table.find(c.name))}
    listed = {own.name: c.categories for c in shared.columns if (own := table.find(c.name))}
    columns = [
        c if c.name in keep else _as_found_alone(c, rows, listed.get(c.name, ())) for c in features
    ]
    columns.sort(key=lambda column: natural(name_key(column.name)))
    summaries, _ = summarise(columns, rows, identifiers=(), keep=keep)
    found = []
    for column, summary in zip(columns, summaries, strict=True):
        keys: dict[str, Any] = {"kind": summary.kind, "indicator": summary.missing}
        if summary.kind == "category":
            keys["categories"] = _categories(column, rows, listed.get(column.name, ()))
            varies = bool(keys["categories"])
        elif varies := summary.kind not in ("identifier", "empty"):
            scale = scale_of(as_numbers(column, rows)[0])
            varies, keys = bool(scale or summary.missing), keys | dict(scale or Scale())
        if varies:
            found.append(ColumnEncoding(name=spelled.get(column.name, column.name), **keys))
    if sum(map(width_of, found)) > min(WIDEST, _MOST_VALUES // len(rows)):
        found = [c.model_copy(update={"categories": c.categories[:MOST_CATEGORIES]}) for c in found]
    # The cells that serve both encodings count the inputs of both.
    width, others = (sum(map(width_of, own)) for own in (found, shared.columns))
    is_usable = 0 < width <= WIDEST and (width + others) * len(rows) <= MAX_VALUES
    return Encoding(columns=tuple(found), clip=CLIP) if is_usable else None


def scale_of(values: npt.NDArray[Any]) -> Scale | None:
    """Return the centre and scale of values [m], some of them NaN; None if all others are equal."""
    (moments,) = moments_of(values[None])
    if moments is not None and moments.deviation:
        return Scale(centre=moments.mean, scale=moments.deviation)
    # A summary hides what few rows stand behind, but nothing of this scale is sent.
    known = values[~np.isnan(values)].astype(np.float64)
    deviation = float(known.std()) if len(known) and np.ptp(known) else 0.0
    return Scale(centre=float(known.mean()), scale=deviation) if deviation > 1e-37 else None


def _as_found_alone(column: Column, rows: Rows, listed: Sequence[str]) -> Column:
    """Return as numbers a column that was read as text only because the federation has categories
    there. Otherwise a restart, which knows the federation's encoding, would change the own one.
    Numbers that are all among its `listed` categories are categories: 1 and 2 beside 3+."""
    if listed and UNSEEN not in category_places(distinct(column, rows)[0], listed):
        names, places = distinct(column, np.arange(len(column.values)))
        return Column(column.name, "text", places, tuple(names))
    if column.kind != "text" or not holds_numbers(column, rows):
        return column
    return Column(column.name, "number", as_numbers(column, np.arange(len(column.values)))[0])


def _categories(column: Column, rows: Rows, listed: Sequence[str]) -> tuple[str, ...]:
    """Return the categories that two of the rows have, the most frequent first. Both encodings read
    the same cells, so "none" is a category only if the federation has `listed` it."""
    cells, places = distinct(column, rows)
    none = "none" in map(str.casefold, listed)
    counts: Counter[str] = Counter()
    spelled: dict[str, str] = {}
    for count, cell in sorted(zip(np.bincount(places).tolist(), cells, strict=True), reverse=True):
        if (name := category_name(cell, none=none)) is not None and len(name) <= MAX_NAME:
            counts[spelled.setdefault(category_key(name), name)] += count
    return tuple(name for name, count in counts.most_common(MAX_CATEGORIES) if count > 1)
