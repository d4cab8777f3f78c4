"""Draws the samples that are for testing, and warns of copies among them."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from peer.base.logs import warn_once
from peer.data.dataset.dataset import Array
from peer.data.dataset.splits import Keys, held_by_key, held_by_place
from peer.data.dataset.units import Evidence, count_of, known
from peer.data.encoding.column import Rows
from peer.data.loading.reading import Reading


def drawn(unit: Keys | None, y: Rows, group: Rows, share: float, reading: Reading) -> Array:
    """Return which samples [m] of these units, classes and groups are for testing.

    Where all peers read the very same data, a draw by place is the same for all, and it gives every
    class its exact share. Raises UserError for a single sample.
    """
    plan, request = reading.plan, reading.request
    if reading.draw is not None and len(y) > 1:
        return reading.draw(y, group, share, plan.seed)
    if unit is None or _is_shared(reading) or len(y) == 1:
        return held_by_place(unit, y, group, share, plan.seed, name=request.text)
    return held_by_key(unit, y, share, plan.seed)


def _is_shared(reading: Reading) -> bool:
    kind = reading.plan.partition.kind
    is_dealt = reading.dealt or "shard" in reading.request.options
    return kind == "natural" or (kind != "sites" and is_dealt)


def may_overlap(count: int, reading: Reading) -> bool:
    """Tell whether `count` drawn samples need their units even if no two share one.

    Another site may have the same samples, and must hold out the same ones for validation.
    [choice] Over 50,000 samples, sorting them in every round costs too much.
    """
    return count <= 50_000 and not _is_shared(reading)


def warn_of_copies(source: str, found: Sequence[Evidence], reading: Reading) -> None:
    """Warn of samples that repeat others, in the evidence of all sites that were read together."""
    parts = [(own.held, own.whole) for own in found if own.whole is not None]
    if not parts or reading.request.has_plain_split:  # `keep_sides` tells of the sides that hold
        return
    held, keys = map(np.concatenate, zip(*parts, strict=True))
    copies, total = len(keys) - count_of(keys), sum(len(own.held) for own in found)
    if copies < total / 1000:  # [choice] Most large tables have a few.
        return
    least = "" if len(parts) == len(found) else "at least "
    told = f"{source}: {least}{copies:,} of {total:,} samples repeat another one"
    if not (shared := known(held, keys)):
        warn_once(f"{told}; equal samples stay on one side of the split")
    elif shared >= held.sum() / 100:
        warn_once(
            f"{told}, and {shared:,} test samples equal a training sample, so the scores may be "
            "too good; if they are copies, remove them"
        )
    else:
        warn_once(told)
