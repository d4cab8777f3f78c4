"""How a site's file is written and mended. A spec says it, and a model's card stores it."""

from __future__ import annotations

from dataclasses import dataclass, fields
from typing import Annotated

from pydantic import Field

_Rules = Annotated[str | None, Field(exclude_if=lambda rules: rules is None)]
"""A stored card without such a key keeps its bytes, which enter checksums and digests."""


@dataclass(frozen=True)
class Dialect:
    """How a file is written, in the words of the options. None: it is found out.

    `rename` to `missing` hold the site's rules, between `|`; `FORMS` says how each is written.
    """

    separator: str | None = None
    decimal: str | None = None
    dates: str | None = None
    encoding: str | None = None
    header: str | None = None
    sheet: str | None = None
    rename: _Rules = None
    recode: _Rules = None
    convert: _Rules = None
    missing: _Rules = None
    quotes: _Rules = None


FORMS = {
    "rename": ("OLD:NEW", (2,)),
    "recode": ("COLUMN:OLD:NEW", (3,)),
    "convert": ("COLUMN:FACTOR[:OFFSET]", (2, 3)),
    "missing": ("COLUMN:CODE", (2,)),
}
"""The options that hold rules: how one rule is written, and its possible numbers of parts."""


DIALECT = tuple(field.name for field in fields(Dialect))
"""The options of a table's spec, beside the roles of its columns."""
