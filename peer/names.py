"""How names of columns, classes and sites are compared and sorted."""

from __future__ import annotations

import re
import unicodedata

_BLANKS = re.compile(r"[\s_\ufeff\u200b\u2060]+|(?<![0-9])\.|\.(?![0-9])")
_DIGITS = re.compile(r"([0-9]+)")


def name_key(name: str) -> str:
    """Return what names of columns are compared by: no letter case, blanks or underscores.

    [choice] R writes dots for blanks, so a dot counts only between digits (PM2.5).
    """
    if name.isascii() and name.isalnum():
        return name.lower()
    return _BLANKS.sub("", unicodedata.normalize("NFKC", name)).casefold()


def natural(name: str) -> tuple[str, str]:
    """Return what names are sorted by, so that numbers in them count as numbers.

    Custom models may rely on neighbours among pixels p0, p1, ... p783.
    """
    return _DIGITS.sub(_by_length, name), name


def _by_length(number: re.Match[str]) -> str:
    digits = number[0].lstrip("0")
    return f"\0{len(digits):08}{digits}"
