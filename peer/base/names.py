"""How names of columns, classes and sites are compared, sorted and shown."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Sequence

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


MAX_SHOWN = 12
"""Names that a message shows of a long list."""


def shown(names: Sequence[str], most: int = MAX_SHOWN) -> str:
    """Return the names, the first `most` of them and how many there are more, for people."""
    text = ", ".join(printable(name) for name in names[:most])
    return text if len(names) <= most else f"{text} and {len(names) - most} more"


def only(names: Sequence[str], others: Sequence[str]) -> str:
    """Return `names`, for people; of many, those first that `others` lacks."""
    if len(names) <= MAX_SHOWN:
        return shown(names)
    known = set(others)
    return shown(sorted(names, key=lambda name: name in known))


def printable(name: str, most: int = 60) -> str:
    """Return a name from a file or from another peer in one line of bounded length."""
    text = "".join(c if c.isprintable() else "?" for c in name[:most])
    return text if len(name) <= most else f"{text}..."
