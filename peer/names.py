"""How names of columns, classes and sites are compared and sorted."""

from __future__ import annotations

import re
import unicodedata
from typing import Any

_BLANKS = re.compile(r"[\s_\ufeff\u200b\u2060]+")
_DIGITS = re.compile(r"([0-9]+)")


def name_key(name: str) -> str:
    """Return what names of columns are compared by: no letter case, blanks or underscores."""
    if name.isascii() and name.isalnum():
        return name.lower()
    return _BLANKS.sub("", unicodedata.normalize("NFKC", name)).casefold()


def natural(name: str) -> tuple[list[Any], str]:
    """Return what names are sorted by, so that numbers in them count as numbers.

    Custom models may rely on neighbours among pixels p0, p1, ... p783.
    """
    pieces: list[Any] = _DIGITS.split(name)
    for place in range(1, len(pieces), 2):
        digits = pieces[place].lstrip("0")
        pieces[place] = len(digits), digits
    return pieces, name
