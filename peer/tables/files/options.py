"""What a caller asks of a reader, and the limits of every table."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from typing import Protocol

from peer.base.names import name_key, printable
from peer.data.dataset.dialect import Dialect
from peer.data.encoding.column import Column
from peer.errors import UserError
from peer.plan.tables.data import MAX_COLUMNS
from peer.tables.files.rules import Fitted, fitted, for_site, names_of_file, rules_of
from peer.wording import option

MAX_BYTES = 1 << 32
"""Bytes of a file, unpacked."""
MAX_LINE = 1 << 24
"""Bytes of a line."""
MAX_CELLS = 1 << 30
MAX_WORKBOOK_BYTES = 1 << 30
"""Bytes of a workbook, unpacked."""
MAX_SHEET_CELLS = 30_000_000
"""Cells of the rectangle around a sheet's values."""
MAX_OBJECT_CELLS = 1 << 27
"""Cells of a format whose reader makes a Python object of each: some 40 bytes."""

SEPARATORS = {"tab": "\t", "semicolon": ";", "pipe": "|", "comma": ",", "space": " "}
"""Of two separators that fit a file equally well, the earlier one is rarer inside cells."""
MARKS = {"point": ".", "comma": ","}
ORDERS = ("dmy", "mdy", "ymd")


class Retype(Protocol):
    """Gives columns the types of a plan with noise, under which no row may decide on another."""

    def kind_of(self, name: str) -> str | None:
        """Return the kind of a column by its new name; None if nothing of it leaves the site."""

    def __call__(self, name: str, raw: Column, inferred: Column, dialect: Dialect) -> Column:
        """Return the column to use, given its new name, its raw text, what the reader has made of
        that, and the dialect that the owner has stated."""


@dataclass(frozen=True)
class Options:
    """The arguments of `reading.read_table`, validated; `expect` holds `name_key`s."""

    source: str
    dialect: Dialect
    fallback: Dialect
    text: frozenset[str] = frozenset()
    skip: frozenset[str] = frozenset()
    expect: frozenset[str] = frozenset()
    sites: frozenset[str] = frozenset()
    aliases: Mapping[str, str] = field(default_factory=dict)
    numbers: frozenset[str] = frozenset()
    verbatim: bool = False
    retype: Retype | None = None
    answers: frozenset[str] = frozenset()
    mending: Fitted = field(default_factory=lambda: Fitted({}))

    def among(self, header: Collection[str]) -> Options:
        """Return the options for a header: with its `mending`, and with columns as it spells them.

        A name that it has exactly means that column alone: a table may have both x and X. Raises
        UserError for rules that cannot be used.
        """
        rules = rules_of(self.dialect, self.fallback)
        if not self.sites:
            rules = for_site(rules, names_of_file(self.source))
        mending = fitted(rules, {n: self.aliases.get(n, n) for n in header}, self.source)
        new = mending.names

        def spelled(names: frozenset[str]) -> frozenset[str]:
            loose = keys(names.difference(new.values()))
            return frozenset(
                n for n in header if new[n] in names or (loose and name_key(new[n]) in loose)
            )

        return replace(
            self,
            text=spelled(self.text),
            skip=spelled(self.skip),
            sites=spelled(self.sites),
            numbers=spelled(self.numbers),
            answers=spelled(self.answers),
            mending=mending,
        )

    def fixed_kind(self, name: str) -> str | None:
        """Return the kind that a plan with noise gives a column of the header of `among`.

        A reader may let a column's cells decide anything together only if this is None.
        """
        return self.retype.kind_of(self.mending.names[name]) if self.retype else None

    def found(self, **words: str | None) -> Options:
        """Return the options with more of the dialect known."""
        return replace(self, dialect=replace(self.dialect, **words))


def keys(names: Collection[str]) -> frozenset[str]:
    """Return what names are compared by."""
    return frozenset(map(name_key, names))


def validated(dialect: Dialect) -> Dialect:
    """Return a dialect in its standard words. Raises UserError for an unknown word."""
    header = None if dialect.header is None else dialect.header.lower()
    if header is not None and header not in ("yes", "no") and not ordinal(header):
        raise UserError(
            f"header={printable(header)} is not known", "write yes, no, or the header's line from 1"
        )
    if dialect.encoding is not None:
        try:
            "a".encode(dialect.encoding)
        except (LookupError, ValueError):
            raise UserError(
                f"encoding={printable(dialect.encoding)} is no encoding",
                "there are utf-8, utf-16, cp1252 and Python's other codecs",
            ) from None
    return replace(
        dialect,
        separator=_word("separator", dialect.separator, SEPARATORS, "separator"),
        decimal=_word("decimal", dialect.decimal, MARKS, "decimal mark"),
        dates=_word("dates", dialect.dates, {order: order for order in ORDERS}, "order of dates"),
        header=header,
        quotes=_word("quotes", dialect.quotes, {"yes": "yes", "no": "no"}, "answer"),
    )


def ordinal(text: str | None) -> int:
    """Return the number from 1 of a line, a column or a sheet; 0 if the text is none."""
    return int(text) if text and text.isdecimal() and len(text) < 10 else 0


def _word(option: str, given: str | None, words: dict[str, str], noun: str) -> str | None:
    if given is None:
        return None
    for word, character in words.items():
        if given.lower().replace("\\t", "\t") in (word, character):
            return word
    raise UserError(
        f"{option}={printable(given)} is no {noun}", f"there are {', '.join(sorted(words))}"
    )


def check_shape(source: str, rows: int, columns: int, *, most: int | None = None) -> None:
    """Raise UserError for too many columns or cells."""
    if columns > MAX_COLUMNS:
        raise UserError(f"{source} has more than {MAX_COLUMNS:,} columns", "give a part of it")
    if rows * columns > (most := most or MAX_CELLS):
        raise UserError(f"{source} has more than {most:,} cells", "give a part of it")


def check_bytes(source: str, size: int, *, workbook: bool = False) -> None:
    """Raise UserError for too many bytes."""
    limit = MAX_WORKBOOK_BYTES if workbook else MAX_BYTES
    if size > limit:
        raise UserError(f"{source} has more than {limit >> 20} MiB unpacked", "give a part of it")


def not_utf_8(source: str) -> str:
    """Return the note on a file whose encoding was guessed."""
    return (
        f"{source}: not UTF-8, read as Windows-1252; "
        + option("encoding", "NAME")
        + " names another encoding"
    )


def unreadable(source: str, kind: str, error: BaseException) -> UserError:
    """Return a library's complaint about a file in one line."""
    why = getattr(error, "strerror", None) or str(error).strip().partition("\n")[0]
    message = f"cannot read {source!r} as {kind}: {printable(why, 200)}"
    return UserError(message, option="data", value=source)
