"""Delimited text: its separator and its records.

pyarrow parses the regular blocks of a long file. The csv module parses the rest: it knows line
numbers, and it has no cost per column, where pyarrow takes 9 kB and 50 µs.
"""

from __future__ import annotations

import codecs
import csv
import mmap
import re
from collections import deque
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from typing import Any, NamedTuple

import numpy as np

from peer.base.files.decoding import WINDOWS, decode
from peer.base.logs import warn_once
from peer.base.names import name_key, printable
from peer.data.encoding.cells import MISSING, clean, is_numeric
from peer.errors import UserError
from peer.tables.files.frames import as_numpy
from peer.tables.files.layout import Record, find_layout, head_of, is_comment, usual_width
from peer.tables.files.options import MAX_LINE, SEPARATORS, Options
from peer.tables.files.rows import Rows, read_rows
from peer.tables.files.spellings import is_value
from peer.tables.files.table import THREADS, Table
from peer.wording import option

Content = bytes | mmap.mmap

BLOCK = 1 << 21
"""Bytes that pyarrow parses at once."""
TAIL = 1 << 16
"""The last bytes, which may hold a footer, are never given to pyarrow."""
WIDE = 3000
"""Columns from which the csv module is faster."""

_NONE = "\x1f"
"""The separator of a single column: no text has it."""
_SEP_LINE = re.compile(rb'"?sep=([,;|\t ])"?[,;\t ]*\n', re.I)
_OPEN_QUOTE = re.compile(rb'"(?<![^\t\n]")(?!(?:[^"\t\n]|"")*+" *+(?:[\t\n]|\Z))')
"""A cell between tabs that begins with a quote, and does not end with the closing one."""
_NULLS = sorted({"NaN", *MISSING, *map(str.upper, MISSING), *map(str.title, MISSING)})


def copied(content: Content) -> bytes:
    """Return content as bytes. A mapped file is closed, so that it takes no memory."""
    if isinstance(content, bytes):
        return content
    with content:
        return content[:]


def decoded(content: Content, options: Options) -> tuple[Content, str | None]:
    """Return text as UTF-8 with line feeds, and its encoding unless it is ASCII.

    Raises UserError for what is no text.
    """
    # As signed numbers, NUL and all bytes beyond ASCII are below 1.
    is_ascii = np.frombuffer(content, np.int8).min(initial=1) > 0
    encoding = options.dialect.encoding
    if encoding or not is_ascii:
        content, encoding = _as_utf_8(copied(content), options)
    if content.find(b"\r") >= 0:
        content = copied(content).replace(b"\r\n", b"\n").replace(b"\r", b"\n")
    if content[-1:] == b"\x1a":
        content = copied(content)[:-1]
    return content, encoding


def _as_utf_8(data: bytes, options: Options) -> tuple[bytes, str]:
    """Return text as UTF-8 without byte-order marks in front, and the encoding that it had."""
    usual = options.fallback.encoding or WINDOWS
    text, encoding = decode(
        data,
        options.source,
        encoding=options.dialect.encoding,
        code_page=WINDOWS if codecs.lookup(usual).name.startswith("utf") else usual,
        hint="save it as UTF-8, or name its encoding: " + option("encoding", "NAME"),
    )
    if encoding != "utf-8":
        data = text.encode()
    del text
    while data.startswith(codecs.BOM_UTF8):
        data = data[3:]
    return data, encoding


def count_lines(data: Content | memoryview) -> int:
    """Return the number of line feeds, several times faster than bytes.count."""
    view, step = np.frombuffer(data, np.uint8), 1 << 18
    return sum(int(np.count_nonzero(view[i : i + step] == 10)) for i in range(0, len(view), step))


def read_delimited(data: Content, options: Options) -> Table:
    """Return the table of `decoded` text. Raises UserError."""
    word = options.dialect.separator
    if declared := _SEP_LINE.match(data):
        word = word or next(w for w, c in SEPARATORS.items() if c.encode() == declared[1])
        data = data[declared.end() - 1 :]
    word = word or _find_separator(data, options)
    options = options.found(separator=word)
    if word == "tab" and not options.dialect.quotes and _has_no_quoting(data, options):
        options = options.found(quotes="no")
    separator = SEPARATORS[word] if word else _NONE
    head = head_of(_Cursor(data, separator, options).records(), options)
    layout = find_layout(head, options, "line")
    capacity = min(count_lines(data), len(data) // max(1, sum(map(bool, layout.names)))) + 1

    def feed(rows: Rows) -> None:
        _Cursor(data, separator, options).feed(rows)

    return read_rows(feed, layout, options, capacity=capacity, sample=head)


def _has_no_quoting(data: Content, options: Options) -> bool:
    """Tell whether tab-separated text is of the registered format, in which a quote is a character
    like any other: its lines are all as wide, and it cannot be Excel's or the model's was not."""
    is_as_before = options.fallback.quotes == "no" and data.find(b'""') < 0
    if not (is_as_before or _OPEN_QUOTE.search(data)):
        return False
    widths = (line[0].count(b"\t") for line in re.finditer(rb"[^\n]+", data))
    first = next(widths, 0)
    return all(width == first for width in widths)


class _Fit(NamedTuple):
    """How well a separator fits: an expected name appears, the share of rows of the usual width,
    and the share of their cells that are values."""

    expected: bool
    regular: float
    values: float


def _find_separator(data: Content, options: Options) -> str | None:
    """Return the separator's name, None for a single column."""
    start = data[: 1 << 20]
    present = [word for word, character in SEPARATORS.items() if character.encode() in start]
    fits = {word: fit for word in present if (fit := _fit(data, SEPARATORS[word], options))}
    space = fits.pop("space", None)
    best = max(fits, key=fits.__getitem__, default=None)
    if best is None or space is None:
        return "space" if space else best
    # Titles, names and dates have spaces, so they must fit clearly better.
    other = fits[best]
    if space.expected >= other.expected and (
        (space.values > other.values + 0.4 and space.regular >= other.regular - 0.1)
        or (space.values >= other.values and space.regular > other.regular + 0.3)
        or (space.values > other.values and space.expected > other.expected)
    ):
        return "space"
    return best


def _fit(data: Content, separator: str, options: Options) -> _Fit | None:
    def records() -> Iterator[Record]:
        with suppress(UserError):  # it is raised again if this separator is chosen
            yield from _Cursor(data, separator, options).records(MAX_LINE, strict=False)

    rows = [row for _, row in head_of(records(), options)]
    width = usual_width(rows)
    if width < 2:
        return None
    regular = [row for row in rows if len(row) == width]
    if separator.isspace() and all(row[0].endswith((",", ";", "|")) for row in regular):
        return None  # blanks that pad another separator
    cells = [cell for row in regular[-10:] for cell in row[:30]]
    values = sum(map(is_value, cells)) / len(cells)
    wanted = {key for key in options.expect if not is_numeric(key)}
    expected = bool(wanted) and any(
        len(row) > 1
        and 2 * len(row) > width
        and not wanted.isdisjoint(map(name_key, row[:50] + row[-50:]))
        for row in rows[:50]
    )
    share = len(regular) / len(rows)
    rows = [row for row in rows if len(row) == width or not is_comment(row)]
    if not expected:
        alone = name_key(separator.join(rows[0])) in wanted
        numbers = len(rows[0]) == 1 and all(is_value(separator.join(row)) for row in rows[1:])
        ragged = separator == " " and (
            2 * len(regular) <= len(rows) or (len(rows[0]) == 1 and not values)
        )
        if alone or numbers or ragged:
            return None
    return _Fit(expected, share, values)


class _Cursor:
    """A position in a text, and the number of lines before it."""

    def __init__(self, data: Content, separator: str, options: Options) -> None:
        self.data, self.separator, self.source = data, separator, options.source
        self.quoting: Any = csv.QUOTE_NONE if options.dialect.quotes == "no" else csv.QUOTE_MINIMAL
        self.at = self.line = 0
        self.warned = False

    def feed(self, rows: Rows) -> None:
        """Add all records to `rows`."""
        data = self.data
        if self.separator != " " and len(rows.names) < WIDE:
            while self.line < rows.layout.start and self.at < len(data):
                rows.add(self.records(self.at + 1))
            for start, end, table in _Blocks(data, self.separator, rows).parsed(self.at):
                # A quoted line break may have taken the cursor past the start of a block.
                if table and self.at == start and not rows.held and self._add(table, rows):
                    self.at = end
                else:
                    rows.add(self.records(end))
        rows.add(self.records())

    def records(self, end: int | None = None, *, strict: bool = True) -> Iterator[Record]:
        """Yield the records that begin before byte `end`. Raises UserError."""
        reader = self._reader(strict=strict)
        while end is None or self.at < end:
            line, start = self.line + 1, self.at
            try:
                row = next(reader, None)
            except csv.Error as error:
                row = self._padded(start, line, printable(str(error), 200))
            if row is None:
                return
            if strict and self.line > line and len(row) > 1:
                self._warn_of_joined(start, line, len(row))
            yield line, row

    def _warn_of_joined(self, start: int, line: int, width: int) -> None:
        """Warn once of a record of several lines, each of which could be a row."""
        lines = self.data[start : self.at].splitlines()
        if not self.warned and {own.count(self.separator.encode()) for own in lines} == {width - 1}:
            self.warned = True
            warn_once(
                f"{self.source}, line {line}: a quoted cell joins {len(lines)} lines that "
                "look like rows; if quotes are ordinary characters in this file, add "
                + option("quotes", False)
            )

    def _reader(self, *, strict: bool) -> Iterator[list[str]]:
        return csv.reader(
            self._lines(), delimiter=self.separator, skipinitialspace=True, strict=strict,
            quoting=self.quoting,
        )  # fmt: skip

    def _padded(self, start: int, line: int, why: str) -> list[str]:
        """Return a title, or a record with blanks behind closing quotes. Raises UserError."""
        if "expected after" in why:
            self.at = start
            self.line = line - 1
            with suppress(csv.Error):
                row = next(self._reader(strict=False))
                text, sep = self.data[start : self.at].decode(), re.escape(self.separator)
                cell = rf' *+(?:"(?:[^"]|"")*+" *+|(?!")[^{sep}\n]*+)'
                title = len(row) == 1 and self.line == line and self.separator != _NONE
                # Before Python 3.11.5, a plain group would keep part of a failed repeat.
                if title or re.fullmatch(rf"{cell}(?>{sep}{cell})*+\n?", text):
                    return row
            why = "a closing quote is followed by more than a separator"
        elif "end of data" in why or self.line > line:
            why = "a quote that begins here is not closed"
        raise UserError(
            f"{self.source}, line {line}: {why}",
            "quotes are closed before a separator, and doubled within a cell; or add "
            + option("quotes", False),
        ) from None

    def _lines(self) -> Iterator[str]:
        while self.at < len(self.data):
            most = self.at + MAX_LINE + 1
            line = self.data[self.at : self.data.find(b"\n", self.at, most) + 1 or most]
            self.at += len(line)
            self.line += 1
            if len(line) > MAX_LINE:
                raise UserError(
                    f"{self.source}, line {self.line}: more than {MAX_LINE} bytes are no line of "
                    "a table"
                )
            if self.separator == " ":
                line = line.replace(b"\t", b" ").strip() + b"\n"
            yield line.decode().removeprefix("\ufeff")

    def _add(self, table: Any, rows: Rows) -> bool:
        """Add pyarrow's table of the next lines if all are data rows, and tell whether they are."""
        span = slice(rows.count, rows.count + table.num_rows)
        odd = np.ones(table.num_rows, bool)  # rows that may be empty, or the header again
        for j, values in zip(rows.plain, rows.numbers[:, span], strict=True):
            np.concatenate([as_numpy(part) for part in table[str(j)].chunks], out=values)
            if odd.any() and j not in rows.spoiled:
                name = rows.names[j]
                odd &= np.isnan(values) | (values == (float(name) if is_numeric(name) else np.nan))
        texts = {}
        for j in [*rows.levels, *range(len(rows.names), rows.layout.widest)]:
            column = table[str(j)].unify_dictionaries()
            levels = column.chunk(0).dictionary.to_pylist()
            codes = np.concatenate([as_numpy(part.indices, np.int32) for part in column.chunks])
            if j not in rows.levels:
                if any(levels):
                    return False
                continue
            texts[j] = levels, codes
            if j == 0 and 0 in rows.layout.valued and any(c.startswith("# ") for c in levels):
                return False
            if odd.any():
                odd &= np.array([clean(level) in ("", rows.names[j]) for level in levels])[codes]
        if odd.any():
            return False
        rows.reserve(np.arange(table.num_rows) + self.line + 1)
        for j, (levels, codes) in texts.items():
            rows.codes[j][span] = rows.encode(j, [level.lstrip(" ") for level in levels])[codes]
        self.line += table.num_rows
        return True


def _well_quoted(block: memoryview, separator: str) -> bool:
    """Tell whether quotes enclose whole cells: pyarrow forgives those that do not."""
    view = np.frombuffer(block, np.uint8)
    quotes = np.flatnonzero(view == ord('"'))
    beside = np.concatenate([view[quotes[::2] - 1], view[quotes[1::2] + 1]])
    return len(quotes) % 2 == 0 and not beside.tobytes().translate(None, f'"\n{separator}'.encode())


class _Blocks:
    """Parses blocks of whole lines by pyarrow, a few ahead of the caller."""

    def __init__(self, data: Content, separator: str, rows: Rows) -> None:
        self.data, self.separator, self.rows = data, separator, rows
        self.quote = rows.options.dialect.quotes != "no" and '"'
        self.nulls: list[str] = []  # looking for them costs a fifth more

    def parsed(self, start: int) -> Iterator[tuple[int, int, Any]]:
        """Yield start, end and table of each block, with the columns "0", "1", ...

        The table is None unless each line is one regular record.
        """
        last = max(0, len(self.data) - TAIL)
        pending: deque[Future[tuple[int, int, Any]]] = deque()
        with ThreadPoolExecutor(THREADS, "read-table") as pool:
            while end := self.data.rfind(b"\n", start, min(start + BLOCK, last)) + 1:
                pending.append(pool.submit(self._block, start, end))
                start = end
                if len(pending) > THREADS + 1:
                    yield pending.popleft().result()
            yield from (future.result() for future in pending)

    def _block(self, start: int, end: int) -> tuple[int, int, Any]:
        block, nulls = memoryview(self.data)[start:end], self.nulls
        has_quotes = self.quote and self.data.find(b'"', start, end) >= 0
        if has_quotes and not _well_quoted(block, self.separator):
            return start, end, None
        table = self._table(block, nulls)
        if table is None and not nulls:
            self.nulls = _NULLS
            table = self._table(block, _NULLS)
        return start, end, table if table and table.num_rows == count_lines(block) else None

    def _table(self, block: memoryview, nulls: list[str]) -> Any:
        import pyarrow as pa
        from pyarrow import csv as arrow

        rows, width = self.rows, self.rows.layout.widest
        text = pa.dictionary(pa.int32(), pa.string())
        types = {str(j): pa.float64() for j in rows.plain}
        types |= {str(j): text for j in [*rows.levels, *range(len(rows.names), width)]}
        try:
            return arrow.read_csv(
                pa.BufferReader(pa.py_buffer(block)),
                arrow.ReadOptions(
                    use_threads=False, block_size=BLOCK, column_names=list(map(str, range(width)))
                ),
                arrow.ParseOptions(delimiter=self.separator, quote_char=self.quote),
                arrow.ConvertOptions(
                    column_types=types,
                    include_columns=list(types),
                    null_values=nulls,
                    decimal_point=rows.mark,
                ),
            )
        except pa.ArrowInvalid:
            return None
