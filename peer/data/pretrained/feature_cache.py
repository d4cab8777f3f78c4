"""Features on the disk, within a bound."""

from __future__ import annotations

import sqlite3
import time
from collections.abc import Iterable
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, Final

import numpy as np

from peer.base.files.cache import cache_folder
from peer.base.logs import warn_once
from peer.data.dataset.lazy_rows import Array

MOST_BYTES: Final = 2 << 30
"""[choice] Of the features of all bases: about 700,000 vectors of 384 numbers."""
_WRITE_EVERY = 2.0
"""Seconds of work that kill -9 can lose."""


def cached_files() -> list[Path]:
    """Return the files of features, first the one that has been unused for longest."""
    folder, used = cache_folder(), {}
    for path in folder.glob("features/*.sqlite") if folder else ():
        with suppress(OSError):  # another process may have deleted it
            used[path] = path.stat().st_mtime
    return sorted(used, key=used.__getitem__)


class FeatureCache:
    """Features on the disk, by the content of their text or image: a SQLite file for each base.

    Processes share it, and an interrupted pass goes on where it was. Unless it `writes`, or where
    the file cannot be used, new features are kept in memory alone. Past `MOST_BYTES`, the files of
    other bases go first, and then the oldest features of this one.
    """

    def __init__(self, name: str, *, writes: bool = True) -> None:
        self._writes = writes
        folder = cache_folder()
        self._path = None if folder is None else folder / "features" / f"{name}.sqlite"
        self.known: dict[bytes, Array] = {}
        self._unwritten: list[tuple[bytes, bytes]] = []
        self._written = time.monotonic()

    def load(self, keys: Iterable[bytes]) -> None:
        """Make `known` those of the keys that the file has."""
        wanted = [key for key in dict.fromkeys(keys) if key not in self.known]
        found = self._run("SELECT key, value FROM features WHERE key = ?", [(k,) for k in wanted])
        self.known.update((key, np.frombuffer(value, "<f4")) for key, value in found)
        if found and self._path is not None:
            with suppress(OSError):
                self._path.touch()

    def add(self, key: bytes, features: Array) -> None:
        """Keep a vector. Call `write` after the last."""
        self.known[key] = features
        if not self._writes:
            return
        self._unwritten.append((key, features.astype("<f4").tobytes()))
        if time.monotonic() > self._written + _WRITE_EVERY:
            self.write()

    def write(self) -> None:
        """Put on the disk what was added."""
        rows, self._unwritten, self._written = self._unwritten, [], time.monotonic()
        self._run("INSERT OR IGNORE INTO features VALUES (?, ?)", rows)
        if not rows:
            return
        # SQLite uses the pages of deleted rows again. A row may take twice its bytes in pages.
        kept = MOST_BYTES // (2 * len(rows[0][1]) + 64)
        newest = "SELECT max(rowid) FROM features"
        self._run(f"DELETE FROM features WHERE rowid <= ({newest}) - ?", [(kept,)])  # noqa: S608
        with suppress(OSError):
            paths = cached_files()
            excess = sum(path.stat().st_size for path in paths) - MOST_BYTES
            for path in paths:
                if excess > 0 and path != self._path:
                    excess -= path.stat().st_size
                    path.unlink()

    def _run(self, statement: str, rows: list[Any]) -> list[Any]:
        """Run a statement for each row, in one transaction; return all results."""
        if self._path is None or not rows:
            return []
        try:
            # Features tell much about their texts and images.
            self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            with closing(sqlite3.connect(self._path, timeout=60)) as file, file:
                file.execute(
                    "CREATE TABLE IF NOT EXISTS features (key BLOB PRIMARY KEY, value BLOB)"
                )
                return [found for row in rows for found in file.execute(statement, row)]
        except (OSError, sqlite3.Error) as error:
            warn_once(
                f"cannot use {self._path} ({error}), so features are computed at every start; "
                "delete it, or set PANMESH_CACHE to another folder"
            )
            self._path = None
            return []
