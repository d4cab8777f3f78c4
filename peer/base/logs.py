"""Log lines: their format for people and for programs, and the fields that a task adds to them."""

from __future__ import annotations

import json
import logging
import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import UTC, datetime
from functools import lru_cache
from typing import Any, Literal, TextIO

LogFormat = Literal["text", "json"]

_context: ContextVar[dict[str, Any]] = ContextVar("log_fields", default={})  # noqa: B039 - never mutated
_STANDARD = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime"}


@contextmanager
def log_fields(**fields: Any) -> Iterator[None]:
    """Add fields (peer, index, t, ...) to every log line of this task and of those it starts."""
    token = _context.set({**_context.get(), **fields})
    try:
        yield
    finally:
        _context.reset(token)


def configure_logging(form: LogFormat = "text", *, stream: TextIO | None = None) -> None:
    """Send all log lines to `stream` (stderr if not given), replacing earlier handlers.

    text: a line for people. json: an object a line with time (ISO 8601, UTC), level, logger,
    message, the fields of `log_fields` and of `extra=`, and, where there is one, the exception.
    """
    handler = logging.StreamHandler(stream or sys.stderr)
    handler.addFilter(_add_context)
    handler.setFormatter(_JsonFormatter() if form == "json" else _TextFormatter())
    logging.basicConfig(level=logging.INFO, handlers=[handler], force=True)


@lru_cache(maxsize=4096)
def warn_once(message: str) -> None:
    """Log a warning once in a process, however many peers or runs it is true for."""
    logging.getLogger("peer").warning("%s", message)


class _Collector(logging.Handler):
    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self.addFilter(lambda record: record.name == "peer")  # not those of its modules
        self.notes: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.notes.append(record.getMessage())


@contextmanager
def collected_warnings() -> Iterator[list[str]]:
    """Yield a list that grows by what `warn_once` says in the block, such as notes on the data."""
    collector, logger = _Collector(), logging.getLogger("peer")
    logger.addHandler(collector)
    try:
        yield collector.notes
    finally:
        logger.removeHandler(collector)


def with_usage(text: str) -> str:
    """Return a text, and where it advises an option of --data, how that is written."""
    usage = " (options follow the file's name: --data 'FILE#FIRST&SECOND')"
    return text + usage * bool(re.search(r"\badd #[a-z_]+=", text))


def _add_context(record: logging.LogRecord) -> bool:
    for key, value in _context.get().items():
        if key not in vars(record):
            setattr(record, key, value)
    return True


def _extra(record: logging.LogRecord) -> dict[str, Any]:
    return {key: value for key, value in vars(record).items() if key not in _STANDARD}


class _JsonFormatter(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        line = {
            "time": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds"),
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": record.getMessage(),
            **_extra(record),
        }
        if record.exc_info:
            line["exception"] = self.formatException(record.exc_info)
        return json.dumps(line, default=str)


class _TextFormatter(logging.Formatter):
    def __init__(self) -> None:
        super().__init__("%(asctime)s %(levelname)-7s %(message)s", "%H:%M:%S")

    def formatMessage(self, record: logging.LogRecord) -> str:  # noqa: N802 - logging's own name
        line = with_usage(super().formatMessage(record))
        fields = _extra(record)
        if not fields:
            return line
        return line + "  " + " ".join(f"{key}={value}" for key, value in fields.items())
