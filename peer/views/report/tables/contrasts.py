"""The changes of one column whose effects a report shows, in a site's own names and units."""

from __future__ import annotations

import calendar
import math
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

import numpy as np

from peer.base.names import name_key
from peer.data.dataset.dataset import Array
from peer.data.encoding.cells import is_numeric
from peer.data.encoding.column import is_yes_no, truth_of
from peer.data.encoding.layout import PERIODS, UNSEEN, category_places
from peer.data.encoding.moments import moments_of
from peer.plan.tables.data import ColumnEncoding
from peer.tables.files.rules import Rule, factor_and_offset, for_site, names_of_file, rules_of
from peer.tables.sources.sites import Site
from peer.views.report.digits import number

_YEAR, _WEEK = PERIODS["date"]
_THURSDAY = 3
"""The weekday of day 0, counted from Monday."""

Probe = Callable[[float, Sequence[float]], Array]
"""Gives the changes [n, outputs] of a linear model when one column goes from a cell to each of n
others. A change for which the model has no estimate is NaN."""


class Contrast(NamedTuple):
    """A `change` in words, and a column's cell `before` and `after` it, as `cells_of` has them."""

    change: str
    before: float
    after: float


class OwnColumn(NamedTuple):
    """A column of the `encoding` at one site: its `name` there, its `cells` [m] in the training
    rows, and the site's `rules` that have changed their values."""

    encoding: ColumnEncoding
    name: str
    cells: Array
    rules: tuple[Rule, ...] = ()

    @property
    def present(self) -> Array:
        """The cells that are not missing."""
        return np.asarray(self.cells[~np.isnan(self.cells)])

    @property
    def median(self) -> float:
        """A usual cell; the federation's centre if the site has none."""
        if not len(present := self.present):
            return self.encoding.centre
        return float(np.quantile(present, 0.5, method="lower"))

    @property
    def spread(self) -> float:
        """The cells' deviation without outliers; the federation's if they do not vary."""
        (moments,) = moments_of(self.cells[None])
        return (moments and moments.deviation) or self.encoding.scale


def own_columns(site: Site, columns: Sequence[ColumnEncoding], cells: Array) -> list[OwnColumn]:
    """Return the encoding's `columns` as a site has them, with its `cells` [m, columns]."""
    table = site.table
    rules = for_site(rules_of(table.dialect), [site.name, *names_of_file(table.source)])
    earlier = {name_key(rule.parts[0]): rule.column for rule in rules if rule.key == "rename"}
    header = set(map(name_key, table.header))
    found = []
    for column, own in zip(columns, cells.T, strict=True):
        name = earlier.get(name_key(column.name), column.name)
        # A rule may call a column by its earlier name, unless another column has that name now.
        keys = {name_key(column.name)} | ({name_key(name)} - header)
        held = tuple(rule for rule in rules if name_key(rule.column) in keys)
        found.append(OwnColumn(column, name, own, held))
    return found


def contrasts(column: OwnColumn, probe: Probe) -> Iterator[Contrast]:
    """Yield the changes of a column that are worth showing."""
    encoding = column.encoding
    usual = column.median
    usual_text = "a usual value"
    if encoding.categories:
        usual = _usual_category(column, probe)
        usual_text = _category(column, usual)
        for code in range(len(encoding.categories)):
            if code != usual:
                yield Contrast(f"{_category(column, code)} against {usual_text}", usual, code)
    elif encoding.kind in PERIODS:
        yield from _of_dates(column, probe)
    elif encoding.kind == "yes-no":
        usual = 0
        usual_text = _answer(column, "no", 0)
        yield Contrast(f"{_answer(column, 'yes', 1)} against {usual_text}", 0, 1)
    else:
        yield _of_numbers(column)
        factor, offset = _conversion(column)
        usual_text = number((usual - offset) / factor, column.spread / abs(factor))
    if encoding.indicator:
        yield Contrast(f"missing against {usual_text}", usual, math.nan)


def _usual_category(column: OwnColumn, probe: Probe) -> int:
    """Return the site's most frequent category among those that the model has a weight for."""
    codes = range(len(column.encoding.categories))
    counts = np.bincount(column.cells[column.cells >= 0].astype(int), minlength=len(codes))
    return int(np.where(np.isnan(probe(UNSEEN, codes)[:, 0]), -1, counts).argmax())


def _category(column: OwnColumn, code: int) -> str:
    categories = column.encoding.categories
    recoded = [rule.parts for rule in column.rules if rule.key == "recode"]
    words = [old for old, new in recoded if category_places([new], categories) == [code]]
    return _with_own_words(f"'{categories[code]}'", words)


def _answer(column: OwnColumn, name: str, value: int) -> str:
    recoded = [rule.parts for rule in column.rules if rule.key == "recode"]
    return _with_own_words(name, [old for old, new in recoded if _value_of(new) == value])


def _value_of(cell: str) -> float:
    """Return the number that a cell stands for; yes is 1, and no is 0."""
    if is_numeric(cell):
        return float(cell)
    return float(truth_of(cell)) if is_yes_no([cell]) else math.nan


def _with_own_words(name: str, words: Sequence[str]) -> str:
    return f"{name} (here {', '.join(map(repr, words))})" if words else name


def _conversion(column: OwnColumn) -> tuple[float, float]:
    """Return the factor and the offset that have made cells of the site's own numbers."""
    rules = [rule for rule in column.rules if rule.key == "convert"]
    return factor_and_offset(rules[-1]) if rules else (1.0, 0.0)


def _of_numbers(column: OwnColumn) -> Contrast:
    """Return a round step in the site's own unit. A long-tailed column enters the model by its
    logarithm, so its change is a doubling from the site's median."""
    encoding = column.encoding
    factor, offset = _conversion(column)
    values = (column.present - offset) / factor
    median = (column.median - offset) / factor
    is_whole = bool(len(values)) and np.allclose(values, values.round(), rtol=0, atol=1e-5)

    def between(change: str, before: float, after: float) -> Contrast:
        return Contrast(change, before * factor + offset, after * factor + offset)

    if is_whole and set(values.round().tolist()) == {0, 1}:
        return between(f"{_answer(column, '1', 1)} against {_answer(column, '0', 0)}", 0, 1)
    step = _round_step(column.spread / abs(factor))
    step = max(step, 1) if is_whole else step
    if encoding.log is not None:
        if median > 0:
            change = f"a doubling, from {number(median)} to {number(2 * median)}"
            return between(change, median, 2 * median)
        # Nothing doubles 0, and the effect of a step depends on where it starts.
        larger = values[values > median]
        other = np.quantile(larger, 0.5, method="lower") if len(larger) else median + step
        return between(f"{number(other)} against {number(median)}", median, other)
    # Far from the federation's centre, inputs are clipped, and a step would change nothing.
    reach = encoding.centre + encoding.scale * np.array([-1, 1])
    start = float(np.clip(column.median, *reach))
    return Contrast(f"{number(step)} more", start, start + step * factor)


def _round_step(spread: float) -> float:
    """Return the nearest of ..., 0.5, 1, 2, 5, 10, ... Steps of about one deviation make the
    effects of different columns comparable."""
    power = 10.0 ** math.floor(math.log10(spread))
    return min((power * own for own in (1, 2, 5, 10)), key=lambda own: abs(math.log(own / spread)))


def _of_dates(column: OwnColumn, probe: Probe) -> Iterator[Contrast]:
    """Yield the trend, and the highest against the lowest point of each cycle."""
    if not len(days := column.present):
        return
    middle = column.median

    def extremes(what: str, cells: Array, text: Callable[[float], str]) -> Iterator[Contrast]:
        if len(cells) < 2:
            return
        changes = np.nan_to_num(probe(cells[0], cells.tolist()))
        curve = changes[:, np.ptp(changes, axis=0).argmax()]
        low, high = cells[[curve.argmin(), curve.argmax()] if np.ptp(curve) else [0, -1]]
        yield Contrast(f"{what}: {text(high)} against {text(low)}", low, high)

    has_years = np.ptp(days) >= _YEAR
    if has_years:
        years = max(1, _round_step(column.spread / _YEAR))
        # Whole weeks keep the weekday, and whole years the season.
        half = round(years * _YEAR / _WEEK) * _WEEK / 2
        change = "a year later" if years == 1 else f"{number(years)} years later"
        yield Contrast(change, middle - half, middle + half)
    weeks = middle + _WEEK * np.arange(-26, 26)
    weeks = weeks[(weeks >= days.min()) & (weeks <= days.max())]
    yield from extremes("time of year" if has_years else "date", weeks, _day)
    week = middle + np.arange(-3, 4)
    yield from extremes("weekday", week[np.isin(week // 1 % 7, days // 1 % 7)], _weekday)
    if column.encoding.kind == "date-time":
        hours = np.unique((days % 1 * 24 + 1e-6) // 1 % 24)
        yield from extremes("hour", middle // 1 + hours / 24, _hour)


def _day(day: float) -> str:
    return str(np.datetime64(math.floor(day), "D"))


def _weekday(day: float) -> str:
    return calendar.day_name[(math.floor(day) + _THURSDAY) % 7]


def _hour(day: float) -> str:
    return f"{round(day % 1 * 24):02}:00"
