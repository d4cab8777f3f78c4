"""A mistake in a scenario, and the name of the key that has it."""

from __future__ import annotations

Key = tuple[str | int, ...]
"""A path into a parsed TOML table: keys, and places in arrays of tables."""


class MistakeError(Exception):
    """Something wrong with the value at `key` of a scenario; `hint` says what to do about it."""

    def __init__(self, key: Key, message: str, hint: str = "") -> None:
        super().__init__(message)
        self.key = key
        self.message = message
        self.hint = hint


def name_of(key: Key) -> str:
    """Return a key as people write it: script[2].peers, the first of an array being 1."""
    name = ""
    for part in key:
        if isinstance(part, int):
            name += f"[{part + 1}]"
        else:
            name += f".{part}" if name else part
    return name
