"""What one cell says: a name, a number or nothing. One rule for all formats."""

from __future__ import annotations

import datetime
import math
import re
import unicodedata
from collections.abc import Iterable
from decimal import Decimal
from itertools import islice

import numpy as np

MISSING = frozenset(
    (
        "", "?", "-", "--", "\u2013", "\u2014", ".", "na", "n/a", "n.a.", "#na", "#n/a", "#n/a n/a",
        "<na>", "nan", "-nan", "+nan", "null", "<null>", "(null)", "\\n", "none", "(none)", "nil",
        "nat", "n.a", "na.", "n/d", "k.a.", "...", "\u2026", "<none>",
        "missing", "(blank)", "not available", "undefined", "#div/0!", "#value!", "#ref!",
        "#name?", "#num!", "#null!", "1.#ind", "-1.#ind", "1.#qnan", "-1.#qnan",
    )
)  # fmt: skip
"""How tables spell that a value is missing, in lower case."""

YES_NO_PAIRS = (
    ("no", "yes"), ("false", "true"), ("n", "y"), ("f", "t"), ("off", "on"), ("nein", "ja"),
    ("falsch", "wahr"), ("non", "oui"), ("faux", "vrai"),
)  # fmt: skip
"""How tables spell 0 and 1 in words, in lower case."""

_NUMBER = re.compile(r"[+-]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][+-]?[0-9]+)?")
_PADDED = re.compile(r" *0[0-9]+([.,][0-9]+)? *")
_BLANKS = re.compile(r"[^\S\r\n]+")

_SHEET_ERROR = re.compile(r"#[\w/¡¿]+[!?]|#nv|#n/d")
"""What spreadsheets write, in any language, where a formula has no value."""

_INVISIBLE = "\ufeff\u200b\u2060"
"""A byte-order mark, as files that were joined have it inside, and blanks of no width."""


class Exact(str):
    """A number that a typed format stored: its point is never a separator of thousands.

    It differs from a text with the same digits. Otherwise both would become one level of their
    column, and whichever came first would decide how the other is read.
    """

    __slots__ = ()
    __hash__ = str.__hash__

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Exact) and str.__eq__(self, other)

    def __ne__(self, other: object) -> bool:
        return not self == other


def clean(text: str) -> str:
    """Return a name for comparisons: no outer blanks, single spaces, accents composed."""
    text = text.strip().strip(_INVISIBLE).strip()
    if "  " in text or not text.isprintable():
        text = _BLANKS.sub(" ", text)
    # The same letter is one or two characters, as the program that wrote it pleased.
    return text if text.isascii() else unicodedata.normalize("NFC", text)


def is_missing(text: str) -> bool:
    """Tell whether a cell says that there is no value."""
    bare = clean(text).lower()
    return bare in MISSING or bool(_SHEET_ERROR.fullmatch(bare))


def is_numeric(text: str) -> bool:
    """Tell whether a name says a number of any size, infinity too."""
    return bool(_NUMBER.fullmatch(text)) or text.lower().lstrip("+-") in ("inf", "infinity")


def first_padded(cells: Iterable[str]) -> str:
    """Return the first of 200 cells that is a number with a leading zero (02139), else ""."""
    return next(filter(_PADDED.fullmatch, islice(cells, 200)), "").strip()


def whole(text: str) -> int | None:
    """Return the whole number that a name says (7, 07, 7.0), None where it says none."""
    # Longer ones lose digits in a float, and are names of something.
    if len(text) >= 16 or not _NUMBER.fullmatch(text):
        return None
    value = float(text)
    return int(value) if value.is_integer() and abs(value) < 1e15 else None


def canonical(text: str) -> str:
    """Return the one spelling of a name: 7.0 is 7."""
    name = clean(text)
    value = whole(name)
    return name if value is None else str(value)


def written(value: object) -> str:
    """Return a value of a workbook or a data frame as a cell: 3.0 is "3", None and NaN are ""."""
    if isinstance(value, str):
        return value if isinstance(value, Exact) else str(value)
    if isinstance(value, datetime.timedelta):
        value = value.total_seconds() / 3600
    if isinstance(value, float | np.floating | Decimal):
        number = float(value)
        if number.is_integer() and abs(number) < 1e16:
            return str(int(value))
        return "" if math.isnan(number) else Exact(value)
    if isinstance(value, datetime.datetime):
        return str(value).removesuffix(" 00:00:00")
    return "" if value is None else str(value)


def clock(seconds: float) -> str:
    """Return a duration as a cell that is read in one way with times of day: -36:15:00."""
    whole_hours, rest = divmod(round(abs(seconds)), 3600)
    return f"{'-' * (seconds < 0)}{whole_hours}:{rest // 60:02}:{rest % 60:02}"
