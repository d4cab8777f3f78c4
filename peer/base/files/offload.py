"""Move large vectors to unlinked files, which are mapped into memory while they are read.

A process that trains a model of half a gigabyte has no memory for all its earlier snapshots.
"""

from __future__ import annotations

import logging
import mmap
import os
import tempfile
import weakref
from collections.abc import Iterator
from pathlib import Path
from typing import IO

import numpy as np
import numpy.typing as npt

log = logging.getLogger(__name__)

LARGE = 32 * 1024 * 1024
"""Smallest vector, in bytes, that moves to a file. [choice] Smaller ones fit in memory."""


class Offloaded:
    """Bytes in a file without a name, which is gone with this object and with the process."""

    def __init__(self, content: memoryview, directory: Path) -> None:
        """Write them. Raises OSError."""
        self._size = content.nbytes
        self._file: IO[bytes] = tempfile.TemporaryFile(dir=directory, buffering=0)  # noqa: SIM115
        try:
            rest = content.cast("B")
            while rest:  # a system call writes two gigabytes at most
                rest = rest[self._file.write(rest) :]
        except OSError:
            self._file.close()
            raise
        weakref.finalize(self, self._file.close)

    def __len__(self) -> int:
        return self._size

    def chunks(self, size: int) -> Iterator[memoryview]:
        """Yield views of at most `size` bytes, a multiple of the page size, that make up all.

        Each has a mapping of its own, whose memory is freed with the view.
        """
        assert size % mmap.ALLOCATIONGRANULARITY == 0
        for start in range(0, self._size, size):
            yield memoryview(self._map(start, min(size, self._size - start)))

    def vector(self) -> npt.NDArray[np.float32]:
        """Return the bytes as a read-only float32 vector [e], which keeps read pages in memory."""
        return np.frombuffer(self._map(0, self._size), np.float32)

    def _map(self, start: int, length: int) -> mmap.mmap:
        return mmap.mmap(self._file.fileno(), length, access=mmap.ACCESS_READ, offset=start)


def is_large(size: int) -> bool:
    """Tell whether `offload` moves so many bytes to the disk."""
    return size >= LARGE


def offload(content: memoryview, directory: Path) -> memoryview | Offloaded:
    """Return the bytes in a file of `directory`; in memory if few, or not writable there."""
    if not is_large(content.nbytes):
        return content
    try:
        return Offloaded(content, directory)
    except OSError as error:
        reason = os.strerror(error.errno or 0).lower()
        log.warning("a model stays in memory, as it cannot be written to %s: %s", directory, reason)
        return content
