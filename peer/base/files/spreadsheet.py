"""Writes CSV in which users' text stays text when a spreadsheet opens it."""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Iterable
from numbers import Number

from peer.text.characters import UNSAFE

_FORMULA = re.compile(r"\s*+[=+\-@].|[\t\r]", re.DOTALL)
_NUMBER = re.compile(r"[+-]([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][+-]?[0-9]+)?")


def csv_text(rows: Iterable[Iterable[object]]) -> str:
    """Return one record for each row. Text that would be a formula gets a leading apostrophe,
    and a control character is written out, as \\x1b."""
    text = io.StringIO()
    csv.writer(text, lineterminator="\n").writerows(map(_cell, row) for row in rows)
    return text.getvalue()


def _cell(value: object) -> object:
    if value is None or isinstance(value, Number):
        return value
    # A graph's node may be any object, which the csv module would write as its text.
    text = UNSAFE.sub(_written_out, value if isinstance(value, str) else str(value))
    if _FORMULA.match(text) and not _NUMBER.fullmatch(text):
        text = f"'{text}"
    # The csv module quotes a carriage return only where lines end with one.
    return text.replace("\r\n", "\n").replace("\r", "\n")


def _written_out(found: re.Match[str]) -> str:
    """Leave a carriage return, which is a line break within a cell."""
    return found[0] if found[0] == "\r" else ascii(found[0])[1:-1]
