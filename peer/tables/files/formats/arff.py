"""Weka's ARFF files, dense and sparse. Published files lack types, which libraries refuse."""

from __future__ import annotations

import io
import re
from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime
from itertools import zip_longest

from peer.base.logs import warn_once
from peer.base.names import printable
from peer.data.encoding.cells import clean
from peer.errors import UserError
from peer.tables.files.layout import Layout, Record, head_of
from peer.tables.files.options import Options, check_shape
from peer.tables.files.rows import read_rows
from peer.tables.files.table import Table

_START = re.compile(rb"(?:\s|%[^\n]*+)*+@(relation|attribute)\s", re.I)
_QUOTED = r"""'(?:[^'\\]|\\.)*+'|"(?:[^"\\]|\\.)*+\""""
_ATTRIBUTE = re.compile(rf"@attribute\s+({_QUOTED}|[^\s{{]+)\s*(.*)", re.I)
_TOKEN = re.compile(rf"""{_QUOTED}|%.*|[{{}}'"]|[^\s,%{{}}'"]+""")
"""Weka's ArffLoader parts at commas and at all blanks, and begins a comment at any %."""
_SPECIAL = re.compile(r"""['"%{]""")
# The group is atomic, since before Python 3.11.5 a possessive repeat keeps part of a failed try.
_CELL = re.compile(rf"""\s*+({_QUOTED}|(?!['"])(?>(?!\s%)[^,])*+)\s*+(,|%.*|$)""")
_DATE = re.compile(rf"date\s+({_QUOTED}|[^\s%]+)", re.I)
_FIELDS = {
    "yy": "%y", "y": "%Y", "MMM": "%b", "MMMM": "%B", "M": "%m", "d": "%d", "D": "%j", "H": "%H",
    "h": "%I", "m": "%M", "s": "%S", "S": "%f", "a": "%p", "EEEE": "%A", "E": "%a", "Z": "%z",
    "X": "%z", "z": "%Z",
}  # fmt: skip
_ESCAPES = {"n": "\n", "r": "\r", "t": "\t"}


def is_arff(data: bytes) -> bool:
    """Tell whether a text begins as ARFF does."""
    return bool(_START.match(data))


def read_arff(data: bytes, options: Options) -> Table:
    """Return the table of UTF-8 text; nominal attributes are text. Raises UserError."""
    source = options.source
    names: list[str] = []
    nominal, zeros, dates = [], [], {}
    for start, text in _lines(data):
        if text.lower().startswith("@data") and names:
            break
        if found := _ATTRIBUTE.match(text):
            names.append(clean(_unquoted(found[1])))
            check_shape(source, 1, len(names))
            zeros.append("0")
            if found[2].startswith("{"):
                nominal.append(names[-1])
                first = _TOKEN.search(found[2], 1)
                zeros[-1] = _unquoted(first[0]) if first and first[0] != "}" else ""
            elif (date := _DATE.match(found[2])) and (form := _date_format(_unquoted(date[1]))):
                dates[len(names) - 1] = form
            elif found[2].lower().startswith("relational"):
                raise UserError(f"{source}, line {start}: a relational attribute", "flatten it")
    else:
        raise UserError(f"{source} has no @data line below @attribute lines", "complete the file")

    def records() -> Iterator[Record]:
        for line, text in _lines(data):
            if line > start:
                row = _row(text, zeros, f"{source}, line {line}")
                for j in dates if len(row) == len(names) else ():
                    row[j] = _iso(row[j], dates[j])
                yield line, row

    known = options.among(names)
    # A stored model may have taken such dates as numbers or categories.
    dates = {j: form for j, form in dates.items() if names[j] not in known.numbers | known.text}
    renamed = known.mending.names
    options = replace(options, text=options.text | {renamed[name] for name in nominal})
    options = options.found(decimal=options.dialect.decimal or "point", header="yes")
    return read_rows(
        lambda rows: rows.add(records()),
        Layout(names, start + 1, len(names) + 1),
        options,
        capacity=data.count(b"\n") + 1 - start,
        sample=head_of(records(), options),
    )


def _lines(data: bytes) -> Iterator[tuple[int, str]]:
    for number, line in enumerate(io.BytesIO(data), 1):
        text = line.decode().strip()
        if text and not text.startswith("%"):
            yield number, text


def _row(text: str, zeros: list[str], where: str) -> list[str]:
    """Return a line's cells. Weka's rules come first; other writers leave blanks unquoted."""
    if not _SPECIAL.search(text) and text.count(",") == len(zeros) - 1:
        return text.split(",")
    tokens = [token for token in _TOKEN.findall(text) if not token.startswith("%")]
    if len(tokens) > 3 and tokens[-3::2] == ["{", "}"]:
        warn_once(f"{where.rpartition(',')[0]}: the weights of its rows are not used")
        del tokens[-3:]
    if tokens[:1] == ["{"]:
        return _sparse(tokens, zeros, where)
    if len(tokens) == len(zeros) and not {"'", '"'} & set(tokens):
        return [*map(_unquoted, tokens)]
    return [_unquoted(cell) for cell in _split(text, where)]


def _sparse(tokens: list[str], zeros: list[str], where: str) -> list[str]:
    row, entries = zeros.copy(), tokens[1 : -1 if tokens[-1] == "}" else None]
    for number, value in zip_longest(entries[::2], entries[1::2]):
        if value is None or not re.fullmatch(r"\d{1,9}", number) or int(number) >= len(row):
            raise UserError(
                f"{where}: cannot read the entry {printable(number)!r}",
                "a sparse row lists an attribute's number from 0 and its value",
            )
        row[int(number)] = _unquoted(value)
    return row


def _split(text: str, where: str) -> list[str]:
    cells, at = [], 0
    while found := _CELL.match(text, at):
        cells.append(found[1])
        if found[2] != ",":
            return cells
        at = found.end()
    raise UserError(f"{where}: a quote is not closed before a comma", "write \\' within quotes")


def _date_format(declared: str) -> str | None:
    """Return strptime's format for one of Java's SimpleDateFormat, if it has a year."""
    parts = [
        _FIELDS.get(run[:4], _FIELDS.get(run[0])) if run else (quoted + other).replace("%", "%%")
        for quoted, run, _, other in re.findall(r"'([^']*)'|(([A-Za-z])\3*)|(.)", declared)
    ]
    return "".join(map(str, parts)) if {"%y", "%Y"} & {*parts} and None not in parts else None


def _iso(cell: str, form: str) -> str:
    """Return a date in the order that nobody can mistake; a cell of another form as it is."""
    try:
        return datetime.strptime(cell.strip(), form).isoformat(" ", "seconds")
    except (ValueError, re.error):
        return cell


def _unquoted(cell: str) -> str:
    if not cell.startswith(("'", '"')):
        return cell
    return re.sub(r"\\(.)", lambda escape: _ESCAPES.get(escape[1], escape[1]), cell[1:-1])
