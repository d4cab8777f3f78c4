"""The scales of an encoding from three sums over the sites, where no summary may leave a site.

The sites first agree on an encoding of names alone. Then they count their orders of magnitude, add
up their means, and add up their distances from the common mean. Every site counts once.

A category or a gap becomes an input only if three sites have it. The network's weights for any
other would be changed by one or two sites alone, which their mean would show.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
import numpy.typing as npt

from peer.base.names import name_key
from peer.data.encoding import summed_tails
from peer.data.encoding.column import is_yes_no, truth_of
from peer.data.encoding.moments import distance_from_centre
from peer.data.encoding.summary import ColumnSummary, Moments, Summary, category_key, merge
from peer.plan import Plan
from peer.plan.catalog import CUSTOM
from peer.plan.tables.common import LEAST_MEMBERS
from peer.plan.tables.data import Encoding, Scale

Whole = npt.NDArray[np.int64]
Numbers = npt.NDArray[Any]

STEPS = 3
_BASE, _ORDERS = 16.0, 32
"""Orders of magnitude are powers of this base, so many of them, with 1 in the middle."""
_ZERO, _GAPS, _COUNTS = _ORDERS, _ORDERS + 1, _ORDERS + 2
"""After the orders, a column's counts are of the sites with only zeros, and of those with gaps."""
_UNIT, _LARGEST = 2.0**30, 1024.0
"""Steps for each usual magnitude, and the most of these magnitudes that a site gives."""
_FINE_UNIT = 2.0**16
"""Under an adaptive plan, each step has so many finer ones: a timestamp varies by little."""


def names_of(summary: Summary) -> Summary:
    """Return what is public of a summary: the names and kinds of columns, and the names of
    categories and classes, in an order that tells nothing. It says that all is far from unit scale,
    so that all is scaled."""
    columns = tuple(
        ColumnSummary(own.name, own.kind, categories=tuple(sorted(own.categories)))
        for own in summary.columns
    )
    target = None if summary.target is None else Moments(0.0, 1.0)
    public = {"columns": columns, "classes": tuple(sorted(summary.classes)), "target": target}
    return summary.model_copy(update={**public, "far": True, "tails": (), "log_target": None})


def merged_names(summaries: Mapping[int, Summary], plan: Plan) -> Encoding:
    """Return the encoding of the sites' names, by peer index, without the categories that fewer
    than three of them name. Two sites make no sums, and keep all."""
    if len(summaries) < LEAST_MEMBERS:
        return merge(summaries, plan)
    sites = Counter(
        pair
        for summary in summaries.values()
        for pair in {
            _category(column, name) for column in summary.columns for name in column.categories
        }
    )

    columns = merge(summaries, plan).columns if _may_drop_columns(plan) else ()
    droppable = {name_key(column.name) for column in columns if column.kind == "yes-no"}

    def usual(column: ColumnSummary) -> ColumnSummary:
        answers = (sites[name_key(column.name), truth] for truth in "01")
        if name_key(column.name) in droppable and min(answers) < LEAST_MEMBERS:
            return ColumnSummary(column.name, "empty")
        kept = (own for own in column.categories if sites[_category(column, own)] >= LEAST_MEMBERS)
        return column._replace(categories=tuple(kept))

    narrowed = {
        index: summary.model_copy(update={"columns": tuple(map(usual, summary.columns))})
        for index, summary in summaries.items()
    }
    return merge(narrowed, plan)


def _category(column: ColumnSummary, name: str) -> tuple[str, str]:
    return name_key(column.name), truth_of(name) if is_yes_no([name]) else category_key(name)


def _may_drop_columns(plan: Plan) -> bool:
    """Arrays have no columns to drop, and a user's model may be written for all of a table's."""
    return bool(plan.table.labels) and plan.model != CUSTOM


def size_of(names: Encoding, step: int, *, adaptive: bool = False) -> int:
    """Return how many values the sum of a step has, under an `adaptive` plan or another.

    An adaptive plan adds further digits of each mean and distance, and then the tails.
    """
    size = (len(names.columns) + 1) * (1 if step else _COUNTS)
    if not adaptive:
        return size
    return size * (2 if step else 1) + summed_tails.size_of(names, step)


def _parted(
    names: Encoding, totals: Sequence[Whole], *, adaptive: bool
) -> tuple[list[Numbers], list[Whole]]:
    """Return the totals of the scales, with all their digits, and those of the tails."""
    of_scales: list[Numbers] = []
    of_tails = []
    for step, total in enumerate(totals):
        size = size_of(names, step)
        if adaptive and step:
            of_scales.append(total[:size] + total[size : 2 * size] / _FINE_UNIT)
            of_tails.append(total[2 * size :])
        else:
            of_scales.append(total[:size])
            of_tails.append(total[size:])
    return of_scales, of_tails


def site_values(
    summary: Summary, names: Encoding, totals: Sequence[Whole], *, adaptive: bool = False
) -> Whole:
    """Return what a site adds to the next sum, after the `totals` so far, for each column of the
    encoding `names` and then for the label. See `size_of` for an `adaptive` plan."""
    of_scales, of_tails = _parted(names, totals, adaptive=adaptive)
    values = _scale_values(summary, names, of_scales)
    parts = [np.rint(values)]
    if adaptive and totals:
        parts.append(np.rint((values - parts[0]) * _FINE_UNIT))
    if adaptive:
        parts.append(summed_tails.site_values(summary, names, of_tails))
    return np.concatenate(parts).astype(np.int64)


def _scale_values(summary: Summary, names: Encoding, totals: Sequence[Numbers]) -> Numbers:
    own = {key: c for c in summary.columns for key in (name_key(c.name), f"\0{c.name}")}
    columns = [own.get(f"\0{c.name}") or own.get(name_key(c.name)) for c in names.columns]
    alike = [
        c.moments if c and ("date" in c.kind) == ("date" in wanted.kind) else None
        for c, wanted in zip(columns, names.columns, strict=True)
    ]
    mean, deviation = np.array([m or (math.nan,) * 2 for m in (*alike, summary.target)]).T
    size = np.hypot(mean, deviation)
    with np.errstate(divide="ignore"):
        order = (np.floor(np.log(size) / math.log(_BASE)) + _ORDERS // 2).clip(0, _ORDERS - 1)
    order[size == 0] = _ZERO
    if not totals:
        counts = order[:, None] == np.arange(_COUNTS)
        counts[:-1, _GAPS] = [c is None or c.missing for c in columns]
        return np.asarray(counts.ravel(), np.int64)
    magnitude, counted, givers = _givers(totals[0])
    values = mean
    if len(totals) > 1:
        centre = totals[1] / _UNIT * magnitude / givers.clip(1)
        values = distance_from_centre(mean - centre, deviation, givers)
    gives = (counted & (order[:, None] == np.arange(_GAPS))).any(axis=1)
    values = np.where(gives, values / magnitude, 0).clip(-_LARGEST, _LARGEST)
    return np.asarray(values * _UNIT)


def _givers(counts: Numbers) -> tuple[npt.NDArray[np.float64], npt.NDArray[np.bool_], Whole]:
    """Return for each column its usual magnitude, the orders whose sites give, and how many those
    sites are. [choice] A site whose numbers are far larger, as in another unit, stays out if enough
    others remain. Nobody gives to a sum of fewer than `LEAST_MEMBERS`."""
    sites = counts.reshape(-1, _COUNTS)[:, :_GAPS].clip(0, 2**20)
    running = sites[:, :_ZERO].cumsum(axis=1)
    usual = (2 * running >= running[:, -1:]).argmax(axis=1)
    counted = np.arange(_GAPS) <= usual[:, None] + 1
    counted[:, _ZERO] = True
    counted |= (sites * counted).sum(axis=1, keepdims=True) < LEAST_MEMBERS
    counted &= sites.sum(axis=1, keepdims=True) >= LEAST_MEMBERS
    magnitude = np.where(running[:, -1] > 0, _BASE ** (usual - _ORDERS // 2 + 0.5), 1.0)
    return magnitude, counted, (sites * counted).sum(axis=1)


def with_scales(names: Encoding, totals: Sequence[Whole], plan: Plan) -> Encoding:
    """Return the encoding `names` with the scales and gaps that the `STEPS` totals tell.

    A column that seems constant is left out: a summary hides the few rows that differ from the
    rest, and an input would mark just those.
    """
    totals, of_tails = _parted(names, totals, adaptive=plan.adaptive)
    magnitude, _, givers = _givers(totals[0])
    means, reaches = (own / _UNIT * magnitude / givers.clip(1) for own in totals[1:])
    varies = reaches > 4 * magnitude / (_UNIT * (_FINE_UNIT if plan.adaptive else 1))
    scales = []
    for mean, reach, count, usual, is_spread in zip(
        means, reaches, givers, magnitude, varies, strict=True
    ):
        if is_spread:
            digits = 2 - math.floor(math.log10(reach))
            scales.append(
                Scale(centre=round(float(mean), digits), scale=round(float(reach), digits))
            )
        else:  # a constant is only centred; of too few sites, only the magnitude is known
            digits = 13 if plan.adaptive else 8
            scales.append(
                Scale(centre=float(f"{mean:.{digits}g}"), scale=1.0 if count else float(usual))
            )
    columns, gaps = [], totals[0].reshape(-1, _COUNTS)[:, _GAPS]
    for column, scale, lacking in zip(names.columns, scales, gaps, strict=False):
        keys: dict[str, object] = {"indicator": bool(lacking >= LEAST_MEMBERS)}
        if not column.categories:
            is_raw = names.clip is None and "date" not in column.kind
            keys |= {"fill": scale.centre} if is_raw else dict(scale)
        columns.append(column.model_copy(update=keys))
    target = None if names.target is None else scales[-1]
    encoding = names.model_copy(update={"columns": tuple(columns), "target": target})
    if plan.adaptive:
        encoding = summed_tails.with_tails(encoding, of_tails, plan)
    if not _may_drop_columns(plan):
        return encoding
    pairs = zip(encoding.columns, varies | (givers == 0), strict=False)
    kept = tuple(own for own, stays in pairs if stays or not own.is_plain)
    return encoding.model_copy(update={"columns": kept or encoding.columns})


def encoding_of(summaries: Mapping[int, Summary], plan: Plan) -> Encoding:
    """Return the encoding that sites of these summaries agree on under a plan, by peer index."""
    if not plan.by_sums:
        return merge(summaries, plan)
    names = merged_names({index: names_of(own) for index, own in summaries.items()}, plan)
    totals: list[Whole] = []
    while len(totals) < STEPS:
        parts = [site_values(s, names, totals, adaptive=plan.adaptive) for s in summaries.values()]
        totals.append(np.sum(parts, axis=0))
    return with_scales(names, totals, plan) if len(summaries) >= LEAST_MEMBERS else names
