"""Log lines: their format for people and for programs, and the fields that a task adds to them."""

from __future__ import annotations

import json
import logging
import re
import sys
import threading
from collections import OrderedDict
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import UTC, datetime
from typing import Any, Literal, TextIO

from peer.text.terminal import LogFormatter

LogFormat = Literal["text", "json"]

_context: ContextVar[dict[str, Any]] = ContextVar("log_fields", default={})  # noqa: B039 - never mutated
_listening: ContextVar[tuple[list[str], ...]] = ContextVar("notes", default=())
"""The lists of the `collected_warnings` that this thread or task has entered."""
_open: dict[int, list[str]] = {}
"""The lists of all `collected_warnings` that have not ended, by their identity."""
_lock = threading.RLock()
_MOST_REMEMBERED = 4096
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


class _WarnOnce:
    """The type of `warn_once`. It remembers the latest messages."""

    def __init__(self) -> None:
        self._said: OrderedDict[str, None] = OrderedDict()

    def __call__(self, message: str) -> None:
        with _lock:
            is_new = message not in self._said
            self._said[message] = None
            self._said.move_to_end(message)
            if len(self._said) > _MOST_REMEMBERED:
                self._said.popitem(last=False)
            # A thread that collects nothing may work for one that does, as a peer's worker does.
            hearers = _listening.get() or (tuple(_open.values()) if is_new else ())
            for notes in hearers:
                if id(notes) in _open and message not in notes:
                    notes.append(message)
        if is_new:
            logging.getLogger("peer").warning("%s", message)

    def cache_clear(self) -> None:
        """Forget what was said, so that it is logged again."""
        with _lock:
            self._said.clear()


warn_once = _WarnOnce()
"""Logs a warning once in a process, however many peers or runs it is true for."""


@contextmanager
def collected_warnings() -> Iterator[list[str]]:
    """Yield a list that grows by what `warn_once` says in the block, such as notes on the data.

    It gets each note once, even if the log has had it before. Threads and tasks that collect at
    the same time do not hear each other's notes.
    """
    notes: list[str] = []
    token = _listening.set((*_listening.get(), notes))
    with _lock:
        _open[id(notes)] = notes
    try:
        yield notes
    finally:
        with _lock:
            del _open[id(notes)]
        _listening.reset(token)


def message_of(record: logging.LogRecord) -> str:
    """Return a record's text. A note or hint at its end keeps the options that formatting drops."""
    match record.msg, record.args:
        case str(form), (str(note),) if form.endswith("%s"):
            return form % "" + note
    return record.getMessage()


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
    # Once it is imported, Ray puts a private field of its own into every record.
    names = [name for name in vars(record) if name not in _STANDARD and not name.startswith("_")]
    return {name: getattr(record, name) for name in names}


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


class _TextFormatter(LogFormatter):
    def __init__(self) -> None:
        super().__init__("%(asctime)s %(levelname)-7s %(message)s", "%H:%M:%S")

    def formatMessage(self, record: logging.LogRecord) -> str:  # noqa: N802 - logging's own name
        line = with_usage(super().formatMessage(record))
        fields = _extra(record)
        if not fields:
            return line
        return line + "  " + " ".join(f"{key}={value}" for key, value in fields.items())
