"""The encoding that a site keeps for itself, beside the federation's. Its blend stores it."""

from __future__ import annotations

from functools import cached_property
from typing import Any

import numpy as np
from pydantic import BaseModel, ConfigDict

from peer.data.encoding.layout import UNSEEN, Layout, Matrix, category_places, cell_type, width_of
from peer.plan.tables.data import ColumnEncoding, Encoding

WIDEST = 2000
"""Inputs of the widest table that gets a linear model and trees."""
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
