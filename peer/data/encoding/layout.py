"""Which inputs an encoding makes of cells, that is, of one number for each column.

`Layout.apply` runs on numpy and on torch, so that an exported model holds the same definition.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt

from peer.data.encoding.column import category_name
from peer.data.encoding.summary import category_key
from peer.plan.tables.data import ColumnEncoding, Encoding

Matrix = npt.NDArray[Any]
"""Inputs are float32. So are cells, unless their encoding is `double`."""

PERIODS = {"date": (365.2425, 7.0), "date-time": (365.2425, 7.0, 1.0)}
"""Days of the cycles of which a date gives sine and cosine: year, week, day."""
UNSEEN = -1
"""The number of a category that the encoding does not list."""
LOG_CLIP = 5.0
"""A scaled logarithm is cut off at this size. This is a format."""
_LARGEST = float(np.finfo(np.float32).max)


def width_of(column: ColumnEncoding) -> int:
    """Return the number of inputs that a column becomes."""
    own = len(column.categories) or 1 + 2 * len(PERIODS.get(column.kind, ()))
    return own + column.indicator + (column.log is not None)


def cell_type(encoding: Encoding) -> type[np.floating[Any]]:
    """Return the type of an encoding's cells."""
    return np.float64 if encoding.double else np.float32


def with_optional(encoding: Encoding, names: Sequence[str]) -> Encoding:
    """Return an encoding that reads a table without some columns as if their cells were missing."""
    if not names:
        return encoding
    columns = tuple(
        column.model_copy(update={"optional": True}) if column.name in names else column
        for column in encoding.columns
    )
    return encoding.model_copy(update={"columns": columns})


def category_places(cells: Sequence[str], categories: Sequence[str]) -> list[float]:
    """Return each cell's place among the categories; `UNSEEN`, or NaN for a missing cell."""
    listed = {category_key(name): place for place, name in enumerate(categories)}
    folded = {name.casefold(): place for name, place in listed.items()}
    return [
        math.nan
        if name is None
        else listed.get(category_key(name), folded.get(name.casefold(), UNSEEN))
        for name in (category_name(cell, none="none" in folded) for cell in cells)
    ]


class Layout(NamedTuple):
    """An encoding as arrays. Inputs are the scaled `numbers`, the waves of `dates`, one for each of
    the `categories`, the `indicators`, and the scaled `logs`, in this order; these five hold places
    of columns. Of a `double` encoding, `origin` is subtracted from the numbers in float64."""

    numbers: Any
    fill: Any
    centre: Any
    scale: Any
    clip: Any
    dates: Any
    period: Any
    phase: Any
    categories: Any
    code: Any
    indicators: Any
    logs: Any
    log_shift: Any
    log_centre: Any
    log_scale: Any
    origin: Any

    @classmethod
    def of(cls, encoding: Encoding) -> Layout:
        """Return the layout of an encoding, in numpy arrays."""
        columns = list(enumerate(encoding.columns))
        numbers = []
        origins = []
        for at, column in columns:
            if not column.categories:
                origins.append(column.centre if encoding.double else 0.0)
                fill = (column.centre if column.fill is None else column.fill) - origins[-1]
                centre = column.centre - origins[-1]
                clip = column.clip or encoding.clip or _LARGEST
                numbers.append((at, fill, centre, max(column.scale, 1e-37), clip))
        dates = [
            (at, period, phase)
            for at, c in columns
            for period in PERIODS.get(c.kind, ())
            for phase in (0.0, 0.25)
        ]
        categories = [(at, code) for at, c in columns for code in range(len(c.categories))]
        indicators = [(at,) for at, c in columns if c.indicator]
        logs = [(at, c.log.shift, c.log.centre, c.log.scale) for at, c in columns if c.log]
        arrays = []
        for part, width in ((numbers, 5), (dates, 3), (categories, 2), (indicators, 1), (logs, 4)):
            places, *rest = np.array(part, dtype=np.float64).reshape(-1, width).T
            arrays += [
                places.astype(np.int64),
                *(r.clip(-_LARGEST, _LARGEST).astype("f4") for r in rest),
            ]
        arrays.append(np.array(origins if encoding.double else [], dtype=np.float64))
        return cls(*arrays)

    @property
    def sources(self) -> npt.NDArray[np.int64]:
        """The column [inputs] that each input is made of."""
        parts = [self.numbers, self.dates, self.categories, self.indicators, self.logs]
        return np.concatenate(parts)

    def apply(self, cells: Any, xp: Any, floats: Callable[[Any], Any]) -> Any:
        """Return the inputs [m, width] of cells [m, columns]. `xp` is numpy or torch, and `floats`
        turns its arrays into float32."""
        x = floats(cells)
        parts = []
        if len(self.numbers):
            if len(self.origin):
                own = floats(cells[:, self.numbers] - self.origin)
            else:
                own = x[:, self.numbers]
            scaled = (xp.where(xp.isnan(own), self.fill, own) - self.centre) / self.scale
            parts.append(xp.minimum(xp.maximum(scaled, -self.clip), self.clip))
        if len(self.dates):
            turns = x[:, self.dates] / self.period
            wave = xp.sin(2 * math.pi * (turns - xp.floor(turns) + self.phase))
            parts.append(xp.where(xp.isnan(wave), xp.zeros_like(wave), wave))
        if len(self.categories):
            parts.append(floats(x[:, self.categories] == self.code))
        if len(self.indicators):
            parts.append(floats(xp.isnan(x[:, self.indicators])))
        if len(self.logs):
            own = x[:, self.logs]
            logged = xp.log((own.clip(0) + self.log_shift).clip(1e-37))
            scaled = ((logged - self.log_centre) / self.log_scale).clip(-LOG_CLIP, LOG_CLIP)
            parts.append(xp.where(xp.isnan(own), xp.zeros_like(own), scaled))
        return xp.concatenate(parts, 1)
