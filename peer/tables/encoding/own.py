"""The encoding that a site makes for itself, beside the federation's.

The federation's encoding drops a column that few sites have, and clips one in another unit. The
models that a site trains alone must not suffer from that, so they get its own columns, scales and
categories. Nothing of this encoding leaves the device.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from functools import cached_property
from typing import Any

import numpy as np
import numpy.typing as npt
from pydantic import BaseModel, ConfigDict

from peer.base.names import name_key, natural
from peer.data.encoding.summary import CLIP, MOST_CATEGORIES, category_key
from peer.plan.tables.data import MAX_CATEGORIES, MAX_NAME, ColumnEncoding, Encoding, Scale
from peer.tables.encoding.columns import Rows, as_numbers, category_name, distinct, holds_numbers
from peer.tables.encoding.inputs import (
    MAX_VALUES,
    UNSEEN,
    Layout,
    Matrix,
    category_places,
    cell_type,
    width_of,
)
from peer.tables.encoding.summarising import moments_of, summarise
from peer.tables.files.table import Column, Table

WIDEST = 2000
"""Inputs of the widest table that gets a linear model and trees."""
_MOST_VALUES = 5_000_000
"""[choice] Rows times inputs up to which a column keeps over `MOST_CATEGORIES` categories."""
_BLOCK = 1 << 18
_FAMILY = {"yes-no": "number", "date-time": "date"}


class OwnEncoding(BaseModel):
    """A site's `own` encoding, and the federation's `shared` one.

    `own.target` is the scale of the site's labels after the federation has standardised them.
    `has_network`: the site's own network takes the own inputs, too. It does not where the plan's
    model is written for the federation's inputs. `rules` are the options that mended the table, as
    (name, text): a model must go on reading rows by them after its peer has been given others.
    """

    model_config = ConfigDict(extra="forbid", frozen=True)

    shared: Encoding
    own: Encoding
    has_network: bool
    rules: tuple[tuple[str, str], ...] = ()

    def __eq__(self, other: object) -> bool:
        # pydantic would compare the cached arrays, too.
        return isinstance(other, OwnEncoding) and self._fields == other._fields

    def __hash__(self) -> int:
        return hash(self._fields)

    @property
    def _fields(self) -> tuple[object, ...]:
        return self.shared, self.own, self.has_network, self.rules

    @property
    def width(self) -> int:
        """The number of own inputs."""
        return sum(map(width_of, self.own.columns))

    @property
    def shared_width(self) -> int:
        """The number of the federation's inputs."""
        return sum(map(width_of, self.shared.columns))

    @cached_property
    def cells(self) -> Encoding:
        """The encoding for `cells_of`, whose cells serve both. It has the federation's columns,
        each with the site's further categories, and then the site's further columns."""
        columns = {_key(column): column for column in self.shared.columns}
        for own in self.own.columns:
            known = columns.setdefault(_key(own), own.model_copy(update={"optional": True}))
            folded = {name.casefold() for name in known.categories}
            further = [name for name in own.categories if name.casefold() not in folded]
            columns[_key(own)] = known.model_copy(
                update={"categories": (*known.categories, *further)}
            )
        double = self.shared.double or self.own.double
        return self.shared.model_copy(update={"columns": tuple(columns.values()), "double": double})

    @cached_property
    def layout(self) -> Layout:
        """The layout that makes the own inputs of these `cells`."""
        found = {_key(column): at for at, column in enumerate(self.cells.columns)}
        places = np.array([found[_key(column)] for column in self.own.columns], dtype=np.int64)
        codes = [
            code
            for own, place in zip(self.own.columns, places, strict=True)
            for code in category_places(own.categories, self.cells.columns[place].categories)
        ]
        layout = Layout.of(self.own)
        parts = ("numbers", "dates", "categories", "indicators", "logs")
        moved = {name: places[getattr(layout, name)] for name in parts}
        return layout._replace(code=np.array(codes, dtype=np.float32), **moved)

    def inputs(self, cells: Matrix) -> Matrix:
        """Return the own inputs [m, width] of cells [m, at least the columns of `cells`]."""
        blocks = np.array_split(cells, 1 + len(cells) * self.width // _BLOCK)
        with np.errstate(over="ignore"):
            return np.concatenate([self.layout.apply(own, np, np.float32) for own in blocks])

    def cells_behind(self, x: Matrix) -> Matrix:
        """Return the cells [m, columns of `cells`] as far as the federation's inputs x [m, ...]
        tell them. The site's further columns are missing."""
        layout = Layout.of(self.shared)
        parts = (layout.numbers, layout.dates, layout.categories, layout.indicators)
        numbers, _, categories, gaps, logs = np.split(x, np.cumsum([*map(len, parts)]), axis=1)
        cells = np.full((len(x), len(self.cells.columns)), np.nan, dtype=cell_type(self.cells))
        cells[:, layout.numbers] = numbers * layout.scale + layout.centre
        if len(layout.origin):
            cells[:, layout.numbers] += layout.origin
        # A logarithm tells a value that the column's other input has clipped.
        with np.errstate(over="ignore"):
            by_log = np.exp(logs * layout.log_scale + layout.log_centre) - layout.log_shift
        cells[:, layout.logs] = np.maximum(cells[:, layout.logs], by_log)
        cells[:, layout.categories] = UNSEEN
        rows, places = np.nonzero(categories)
        cells[rows, layout.categories[places]] = layout.code[places]
        rows, places = np.nonzero(gaps)
        cells[rows, layout.indicators[places]] = np.nan
        return cells

    def cells_from(self, other: OwnEncoding, cells: Matrix) -> Matrix:
        """Return the cells [m, ...] of an `other` encoding of this site as this one has them."""
        found = np.full((len(cells), len(self.cells.columns)), np.nan, dtype=cell_type(self.cells))
        theirs = {_key(c): (c, cells[:, at]) for at, c in enumerate(other.cells.columns)}
        for at, column in enumerate(self.cells.columns):
            if _key(column) in theirs:
                source, found[:, at] = theirs[_key(column)]
                listed = (found[:, at] >= 0) & bool(column.categories)
                codes = np.array(category_places(source.categories, column.categories))
                found[listed, at] = codes[found[listed, at].astype(np.int64)]
        return found

    def in_shared_scale(self, scores: Any) -> Any:
        """Return an own model's scores [m, k] as the federation's models give them."""
        target = self.own.target
        return scores if target is None else scores * target.scale + target.centre


def _key(column: ColumnEncoding) -> tuple[str, str]:
    return column.name, _FAMILY.get(column.kind, column.kind)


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
