"""Finds out whether code keeps a state in files: it reads them, and then changes them."""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import Any

_watching = threading.local()


def _version_of(path: Path) -> tuple[int, int] | None:
    with suppress(OSError, ValueError):
        if path.is_file():
            facts = path.stat()
            return facts.st_mtime_ns, facts.st_size
    return None


def _note_reading(event: str, arguments: tuple[Any, ...]) -> None:
    if event != "open" or (read := getattr(_watching, "read", None)) is None:
        return
    name, _, flags = arguments
    if isinstance(name, int) or flags & (os.O_WRONLY | os.O_RDWR):
        return
    path = Path(os.fsdecode(name))
    if path.suffix != ".pyc" and path not in read and (version := _version_of(path)):
        read[path] = version


@cache
def _listen() -> None:
    sys.addaudithook(_note_reading)  # Python has no way to remove it


@contextmanager
def rewritten_files() -> Iterator[list[Path]]:
    """Yield a list that has, after the block, the files which it has read and then changed.

    It sees what this thread opens through Python, as `torch.load`, numpy and pickle do.
    """
    _listen()
    found: list[Path] = []
    read: dict[Path, tuple[int, int]] = {}
    _watching.read = read
    try:
        yield found
    finally:
        _watching.read = None
    for path, version in read.items():
        if _version_of(path) not in (None, version):
            found.append(path)
