"""Writes commands that a person can paste into this system's shell."""

from __future__ import annotations

import re
import shlex
import sys
from collections.abc import Sequence

_PLAIN_ON_WINDOWS = re.compile(r"[\w+=:./\\~-]+")
_EXPANDED_BY_POWERSHELL = re.compile(r'[$`"]')


def quoted(word: str) -> str:
    """Return a word as one argument of a command."""
    return quoted_on_windows(word) if sys.platform == "win32" else shlex.quote(word)


def quoted_on_windows(word: str) -> str:
    """Return a word as one argument for PowerShell, and if possible for cmd, too."""
    if _PLAIN_ON_WINDOWS.fullmatch(word):
        return word
    if _EXPANDED_BY_POWERSHELL.search(word):
        return "'" + word.replace("'", "''") + "'"
    return f'"{word}"'


def command_line(words: Sequence[str]) -> str:
    """Return the command of a program and its arguments."""
    line = " ".join(map(quoted, words))
    # PowerShell takes a quoted program for a text, unless the operator & calls it.
    needs_operator = sys.platform == "win32" and line.startswith(("'", '"'))
    return f"& {line}" if needs_operator else line
