"""Decides what each column holds, and settles decimal mark and order of dates for the table."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import replace
from itertools import chain
from math import isnan
from typing import NamedTuple

import numpy as np
import numpy.typing as npt

from peer.base.names import printable
from peer.data.encoding.cells import clean, first_padded, is_missing, is_numeric
from peer.data.encoding.column import Column
from peer.errors import UserError
from peer.tables.files import spellings
from peer.tables.files.mending import recoded
from peer.tables.files.options import MARKS, ORDERS, Options
from peer.tables.files.spellings import LARGEST, Floats
from peer.tables.files.table import Table
from peer.wording import either, option

Mask = npt.NDArray[np.bool_]

MAX_NOTES = 20

_MAY_BE_VALUE = re.compile(r"\d|inf", re.I)
_READERS: dict[str, Callable[[str], tuple[float, ...]]] = {
    "decimal": spellings.number,
    "dates": spellings.date,
    "hours": spellings.hours,
}
_WORDS = {"decimal": tuple(MARKS), "dates": ORDERS, "hours": ("hours",)}
_EITHER_ORDER = option("dates", "dmy") + " or " + option("dates", "mdy")
_WRITE_DATES = "write dates as 2022-01-31"
_GIVE_NUMBERS = "give numbers in place of their texts"
_AMBIGUOUS = {
    "decimal": (
        "may have a decimal mark or a separator of thousands",
        either(
            "name the decimal mark: "
            + option("decimal", "comma")
            + " or "
            + option("decimal", "point"),
            rows=_GIVE_NUMBERS,
        ),
    ),
    "dates": (
        "may have the day or the month first",
        either("add " + _EITHER_ORDER, rows=_WRITE_DATES),
    ),
}


class _Readings(NamedTuple):
    """The values [levels, words] of a column for each word of an option, the levels that are
    stray words, and the words that the column proves."""

    option: str
    values: Floats
    stray: Mask
    proved: frozenset[str]


def typed(raw: Table, options: Options, decimal: str | None = None) -> Table:
    """Return a table with the numbers and dates that its columns of raw text hold.

    `decimal` is the mark that its columns of numbers have proved. Raises UserError.
    """
    return raw if options.verbatim else _Typing(recoded(raw, options), options, decimal).table()


class _Typing:
    def __init__(self, raw: Table, options: Options, decimal: str | None) -> None:
        self.raw = raw
        self.options = options
        self.notes = list(raw.notes)
        self.readings = {
            column.name: _readings(column, as_text=column.name in options.text)
            for column in raw.columns
            if column.kind == "text"
        }
        self.proved: dict[str, set[str]] = {option: set() for option in _WORDS}
        self.proved["decimal"].update([decimal] if decimal else [])
        # A label such as "1,2" counts only where the features prove nothing.
        for as_text in (False, True):
            settled = as_text and bool(self.proved["decimal"])
            for name, found in self.readings.items():
                if found and not settled and (name in options.text) == as_text:
                    self.proved[found.option] |= found.proved

    def table(self) -> Table:
        columns = [self._column(column) for column in self.raw.columns]
        # Many short columns are checked together: a call per column would dominate.
        numeric = [place for place, column in enumerate(columns) if column.kind == "number"]
        step = max(1, (1 << 15) // max(1, len(self.raw)))
        for start in range(0, len(numeric), step):
            places = numeric[start : start + step]
            arrays = [columns[place].values for place in places]
            values = np.concatenate(arrays) if step > 1 else arrays[0]
            if (values > LARGEST).any() or (values < -LARGEST).any():
                for place in places:
                    columns[place] = self._finite(columns[place])
        if len(self.notes) > MAX_NOTES:
            more = len(self.notes) - MAX_NOTES
            self.notes[MAX_NOTES:] = [f"{self.raw.source}: and {more} more notes"]
        dialect = replace(
            self.options.dialect, decimal=self._known("decimal"), dates=self._known("dates")
        )
        return replace(self.raw, columns=tuple(columns), dialect=dialect, notes=tuple(self.notes))

    def _known(self, option: str) -> str | None:
        return getattr(self.options.dialect, option, None) or _only(self.proved[option])

    def _column(self, column: Column) -> Column:
        if column.kind != "text":
            return column
        options, inferred = self.options, self._inferred(column)
        if options.retype is None:
            return inferred
        return options.retype(options.mending.names[column.name], column, inferred, options.dialect)

    def _inferred(self, column: Column) -> Column:
        found = self.readings.pop(column.name)
        if found is None:
            return clean_text(column)
        if column.name in self.options.text:
            return clean_text(self._respelled(column, found))
        values = self._values(column, found)
        if found.stray.any():
            count = np.count_nonzero(found.stray[column.values])
            noun = {"decimal": "number", "dates": "date", "hours": "time"}[found.option]
            self.notes.append(f"{self._first(column, found.stray)} is no {noun}; {_missing(count)}")
        if found.option == "dates":
            return Column(column.name, "date", values[column.values])
        return Column(column.name, "number", values[column.values], (), first_padded(column.levels))

    def _respelled(self, column: Column, found: _Readings) -> Column:
        """Return a column of text with its numbers as Python reads them: it may be a target."""
        if found.proved == {"comma"} and self._known("decimal") == "point":
            return column
        # A few amounts such as 5 % and 10 % are names of classes.
        many = len(column.levels) > min(20, max(4, len(column.values) // 2))
        levels = []
        for level, value in zip(column.levels, self._values(column, found).tolist(), strict=True):
            text = clean(level)
            if not isnan(value) and (many or not text.strip("0123456789.,' eE+-\u2212")):
                text = text.replace(",", ".")
                if not is_numeric(text) or float(text) != value:
                    text = repr(value).removesuffix(".0")
            levels.append(text)
        return column._replace(levels=tuple(levels))

    def _values(self, column: Column, found: _Readings) -> Floats:
        """Return the value of each level. Raises UserError where nothing tells which it is."""
        option, values = found.option, found.values
        word = getattr(self.options.dialect, option, None) or _only(found.proved)
        if option == "dates" and (word or found.proved):
            order = word or min(found.proved)
            wrong = np.isnan(values[:, ORDERS.index(order)]) & ~np.isnan(values).all(axis=1)
            if wrong.any() and order != _only(found.proved):
                raise UserError(
                    f"{self._first(column, wrong)} is no date in the order {order}",
                    either(
                        "write all dates in one order, and name it: " + _EITHER_ORDER,
                        rows=_WRITE_DATES,
                    ),
                )
            found.stray[wrong] = True
            self._note_other_order(column, values, order)
            return values[:, ORDERS.index(order)]
        low: Floats = np.fmin.reduce(values[:, :2], axis=1)
        doubtful = low < np.fmax.reduce(values[:, :2], axis=1)
        if option == "dates":
            found.stray[np.isnan(low) & ~np.isnan(values[:, 2])] = True
            if (self._known(option) or self._fallback(option)) == "ymd" and (
                np.isnan(values[:, 2]) <= np.isnan(low)
            ).all():
                return values[:, 2]
        elif found.proved == {"comma"} and "point" in self.proved[option]:
            first = self._first(column, np.isnan(values[:, 0]) & ~np.isnan(low))
            self.notes.append(f"{first} is read with a decimal comma; other columns have points")
        if not doubtful.any():
            return low
        if option == "decimal":
            word = word or self._mark_of_training(column, doubtful)
        word = word or self._known(option) or self._fallback(option)
        if word in (None, "ymd"):
            word = self._customary(column, found, doubtful)
        return np.where(doubtful, values[:, _WORDS[option].index(word)], low)

    def _note_other_order(self, column: Column, values: Floats, order: str) -> None:
        """Note dates that the `order` of their column reads otherwise than the training's would."""
        trained = self.options.fallback.dates
        if self.options.dialect.dates is None and {order, trained} == {"dmy", "mdy"}:
            doubtful = np.abs(values[:, 0] - values[:, 1]) > 0
            if doubtful.any():
                self.notes.append(
                    f"{self._first(column, doubtful)} is read in the order {order}, which another "
                    f"date shows, but the training's file had {trained}; write all dates in one "
                    "order, or as 2024-01-31"
                )

    def _mark_of_training(self, column: Column, doubtful: Mask) -> str | None:
        """Return the training file's decimal mark if another column contradicts it in rows that are
        no file, and thus may come from several sources. A file keeps its own, with a note."""
        trained = self.options.fallback.decimal
        if trained is None or self._known("decimal") in (None, trained):
            return None
        here, there = self.options.dialect.separator, self.options.fallback.separator
        if here is None:
            return trained
        if here == there:
            self.notes.append(
                f"{self._first(column, doubtful)} is read with a separator of thousands, as "
                "other columns suggest; "
                + _adding_mark(trained, "to read it as the training's file was")
            )
        return None

    def _fallback(self, option: str) -> str | None:
        here, there = self.options.dialect.separator, self.options.fallback.separator
        # Another separator means another program or locale.
        if self.proved[option] or (option == "decimal" and here and there and here != there):
            return None
        return getattr(self.options.fallback, option, None)

    def _customary(self, column: Column, found: _Readings, doubtful: Mask) -> str:
        """Return the reading that custom gives 1.234 and 03.04.2024. Raises UserError otherwise."""
        dotted = np.array(
            ["." in (level.strip()[:3] if found.option == "dates" else level)
             for level in column.levels]
        )  # fmt: skip
        if (doubtful & ~dotted).any():
            cause, hint = _AMBIGUOUS[found.option]
            raise UserError(f"{self._first(column, doubtful & ~dotted)} {cause}", hint)
        if found.option == "dates":
            return "dmy"
        if self.options.dialect.separator == "semicolon" or self.proved["decimal"]:
            self.notes.append(
                f"{self._first(column, doubtful)} is read with a decimal point; "
                + _adding_mark("comma", "if the point separates thousands")
            )
        return "point"

    def _finite(self, column: Column) -> Column:
        beyond = np.abs(column.values) > LARGEST
        if not beyond.any():
            return column
        self.notes.append(
            f"{self.raw.where(int(beyond.argmax()))}: the number in column "
            f"{printable(column.name)!r} is not finite in 32 bits; {_missing(beyond.sum())}"
        )
        return column._replace(values=np.where(beyond, np.nan, column.values))

    def _first(self, column: Column, levels: Mask) -> str:
        row = int(levels[column.values].argmax())
        cell = printable(clean(column.levels[column.values[row]]))
        return f"{self.raw.where(row)}: {cell!r} in column {printable(column.name)!r}"


def _adding_mark(mark: str, purpose: str) -> str:
    return either("add " + option("decimal", mark) + f" {purpose}", rows=_GIVE_NUMBERS)


def _missing(count: int | np.integer) -> str:
    return "it counts as missing" if count == 1 else f"{count} such cells count as missing"


def _only(words: set[str] | frozenset[str]) -> str | None:
    return min(words) if len(words) == 1 else None


def clean_text(column: Column) -> Column:
    """Return a column with clean levels; those that become equal are merged."""
    levels: dict[str, int] = {}
    codes = [levels.setdefault(clean(level), len(levels)) for level in column.levels]
    return Column(column.name, "text", np.array(codes, np.int32)[column.values], tuple(levels))


def _readings(column: Column, *, as_text: bool) -> _Readings | None:
    """Return how a column reads as numbers, dates or times; None if it is text."""
    levels = column.levels
    if not any(map(_MAY_BE_VALUE.search, levels)) and not all(map(is_missing, levels)):
        return None
    counts = np.bincount(column.values, minlength=len(levels))
    sample = column.values[:: max(1, len(column.values) // 200)].tolist()
    probes = [levels[code] for code in sample if not is_missing(levels[code])]
    for key in ["decimal"] if as_text else _READERS:
        read, words = _READERS[key], _WORDS[key]
        if len(probes) > 20 and all(isnan(v) for cell in set(probes) for v in read(cell)):
            continue
        values = np.fromiter(chain.from_iterable(map(read, levels)), np.float64)
        values = values.reshape(len(levels), len(words))
        valid = ~np.isnan(values)
        good = np.asarray(valid.any(axis=1))
        stray = ~good
        stray[~good] = [not is_missing(levels[code]) for code in np.flatnonzero(~good)]
        if not _few(counts[stray].sum(), counts[good].sum(), np.count_nonzero(good)):
            continue
        proved = set()
        if key != "hours":
            proved = {words[i] for i in (0, 1) if (valid[:, i] & ~valid[:, 1 - i]).any()}
        if key == "dates":
            usual = counts[valid[:, :2].any(axis=1)].sum()
            if valid[good, 2].all() and not _few(counts[good].sum() - usual, usual, 0):
                proved = {"ymd"}
        return _Readings(key, values, stray, frozenset(proved))
    return None


def _few(words: int, values: int, distinct: int | np.integer) -> bool:
    """Tell whether the words of a column are slips. Among few distinct numbers, a frequent word
    is one more category: 2, 4, more."""
    share = 0.2 if distinct > 20 else 0.05
    return bool(words <= share * (words + values) or (words == 1 and values > 1))
