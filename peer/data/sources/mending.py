"""How a site mends its table while it is read, without editing the file."""

from __future__ import annotations

from typing import Literal

from peer.base.names import printable


def mending_option(
    key: Literal["rename", "recode", "convert", "missing"], *rules: tuple[str, ...], site: str = ""
) -> str:
    """Return the option of a spec for some rules, as a note names it.

    The rules are rename (OLD, NEW), recode (COLUMN, OLD, NEW), convert (COLUMN, FACTOR, OFFSET) and
    missing (COLUMN, CODE). With a `site`, they hold for that one among several that are read.
    """
    at = f"@{printable(site)}" if site else ""
    return f"#{key}=" + "|".join(":".join(map(printable, rule)) + at for rule in rules)
