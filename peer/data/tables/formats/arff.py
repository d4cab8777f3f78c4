"""Weka's ARFF files, dense and sparse. Published files lack types, which libraries refuse."""

from __future__ import annotations

import io
import re
from collections.abc import Iterator
from dataclasses import replace

from peer.base.names import printable
from peer.data.tables.cells import clean
from peer.data.tables.layout import Layout, Record, head_of
from peer.data.tables.options import Options, check_shape
from peer.data.tables.rows import read_rows
from peer.data.tables.table import Table
from peer.errors import UserError

_START = re.compile(rb"(?:\s|%[^\n]*+)*+@(relation|attribute)\s", re.I)
_QUOTED = r"""'(?:[^'\\]|\\.)*+'|"(?:[^"\\]|\\.)*+\""""
_ATTRIBUTE = re.compile(rf"@attribute\s+({_QUOTED}|[^\s{{]+)\s*(.*)", re.I)
_CELL = re.compile(rf"""\s*+((?:\d++\s++)?(?:{_QUOTED})|(?!['"])[^,]*+)\s*+(,|%.*|$)""")
_ESCAPES = {"n": "\n", "r": "\r", "t": "\t"}


def is_arff(data: bytes) -> bool:
    """Tell whether a text begins as ARFF does."""
    return bool(_START.match(data))


def read_arff(data: bytes, options: Options) -> Table:
    """Return the table of UTF-8 text; nominal attributes are text. Raises UserError."""
    source = options.source
    names: list[str] = []
    nominal, zeros = [], []
    for start, text in _lines(data):
        if text.lower().startswith("@data") and names:
            break
        if found := _ATTRIBUTE.match(text):
            names.append(clean(_unquoted(found[1])))
            check_shape(source, 1, len(names))
            zeros.append("0")
            if found[2].startswith("{"):
                nominal.append(names[-1])
                first = _CELL.match(found[2][1:].rsplit("}", 1)[0])
                zeros[-1] = _unquoted(first[1]) if first else ""
            elif found[2].lower().startswith("relational"):
                raise UserError(f"{source}, line {start}: a relational attribute", "flatten it")
    else:
        raise UserError(f"{source} has no @data line below @attribute lines", "complete the file")

    def records() -> Iterator[Record]:
        for line, text in _lines(data):
            if line > start:
                yield line, _row(text, zeros, f"{source}, line {line}")

    renamed = options.among(names).mending.names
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
    if not text.startswith("{"):
        if "'" in text or '"' in text:
            return [_unquoted(cell) for cell in _split(text, where)]
        text = text.partition(" %")[0]
        return text.split("," if "," in text else None)
    row = zeros.copy()
    for entry in filter(None, _split(text[1:].removesuffix("}"), where)):
        found = re.fullmatch(r"(\d{1,9})\s+(.+)", entry)
        if found is None or int(found[1]) >= len(row):
            raise UserError(
                f"{where}: cannot read {printable(entry)!r}",
                "a sparse row lists an attribute's number from 0 and its value",
            )
        row[int(found[1])] = _unquoted(found[2])
    return row


def _split(text: str, where: str) -> list[str]:
    cells, at = [], 0
    while found := _CELL.match(text, at):
        cells.append(found[1])
        if found[2] != ",":
            return cells
        at = found.end()
    raise UserError(f"{where}: a quote is not closed before a comma", "write \\' within quotes")


def _unquoted(cell: str) -> str:
    if not cell.startswith(("'", '"')):
        return cell
    return re.sub(r"\\(.)", lambda escape: _ESCAPES.get(escape[1], escape[1]), cell[1:-1])
