"""Collects the data rows below a header by column, without comments, footers and totals."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from itertools import chain, compress

import numpy as np
import numpy.typing as npt

from peer.base.names import printable
from peer.data.encoding.cells import clean, first_padded
from peer.data.encoding.column import Column
from peer.errors import UserError
from peer.tables.files import spellings
from peer.tables.files.layout import (
    INDEX,
    Layout,
    Record,
    filled,
    is_blank,
    is_comment,
    is_word,
    named,
)
from peer.tables.files.mending import converted
from peer.tables.files.options import MARKS, Options, check_shape
from peer.tables.files.table import Table
from peer.tables.files.totals import NO_SUMS, TOTAL, typed_without_totals
from peer.wording import option

BATCH = 20_000
"""Cells that are converted together."""
MAX_FOOTER = 50
"""Rows of a footer."""

_TOTAL = re.compile(rf"({TOTAL})( ?:| \(.*\))?", re.I)
_REMARK = re.compile(
    r"[#*©`]|-{3}|(sources?|notes?|quelle|generated|exported|created|printed|page|end of)\b"
    r"|\(?\d+ (rows?|records?)\b",
    re.I,
)


class Rows:
    """The data rows so far, of `capacity` at most.

    The `plain` columns are stored as numbers with the decimal `mark`, which saves time and memory.
    Those that turn out to hold anything else are `spoiled`. All others are codes of distinct cells.
    """

    def __init__(
        self,
        layout: Layout,
        options: Options,
        unit: str,
        capacity: int,
        *,
        plain: Sequence[int],
        mark: str,
    ) -> None:
        self.layout, self.options, self.unit = layout, options, unit
        self.names = named(layout.names, options.source)
        self.plain, self.mark = plain, mark
        self.spoiled: set[int] = set()
        self.padded: dict[int, str] = {}
        self._is_plain = np.isin(np.arange(len(self.names)), plain).tolist()
        self.levels: dict[int, dict[str, int]] = {
            j: {}
            for j, name in enumerate(self.names)
            if not self._is_plain[j] and name not in options.skip
        }
        self.count = 0
        self.numbers = np.empty((len(plain), capacity))
        self.codes = {j: np.empty(capacity, np.int32) for j in self.levels}
        self.places = np.empty(capacity, np.int64)
        self.held: list[Record] = []  # a footer, unless data follow
        self._left_out: dict[str, tuple[Record, int]] = {}
        self._empty_at: int | None = None
        self._needed = max((j + 1 for j, name in enumerate(layout.names) if name), default=0)
        self._word = next((j for j, name in enumerate(layout.names) if is_word(name)), None)

    def add(self, records: Iterable[Record]) -> None:
        """Take records of any kind. Raises UserError for a ragged one."""
        batch, self.held = self.held, []
        try:
            for record in records:
                if record[0] >= self.layout.start and self._is_kept(record):
                    batch.append(record)
                    if len(batch) * len(self.names) >= BATCH:
                        batch = self._store_to_footer(batch)
        finally:  # a ragged line is reported before a later open quote
            self.held = self._store_to_footer(batch)

    def encode(self, j: int, cells: Iterable[str]) -> npt.NDArray[np.int32]:
        """Return the codes of cells of column j."""
        levels = self.levels[j]
        return np.array([levels.setdefault(cell, len(levels)) for cell in cells], np.int32)

    def reserve(self, lines: Sequence[int] | npt.NDArray[np.int64]) -> slice:
        """Return where the caller stores the rows of these lines in `numbers` and `codes`."""
        span = slice(self.count, self.count + len(lines))
        self.places[span] = lines
        self.count = span.stop
        return span

    def finish(self) -> None:
        """Decide on the last rows."""
        held, self.held = self.held, []
        totals = [self._is_total(row) for _, row in held]
        last_line = int(self.places[self.count - 1]) if self.count else self.layout.start - 1
        data, apart = 0, False
        for i, (line, row) in enumerate(held):
            apart = apart or totals[i] or line > last_line + 1
            last_line = line
            if not totals[i] and not self._is_footer(row, apart=apart):
                data, apart = i + 1, False
        self._store(held[:data])
        for record, total in zip(held[data:], totals[data:], strict=True):
            self._leave_out(record, "a row of totals" if total else "a footer")

    def table(self) -> Table:
        """Return the table with its text still raw."""
        source, names, count = self.options.source, self.names, self.count
        columns = {
            j: Column(names[j], "number", values, (), self.padded.get(j, ""))
            for j, values in zip(self.plain, self.numbers[:, :count], strict=True)
        }
        for j, levels in self.levels.items():
            columns[j] = Column(names[j], "text", self.codes[j][:count], tuple(levels))
        empty = {j for j, levels in self.levels.items() if is_blank(list(levels))}
        gone = {j for j in empty if not self.layout.names[j]}
        if not self.layout.headed:
            for j in reversed(range(len(names))):
                if j not in empty or names[j] in self.options.expect:
                    break
                gone.add(j)
        notes = list(self.layout.notes)
        for what, ((line, row), times) in self._left_out.items():
            more = f", and {times - 1} more" if times > 1 else ""
            shown = printable(clean(" ".join(row)))
            notes.append(f"{source}, {self.unit} {line}: left out as {what} ({shown!r}){more}")
        # pandas keeps such a row, so the user's numbers of the later rows differ from ours.
        if self._empty_at and count and self._empty_at < self.places[count - 1]:
            notes.append(
                f"{source}, {self.unit} {self._empty_at}: rows of empty cells are not counted"
            )
        header = tuple(name for j, name in enumerate(names) if j not in gone)
        kept = tuple(columns[j] for j in sorted(columns) if j not in gone)
        index = frozenset(filter(INDEX.fullmatch, header))
        return Table(source, header, kept, self.places[:count], self.unit, index, notes=(*notes,))

    def _is_kept(self, record: Record) -> bool:
        row, names, j = record[1], self.layout.names, self._word
        if is_blank(row):
            if len(row) > 1 and self._empty_at is None:
                self._empty_at = record[0]
            return False
        if is_comment(row) and (
            not self._needed <= len(row) <= self.layout.widest
            or (row[0].startswith("# ") and 0 in self.layout.valued)
        ):
            self._leave_out(record, "a comment")
            return False
        if (
            j is not None
            and 1 < self._needed <= len(row)
            and clean(row[j]) == names[j]
            and list(map(clean, row[: self._needed])) == names[: self._needed]
        ):
            self._leave_out(record, "a repeated header")
            return False
        return True

    def _leave_out(self, record: Record, what: str) -> None:
        first, times = self._left_out.get(what, (record, 0))
        self._left_out[what] = first, times + 1

    def _store_to_footer(self, batch: list[Record]) -> list[Record]:
        """Store records but for the last ones that may be a footer, and return those."""
        end = len(batch)
        while end > max(0, len(batch) - MAX_FOOTER):
            row = batch[end - 1][1]
            if self._total_at(row) is None and not self._is_footer(row, apart=True):
                break
            end -= 1
        self._store(batch[:end])
        return batch[end:]

    def _is_footer(self, row: list[str], *, apart: bool) -> bool:
        """Tell whether a row below the data is a remark; `apart`: an empty row is above it."""
        first = row[0].strip()
        if self._needed < 2 or not is_word(first):
            return False
        remark = bool(_REMARK.match(first)) or first.endswith(":")
        if len(row) < self._needed:
            sentence = " " in first and len(row) == 1
            return remark or sentence or apart or 0 in self.layout.valued
        if filled(row) == 1:
            return remark or apart or 0 in self.layout.valued
        return remark and apart and 0 in self.layout.valued

    def _total_at(self, row: list[str]) -> int | None:
        for j in chain(range(min(len(row), 50)), range(max(50, len(row) - 50), len(row))):
            if _TOTAL.fullmatch(row[j].strip()):
                return j
        return None

    def _is_total(self, row: list[str]) -> bool:
        """Tell a row of totals from a sample whose category is "total"."""
        at = self._total_at(row)
        if at is None or self.count < 2 or row[at] in self.levels.get(at, ()):
            return False
        if at in self.layout.valued or (at == 0 and not any(map(is_word, row[1:]))):
            return True
        sums = {
            j: [np.nansum(values)]
            for j, values in zip(self.plain[:50], self.numbers[:, : self.count], strict=False)
        }
        for j in self.layout.valued & self.levels.keys():
            readings = np.array([spellings.number(level) for level in self.levels[j]])
            sums[j] = np.nansum(readings[self.codes[j][: self.count]], axis=0).tolist()
        fits = [
            np.isclose(spellings.number(row[j]), total, rtol=0.01).any()
            for j, total in sums.items()
            if j < len(row) and row[j].strip()
        ]
        if 2 * sum(fits) >= len(fits) and (fits or filled(row) == 1):
            return True
        note = f"{self.options.source}: a last row says {row[at]!r}, {NO_SUMS}"
        self.layout = self.layout._replace(notes=(*self.layout.notes, note))
        return False

    def _store(self, batch: list[Record]) -> None:
        width = len(self.names)
        rows = [row if len(row) == width else self._fitted(line, row) for line, row in batch]
        span = self.reserve([line for line, _ in batch])
        if self.plain:
            cells = list(chain.from_iterable(compress(row, self._is_plain) for row in rows))
            values, others = spellings.plain_numbers(cells, self.mark)
            self.numbers[:, span] = values.reshape(len(rows), len(self.plain)).T
            self.spoiled.update(self.plain[place % len(self.plain)] for place in others)
        for j, codes in self.codes.items():
            codes[span] = self.encode(j, [row[j] for row in rows])

    def _fitted(self, line: int, row: list[str]) -> list[str]:
        width = len(self.names)
        if self._needed <= len(row) <= self.layout.widest and is_blank(row[width:]):
            return row[:width] + [""] * (width - len(row))
        hint = "every line has a cell for every column"
        if len(row) > width:
            hint = "quote cells that hold the separator, or name it: " + option("separator", "NAME")
        raise UserError(
            f"{self.options.source}, {self.unit} {line}: {len(row)} cell{'s' * (len(row) > 1)}, "
            f"but the {'header' if self.layout.headed else 'first row'} has {width}",
            hint,
        )


def read_rows(
    feed: Callable[[Rows], None],
    layout: Layout,
    options: Options,
    *,
    capacity: int,
    sample: list[Record],
    unit: str = "line",
) -> Table:
    """Return the table of the rows that `feed` adds. Raises UserError.

    The `sample` suggests which columns are plain numbers. If it was wrong, `feed` is called again.
    """
    check_shape(options.source, capacity, len(layout.names))
    options = options.found(header=options.dialect.header or ("yes" if layout.headed else "no"))
    options = options.among(named(layout.names, options.source))
    plain, decimal, witness = _plain_columns(sample, layout, options)
    padded = {j: first_padded(row[j] for _, row in sample if j < len(row)) for j in plain[:500]}
    sample.clear()  # the cells of a wide table take more memory than its numbers
    while True:
        rows = Rows(layout, options, unit, capacity, plain=plain, mark=MARKS[decimal or "point"])
        rows.padded = padded
        feed(rows)
        rows.finish()
        if witness in rows.spoiled and decimal == "comma":
            rows.spoiled.update(plain)
        if witness in rows.spoiled:
            decimal = witness = None
        if decimal is None and _mark_matters(rows):
            # These columns are whole in the sample, and their later cells may prove the mark.
            for j, values in zip(plain, rows.numbers[:, : rows.count], strict=True):
                if (np.floor(values) < values).any():
                    rows.spoiled.add(j)
        if not rows.spoiled:
            return converted(typed_without_totals(rows.table(), options, decimal), options)
        plain = [j for j in plain if j not in rows.spoiled]
        del rows


def _mark_matters(rows: Rows) -> bool:
    """Tell whether anything suggests a decimal comma."""
    return (
        rows.options.dialect.separator == "semicolon"
        or rows.options.fallback.decimal == "comma"
        or any(
            "," in level and spellings.is_value(level)
            for levels in rows.levels.values()
            for level in levels
        )
    )


def _plain_columns(
    sample: list[Record], layout: Layout, options: Options
) -> tuple[list[int], str | None, int | None]:
    """Return the columns of plain numbers, their decimal mark if it is known, and the column that
    proves the mark."""
    width = len(layout.names)
    rows = [row for line, row in sample if line >= layout.start and len(row) >= width]
    cells = list(chain.from_iterable(row[:width] for row in rows))
    # As a plain number, a cell such as "none" would be missing before a rule could replace it.
    recoded = (names for rule, names in options.mending.columns if rule.key == "recode")
    special = options.text.union(options.skip, *recoded)
    wanted = [
        j
        for j, name in enumerate(layout.names if rows else ())
        if name and name not in special and (layout.headed or not is_blank(cells[j::width]))
    ]
    given = options.dialect.decimal
    found = {}
    for word in [given] if given else MARKS:
        others = {place % width for place in spellings.plain_numbers(cells, MARKS[word])[1]}
        found[word] = [j for j in wanted if j not in others]
        if given:
            return found[word], word, None
        for j in found[word]:
            if any(spellings.proves(row[j], MARKS[word]) for row in rows):
                return found[word], word, j
    commas = options.fallback.decimal == "comma" or "," in "".join(cells)
    if options.dialect.separator == "comma" and not commas:
        return found["point"], None, None
    return sorted(set(found["point"]) & set(found["comma"])), None, None
