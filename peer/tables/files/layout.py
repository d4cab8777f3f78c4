"""Finds the header, or that there is none, in the first rows of a file or a sheet."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import NamedTuple

from peer.base.names import name_key, printable
from peer.data.encoding.cells import clean, is_missing, is_numeric, whole
from peer.errors import UserError
from peer.tables.files.options import Options, check_shape, ordinal
from peer.tables.files.spellings import is_value
from peer.wording import option

Record = tuple[int, list[str]]
"""The line or row in which a record begins, and its cells."""

INDEX = re.compile(r"Unnamed: 0(\.[0-9]+)*")
"""The names that pandas gives a first column without one, each time it reads its own file."""


class Layout(NamedTuple):
    """`names` has "" for a nameless column. The data begin in line `start`. A row may have up to
    `widest` cells if the extra ones are empty. `valued` are columns known to hold no words."""

    names: list[str]
    start: int
    widest: int
    headed: bool = True
    valued: frozenset[int] = frozenset()
    notes: tuple[str, ...] = ()


def is_blank(row: Sequence[str]) -> bool:
    """Tell whether all cells are empty."""
    return not any(map(str.strip, row))


def is_comment(row: Sequence[str]) -> bool:
    """Tell whether a row begins like a comment."""
    return row[0].startswith(("#", "//")) and not is_missing(row[0])


def is_word(cell: str) -> bool:
    """Tell whether a cell is neither a number, a date, a time nor missing."""
    return not is_value(cell) and not is_missing(cell)


def filled(row: Sequence[str]) -> int:
    """Return the number of cells that are not empty."""
    return len(row) - [*map(str.strip, row)].count("")


def head_of(records: Iterable[Record], options: Options) -> list[Record]:
    """Return the first records that are not blank: enough to tell the layout."""
    head: list[Record] = []
    cells = 0
    first = ordinal(options.dialect.header)
    for line, row in records:
        if line >= first and not is_blank(row):
            check_shape(options.source, 1, len(row))
            head.append((line, row))
            cells += min(len(row), 5000)
            if len(head) >= 200 or cells >= 20_000:
                break
    return head


def usual_width(rows: Sequence[Sequence[str]]) -> int:
    """Return the width of the rows that hold most separators."""
    # Data may begin with # too, so rows as wide as the last one always count.
    counts = Counter(len(row) for row in rows if len(row) == len(rows[-1]) or not is_comment(row))
    repeated = [width for width, count in counts.items() if count > 1 and width > 1]
    return max(repeated or counts, key=lambda width: counts[width] * (width - 1), default=0)


def named(names: Sequence[str], source: str) -> list[str]:
    """Return names with those of nameless columns filled in. Raises UserError for duplicates."""
    full = [name or f"Unnamed: {place}" for place, name in enumerate(names)]
    if names and not names[0]:
        taken = set(names)
        while full[0] in taken:
            full[0] += ".1"
    if len(set(full)) < len(full):
        name, count = Counter(full).most_common(1)[0]
        raise UserError(
            f"{source} has {count} columns {printable(name)!r}",
            "rename or remove all but one: a copy of the label would give it away",
        )
    return full


def find_layout(head: list[Record], options: Options, unit: str) -> Layout:
    """Return the layout that the records of `head_of` show. Raises UserError."""
    source, line = options.source, ordinal(options.dialect.header)
    if line and (not head or head[0][0] != line):
        raise UserError(
            f"{source} has no header in {unit} {line}", "correct " + option("header", "LINE")
        )
    if not head:
        raise UserError(f"{source}: the file is empty", "a table has a row for each sample")
    top = _Head(head, options)
    place, headed = (0, True) if line else top.beginning()
    line, row = head[place]
    notes = []
    if place:
        notes.append(
            f"{source}: the table begins in {unit} {line}; what is above it is left out "
            f"({printable(clean(' '.join(head[0][1])))!r})"
        )
    if not headed:
        names = [str(number + 1) for number in range(len(row))]
        return Layout(names, line, len(row), False, top.valued, tuple(notes))
    names, below = list(map(clean, row)), top.rows[place + 1 :]
    if not options.dialect.header and top.is_guess(row):
        notes.append(
            f"{source}, {unit} {line}: read as the header; add "
            + option("header", False)
            + " if it is data"
        )
    if names[0] == "#" and len(names) == top.width + 1:  # as numpy.savetxt writes it
        del names[0]
    elif name_key(names[0]) not in options.expect and (
        name_key(names[0].removeprefix("#")) in options.expect
    ):
        names[0] = names[0][1:].strip()
    if _has_row_names(len(names), below):
        names.insert(0, "")
    if len(below) > 2 and below[0] != row and top.is_units(place + 1):
        line = head[place + 1][0]
        notes.append(f"{source}, {unit} {line}: left out as a second header row, such as units")
    widest = max(len(names), len(below[0]) if below else 0)
    return Layout(names, line + 1, widest, True, top.valued, tuple(notes))


def _has_row_names(names: int, rows: list[list[str]]) -> bool:
    """Tell whether rows begin with a name that has no cell in the header, as R writes them."""
    if not rows or any(len(row) != names + 1 for row in rows) or is_blank([r[-1] for r in rows]):
        return False
    firsts = [row[0] for row in rows]
    if len(set(firsts)) < len(rows) or len(rows) < 2:
        return False
    return len(rows) >= 20 or _counts_up(firsts) or all(map(is_word, firsts))


def _counts_up(cells: Sequence[str]) -> bool:
    return any(
        all(whole(cell.strip()) == number for number, cell in enumerate(cells, first))
        for first in (0, 1)
    )


class _Head:
    """The first rows, and which columns hold values in their lower half."""

    def __init__(self, head: list[Record], options: Options) -> None:
        self.options = options
        self.lines = [line for line, _ in head]
        self.rows = [row for _, row in head]
        self.width = usual_width(self.rows)
        self.body = [row for row in self.rows if len(row) == self.width]
        self.places = [j for j in range(self.width) if j < 50 or j >= self.width - 50]
        lower = self.body[len(self.body) // 2 :][:20]
        self.valued = frozenset(
            j
            for j in self.places
            if sum(1 if is_value(row[j]) else is_missing(row[j]) - 1 for row in lower) > 0
        )
        self.used = max(map(filled, lower))

    def beginning(self) -> tuple[int, bool]:
        """Return the first row of the table, and whether it is a header."""
        given = self.options.dialect.header
        full = [i for i, row in enumerate(self.rows) if 2 * filled(row) > self.used]
        fitting = [i for i in full if len(self.rows[i]) == self.width]
        first = next((i for i in fitting if self._is_data(self.rows[i])), fitting[0])
        if given != "no":
            above = [i for i in full if i < first and self._is_above_data(i)]
            # A cell of a data row may equal a name, so rows below a header do not count.
            headed = not self.valued or any(len(self.rows[i]) == self.width for i in above)
            near = [
                i
                for i in full
                if i < first
                or (i == first and not (headed and self.valued))
                or (i <= first + 20 and (self._after_gap(i) or not headed) and self._has_names(i))
            ]
            if expected := self._expected(near):
                return self._best(expected), True
            # "Year,2024" in a block above the table looks like data.
            above += [
                i for i in fitting[1:10] if i > first and self._after_gap(i) and self.is_units(i)
            ][:1]
            if any(
                len(self.rows[i]) >= filled(self.rows[first])
                or _has_row_names(len(self.rows[i]), self.rows[i + 1 :])
                for i in above
            ):
                return self._best(above), True
            if self._is_header(first):
                return first, True
            if above or given:
                return self._best(above or [first]), True
        for i, row in enumerate(self.rows[:first]):
            sparse = len(row) == self.width and filled(row) > 1 and self._is_data(row)
            if not is_comment(row) and (i in fitting or sparse or not is_word(row[0])):
                return i, False
        return first, False

    def is_guess(self, row: list[str]) -> bool:
        """Tell whether a header could as well be data."""
        if all(map(is_numeric, row)):
            return len(row) < 4 or not _counts_up(row)
        doubtful = not self.valued or (len(row) == self.width and self._is_data(row))
        return doubtful and self.options.expect.isdisjoint(map(name_key, row))

    def is_units(self, i: int) -> bool:
        """Tell whether a row has words of its own, and no value, where other rows have values."""
        row = self.rows[i]
        return (
            len(row) == self.width
            and not any(map(is_value, row))
            and (
                2 * self._own_words(row) > max(2, len(self.valued) - 1)
                or (self._own_words(row) > 0 and not row[0].strip() and len(self.valued) > 1)
            )
            and self.rows.count(row) == 1
        )

    def _has_names(self, i: int) -> bool:
        row = self.rows[i]
        return len(row) == self.width and (not self.valued or self._own_words(row) > 0)

    def _expected(self, candidates: list[int]) -> list[int]:
        """Return the rows with most of the names that the caller expects."""
        wanted = {key for key in self.options.expect if not is_numeric(key)}
        if not wanted:
            return []
        hits = {i: len(wanted.intersection(map(name_key, self.rows[i]))) for i in candidates}
        most = max(hits.values(), default=0)
        found = [i for i in candidates if most and hits[i] == most]
        # A class may have the name of its column.
        return found[:1] + [i for i in found[1:] if self.is_units(i)]

    def _best(self, candidates: list[int]) -> int:
        def merit(i: int) -> tuple[int, ...]:
            row = self.rows[i]
            names = filled(row[1:]) + 1 - (self.width > 1 and row[0].strip().endswith(":"))
            words = not any(map(is_value, row[:50]))
            return min(names, self.width), not is_comment(row), words, self._after_gap(i)

        return max(candidates, key=merit) if len(candidates) > 1 else candidates[0]

    def _after_gap(self, i: int) -> bool:
        breaks = sum(cell.count("\n") for cell in self.rows[i - 1])
        return i > 0 and self.lines[i] > self.lines[i - 1] + 1 + breaks

    def _is_data(self, row: list[str]) -> bool:
        values = sum(is_value(row[j]) for j in self.valued)
        if not self.valued:
            return not row[0].startswith("# ")
        return values > sum(is_word(row[j]) for j in self.valued)

    def _is_above_data(self, i: int) -> bool:
        row = self.rows[i]
        if len(row) == self.width:
            return self._own_words(row) > 0
        return (row[0] == "#" and len(row) == self.width + 1) or (
            not is_comment(row) and any(map(is_word, row))
        )

    def _recurs(self, row: list[str], j: int) -> bool:
        return any(other[j] == row[j] and other != row for other in self.body)

    def _own_words(self, row: list[str]) -> int:
        return sum(is_word(row[j]) and not self._recurs(row, j) for j in self.valued)

    def _is_header(self, i: int) -> bool:
        """Tell whether the first row that could be data is a header."""
        row, options = self.rows[i], self.options
        words = [j for j in self.places if is_word(row[j])]
        values = [cell.strip() for cell in row if is_value(cell)]
        if self.rows[i + 1 : i + 3] == [row, row] or (
            words and 2 * sum(self._recurs(row, j) for j in words) >= len(words)
        ):
            return False
        counting = len(values) > 1 and _counts_up(values) and "." not in "".join(values)
        by_number = bool(options.expect) and all(
            0 < ordinal(key) <= self.width for key in options.expect
        )
        if counting and len(values) > 3:
            return True
        if options.fallback.header == "no" or (
            by_number and not options.expect <= set(map(name_key, row))
        ):
            return False
        if not values:
            return bool(words)
        if len(set(values)) < len(values):
            return False
        return (
            (counting and (not words or len(self.body) > 1))
            or (not by_number and self._own_words(row) > 0)
            or (not by_number and bool(options.expect & set(map(name_key, values))))
            or (not row[0] and len(self.body) > 2 and _counts_up([r[0] for r in self.body[1:]]))
            or self._is_axis(row, values)
        )

    def _is_axis(self, row: list[str], values: list[str]) -> bool:
        """Tell whether numbers rise in equal steps, as years do, in this row only."""

        def even(cells: list[str]) -> bool:
            numbers = [float(cell) for cell in cells if is_numeric(cell)]
            steps = {round(b - a, 6) for a, b in pairwise(numbers)}
            years = all(1900 <= number <= 2100 for number in numbers)
            return len(steps) == 1 and min(steps) > 0 and (len(numbers) > 4 or years)

        others = [other for other in self.body if other is not row]
        return bool(others) and even(values) and not any(map(even, others))
