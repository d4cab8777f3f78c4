"""Plain lines for the terminal: `print`, and logs."""

from __future__ import annotations

import builtins
import io
import json
import logging
import sys
from typing import Any, TextIO

from peer.text.characters import UNSAFE, harmless

_PACKAGES = ("peer", "bootstrap", "simulations")


def print(
    *values: object,
    sep: str = " ",
    end: str = "\n",
    file: TextIO | None = None,
    flush: bool = False,
) -> None:
    """Print as Python does, but no value can command the terminal."""
    texts = (harmless(str(value)) for value in values)
    builtins.print(*texts, sep=sep, end=end, file=file, flush=flush)


def print_json(text: str) -> None:
    """Print JSON with escapes for its unsafe characters, so that a program reads the same names."""
    if not _is_utf_8(sys.stdout):
        text = "".join(sign if sign.isascii() else json.dumps(sign)[1:-1] for sign in text)
    print(UNSAFE.sub(lambda found: f"\\u{ord(found[0]):04x}", text))


def print_data(text: str) -> None:
    """Write lines that a program may read: exactly into a pipe, and harmless into a terminal."""
    sys.stdout.write(harmless(text) if sys.stdout.isatty() else text)


def escape_the_unencodable() -> None:
    """Let the output take any text: what its encoding lacks is written as \\u5317."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper) and not _is_utf_8(stream):
            stream.reconfigure(errors="backslashreplace")


def _is_utf_8(stream: TextIO) -> bool:
    return (stream.encoding or "utf-8").lower() == "utf-8"


def guard_log_records() -> None:
    """Make our loggers' messages harmless, also for a program's own handlers, or if it has none.

    Filters are not inherited by loggers, so only the factory of records sees them all.
    """
    usual = logging.getLogRecordFactory()

    def make(*arguments: Any, **options: Any) -> logging.LogRecord:
        record = usual(*arguments, **options)
        is_ours = str(record.name).partition(".")[0] in _PACKAGES
        if is_ours and UNSAFE.search(message := record.getMessage()):
            record.msg, record.args = harmless(message), ()
        return record

    logging.setLogRecordFactory(make)


class LogFormatter(logging.Formatter):
    """Makes a line of a log harmless, with its fields and its traceback."""

    def format(self, record: logging.LogRecord) -> str:
        """Return the record's text."""
        return harmless(super().format(record))
