"""Turns the bytes of every file that people write into text."""

from __future__ import annotations

import codecs
from typing import Final, NamedTuple

from peer.base.logs import warn_once
from peer.base.names import printable
from peer.errors import UserError

WINDOWS: Final = "cp1252"
_UNICODE: Final = ("utf_8", "utf_16", "utf_32")
"""The last two are known by their byte-order marks."""


class Decoded(NamedTuple):
    """A text without its byte-order mark, and Python's name of the encoding that it had."""

    text: str
    encoding: str


def decode(
    content: bytes,
    source: str,
    *,
    encoding: str | None = None,
    code_page: str = WINDOWS,
    hint: str = "save it as UTF-8",
) -> Decoded:
    """Return the text of bytes in the named `encoding`, or else in Unicode or the `code_page`.

    Raises UserError, which names the `source` and has the `hint`, for what is no such text.
    """
    from charset_normalizer import from_bytes

    if encoding:
        try:
            text = content.decode(encoding)
        except UnicodeError as error:
            line = content.count(b"\n", 0, getattr(error, "start", 0)) + 1
            raise UserError(
                f"{source}, line {line}: not {printable(encoding)} text", hint
            ) from None
    else:
        # With no sample to judge, the first encoding in which all bytes are valid wins. The
        # library's statistics of languages would misread short files, and refuse tables of signs.
        match = from_bytes(
            content,
            cp_isolation=[*_UNICODE, codecs.lookup(code_page).name],
            steps=1,
            chunk_size=0,
            preemptive_behaviour=False,
        ).best()
        if match is None:
            raise UserError(f"{source} is neither Unicode nor {printable(code_page)} text", hint)
        text, encoding = str(match), codecs.lookup(match.encoding).name
    if (at := text.find("\0")) >= 0:
        line = text.count("\n", 0, at) + 1
        raise UserError(f"{source}, line {line}: a NUL character is no text", hint)
    return Decoded(text, encoding)


def decode_text(content: bytes, source: str) -> str:
    """Return the text that `decode` finds, with a warning if its encoding is only a guess."""
    text, encoding = decode(content, source)
    if encoding == WINDOWS:
        warn_once(f"{source}: not UTF-8, read as Windows-1252")
    return text
