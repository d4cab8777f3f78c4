"""The audit: a lasting record of every message that leaves a device.

An entry is written before its message is handed over, and taken back if that fails. So after a
crash the file may hold a message too many, but never one too few.

At rest, each small write would cost the disk whole blocks. So an *advance* is written for the next
signs of life, and is replaced by their true entries when it is used up, or when the rest ends.
"""

from __future__ import annotations

import hashlib
import json
import os
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from contextvars import ContextVar
from datetime import UTC, datetime
from pathlib import Path
from typing import Literal, NamedTuple

from pydantic import TypeAdapter, ValidationError

from peer.base.files.atomic import OWNER_ONLY, storing, write_atomically
from peer.base.files.formats import AUDIT
from peer.base.files.full_disk import is_disk_full, note_failed_write, watching_disk
from peer.errors import StateError
from peer.system.files import read_whole
from peer.system.private import open_to_write

FILE = "audit.jsonl"
RESERVE = "audit.reserve"
RESERVE_BYTES = 32_768
"""Room that is given up on a full disk, so that the device can still tell its node why it ends."""
KEPT, KEPT_DAYS = 5000, 10_000
"""[choice] Single messages, and daily totals, that stay when the file is folded."""
GROWTH = 1_000_000
"""Bytes by which the file grows until it is folded again."""
UNKNOWN = "a caller without a name"
DAMAGED = "damaged"
"""The kind that counts unreadable lines, once the file is written anew without them."""
ROUTINE = ("presence", "handshake")
"""The kinds that are folded first. They are most of all messages, and would crowd out the rest."""
REPEATED = (*ROUTINE, "errors")
"""The kinds that a resting device sends again and again; the last goes to a coordinator."""
ADVANCE_MESSAGES = 24
ADVANCE_BYTES = 32_000
"""An advance for one recipient and kind. It lasts for about five minutes."""


class Entry(NamedTuple):
    """So many `messages` of a `kind`, with so many `bytes`, went `to` somebody. They are one
    message, or all of a day or a year (UTC); `time` is that of the last, in Unix seconds.
    `epsilon` had been spent by then, and is None without noise."""

    time: float
    span: Literal["message", "day", "year"]
    to: str
    kind: str
    messages: int
    bytes: int
    epsilon: float | None


_ENTRY = TypeAdapter(Entry)
_ENCODER = json.JSONEncoder(separators=(",", ":"))
_current: ContextVar[Audit | None] = ContextVar("audit", default=None)


class Audit:
    """The record in a `state` directory, of all that is sent inside its `with`, by any task that
    begins there. All methods raise StateError, so nothing leaves that could not be recorded.

    `name_of` names a recipient by its id or address, and `spent` returns epsilon. No kind but the
    `allowed` ones may leave, if they are given. `describe` is told the kind of each message.
    """

    def __init__(self, state: Path) -> None:
        self._path, self._file, self._room = state / FILE, -1, 0
        self._reserve = state / RESERVE
        self._entered = ExitStack()
        self.name_of: Callable[[str], str] = str
        self.spent: Callable[[], float | None] = lambda: None
        self.allowed: frozenset[str] | None = None
        self.describe: Callable[[str], None] = lambda _: None
        self.is_resting = False
        self._advances: dict[tuple[str, str], Entry] = {}  # by recipient and kind
        self._covered: list[Entry] = []  # not written yet

    def __enter__(self) -> Audit:
        self._entered.callback(_current.reset, _current.set(self))
        self._entered.enter_context(watching_disk(self._path.parent))
        return self

    def __exit__(self, *_: object) -> None:
        self._entered.close()
        if self._advances:
            with suppress(StateError):  # the advances stay, so nothing is missing
                self._settle([], {})
        self._close()
        self._free_reserve()

    def _close(self) -> None:
        if self._file >= 0:
            os.close(self._file)
        self._file = -1

    def add(self, entry: Entry) -> None:
        """Append an entry, unless an advance covers it."""
        if not (self.is_resting or self._advances):
            self._append(_line(entry).encode())
        elif not self.is_resting or entry.kind not in REPEATED:
            self._settle([entry], {})
        elif self._is_covered(entry):
            self._covered.append(entry)
        else:
            advance = entry._replace(span="day", messages=ADVANCE_MESSAGES, bytes=ADVANCE_BYTES)
            self._settle([entry], self._advances | {(entry.to, entry.kind): advance})

    def _is_covered(self, entry: Entry) -> bool:
        key = (entry.to, entry.kind)
        sizes = [max(0, old.bytes) for old in (*self._covered, entry) if (old.to, old.kind) == key]
        fits = len(sizes) <= ADVANCE_MESSAGES and sum(sizes) <= ADVANCE_BYTES
        return fits and key in self._advances

    def _settle(self, entries: list[Entry], advances: dict[tuple[str, str], Entry]) -> None:
        """Write what the advances have covered, then `entries`, and go on with these `advances`."""
        granted = [new for key, new in advances.items() if self._advances.get(key) != new]
        ended = [old for key, old in self._advances.items() if advances.get(key) != old]
        # In this order, a write that breaks off leaves no message too few.
        lines = [*self._covered, *entries, *granted, *map(_taken_back, ended)]
        self._covered = []
        self._advances = {}
        self._append("".join(map(_line, lines)).encode())
        self._advances = advances

    def _append(self, line: bytes) -> None:
        if self._file < 0:  # not earlier: the state's format must first be recognised
            self._fold()
            self._make_reserve()
        self._room -= len(line)
        while line:
            try:
                line = line[os.write(self._file, line) :]
            except OSError as error:
                note_failed_write(self._path, error)
                if not (is_disk_full() and self._free_reserve()):
                    raise StateError(f"cannot write {self._path}: {error.strerror}") from None
        if self._room < 0 and not is_disk_full():
            try:
                self._fold()
            except StateError:
                if not is_disk_full():  # else the old file serves until the device has ended
                    raise

    def _make_reserve(self) -> None:
        # Zeros would take no room on a file system that compresses.
        content = hashlib.shake_128().digest(RESERVE_BYTES)
        with suppress(OSError):
            write_atomically(self._reserve, content, mode=OWNER_ONLY)

    def _free_reserve(self) -> bool:
        """Remove the reserve, and tell whether there was one."""
        try:
            self._reserve.unlink()
        except OSError:
            return False
        return True

    def _fold(self) -> None:
        """Write the file anew, without a torn line. A small one keeps its single messages."""
        entries, damaged = read_audit(self._path.parent)
        if damaged:
            entries.append(
                Entry(round(time.time(), 3), "day", "unknown", DAMAGED, damaged, 0, None)
            )
        entries = folded(entries) if self._room < 0 or len(entries) > KEPT else entries
        text = f"{json.dumps(AUDIT.fields)}\n{''.join(map(_line, entries))}"
        with storing(self._path):
            was_open = self._file >= 0
            self._close()  # on Windows, an open file cannot be replaced
            try:
                write_atomically(self._path, text, mode=OWNER_ONLY)
            except OSError:
                if was_open:
                    self._open()
                raise
            self._open()
        self._room = GROWTH

    def _open(self) -> None:
        self._file = open_to_write(self._path, os.O_APPEND, OWNER_ONLY)


def record(to: str, kind: str, size: int) -> Callable[[], None]:
    """Record a message that is about to leave in the current audit, if there is one. Return what
    takes the entry back. Raises StateError, also for a kind that is not allowed."""
    if (audit := _current.get()) is None:
        return lambda: None
    if audit.allowed is not None and kind not in audit.allowed:
        raise StateError(f"the plan lets no message of the kind {kind} leave this device")
    audit.describe(kind)
    entry = Entry(round(time.time(), 3), "message", audit.name_of(to), kind, 1, size, audit.spent())
    audit.add(entry)
    return lambda: audit.add(_taken_back(entry))


def note_rest(*, is_resting: bool) -> None:
    """Tell the current audit, if there is one, whether its device rests."""
    if (audit := _current.get()) is not None:
        audit.is_resting = is_resting


def _taken_back(entry: Entry) -> Entry:
    return entry._replace(messages=-entry.messages, bytes=-entry.bytes)


def read_audit(state: Path) -> tuple[list[Entry], int]:
    """Return the entries in a state directory by time, and the number of damaged lines before the
    last, which a crash may have torn. Raises StateError."""
    path = state / FILE
    try:
        first, *lines = read_whole(path).split(b"\n")
    except FileNotFoundError:
        return [], 0
    except OSError as error:
        raise StateError(f"cannot read {path}: {error.strerror}") from None
    with suppress(ValueError, AttributeError):
        AUDIT.check(json.loads(first), path)
    entries = []
    for line in lines[:-1]:
        with suppress(ValidationError):
            entries.append(_ENTRY.validate_json(line))
    sound = [entry for entry in entries if 0 <= entry.time < 1e11]
    return _merged(sound), len(lines[:-1]) - len(sound)


def folded(entries: list[Entry]) -> list[Entry]:
    """Return entries, which are by time, with the old ones as totals. No sum of them changes."""
    single = [own for own in entries if own.span == "message" and own.kind not in ROUTINE]
    kept = set(single[-KEPT:])
    found = _merged(
        own._replace(span="day") if own.span == "message" and own not in kept else own
        for own in entries
    )
    old = set([own for own in found if own.span == "day"][:-KEPT_DAYS])
    return _merged(own._replace(span="year") if own in old else own for own in found)


def period_of(entry: Entry) -> str:
    """Return an entry's moment, day or year, in UTC as ISO 8601 writes it."""
    moment = datetime.fromtimestamp(entry.time, UTC).isoformat(timespec="milliseconds")
    return moment[: {"message": None, "day": 10, "year": 4}[entry.span]]


def _merged(entries: Iterable[Entry]) -> list[Entry]:
    totals: dict[tuple[str, str, str], Entry] = {}
    for own in entries:
        if (old := totals.get(key := (period_of(own), own.to, own.kind))) is not None:
            totals[key] = (own if own.time >= old.time else old)._replace(
                messages=old.messages + own.messages, bytes=old.bytes + own.bytes
            )
        else:
            totals[key] = own
    return sorted((own for own in totals.values() if own.messages), key=lambda own: own.time)


def _line(entry: Entry) -> str:
    return _ENCODER.encode(entry) + "\n"
