"""The characters that no output takes from a user."""

from __future__ import annotations

import re

UNSAFE = re.compile(
    r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069\ud800-\udfff\ufffe\uffff]"
)
"""What commands a terminal, reverses the text that follows, or has no place in UTF-8 or in XML.

Tabs and line feeds are safe, and so are the joiners and spaces that other scripts need.
"""
_BREAKS = re.compile(r"[\t\n\u2028\u2029]")


def harmless(text: str) -> str:
    """Return `text` with ? for each unsafe character, so that its length stays."""
    return UNSAFE.sub("?", text)


def harmless_line(text: str) -> str:
    """Return `text` as `harmless` does, in one line: a name must not add a row to a table."""
    return _BREAKS.sub("?", harmless(text))
