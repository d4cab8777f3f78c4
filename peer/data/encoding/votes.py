"""What sites say of their columns' tails, and how an encoding is adapted to these votes."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Annotated, Literal, NamedTuple

from pydantic import Field

from peer.plan.tables.data import Encoding, LogScale, Scale, Text

WIDE_CLIP = 64.0
"""[choice] Standard deviations at which a column is cut off, unless its far values do harm."""
_IDLE_TO_REAL = 3
"""[choice] Votes of idle that one of real outweighs. Small sites often see no effect."""
MOST_ADAPTED = 2000
"""Columns of the widest table whose tails are looked at."""
FINE = 2.0**14
"""A centre of so many standard deviations leaves float32 only a thousand steps for each."""


class Logs(NamedTuple):
    """Mean and standard deviation of the logarithms of positive values, and whether there are
    zeros beside them."""

    mean: Annotated[float, Field(ge=-88, le=88)]
    deviation: Annotated[float, Field(ge=0.01, le=88)]
    has_zeros: bool = False

    def as_scale(self) -> LogScale:
        """Return the scale of such values. [choice] A zero counts like a rather small value."""
        shift = float(f"{math.exp(self.mean - 1.5 * self.deviation):.2g}") if self.has_zeros else 0
        return LogScale(centre=self.mean, scale=self.deviation, shift=shift)


Reach = Literal["usual", "real", "stray", "idle"]
"""What a site's labels say of a column's far values. usual: there are none. real: the labels
follow their size. stray: they would mislead a linear model. idle: clipping them loses nothing."""


class Tail(NamedTuple):
    """A column's far values, and its `logs` if the logarithm is worth an input."""

    name: Text
    reach: Reach = "usual"
    logs: Logs | None = None


class Votes(NamedTuple):
    """How many sites have found a column's far values `real`, `stray` and `idle`, and the
    federation's `logs` of it."""

    real: int = 0
    stray: int = 0
    idle: int = 0
    logs: Logs | None = None

    @classmethod
    def of(cls, tail: Tail) -> Votes:
        """Return the vote of one site."""
        return cls(tail.reach == "real", tail.reach == "stray", tail.reach == "idle", tail.logs)


def adapted(
    encoding: Encoding, votes: Sequence[Votes], label: Logs | None, *, may_widen: bool = True
) -> Encoding:
    """Return a scaled encoding with what the `votes` say of each column, and with the logarithms of
    the `label`. Unless it `may_widen`, no column gets a further input."""
    if encoding.clip is None or len(encoding.columns) > MOST_ADAPTED:
        return encoding
    columns = []
    for column, vote in zip(encoding.columns, votes, strict=True):
        keys: dict[str, object] = {}
        if column.kind == "number":
            is_real = vote.real > vote.stray and _IDLE_TO_REAL * vote.real >= vote.idle
            is_wide = is_real or not (vote.stray or vote.idle)
            keys["clip"] = WIDE_CLIP if is_wide else None
            keys["log"] = vote.logs.as_scale() if vote.logs and may_widen else None
        columns.append(column.model_copy(update=keys))
    scales = [*columns, encoding.target or Scale()]
    return encoding.model_copy(
        update={
            "columns": tuple(columns),
            "log_target": label.as_scale() if label and encoding.target else None,
            "double": any(abs(own.centre) > FINE * own.scale for own in scales),
        }
    )
