"""Replacing, linking and syncing files.

On Windows, nobody can replace or remove a file that is open, nor open one while it is replaced.
Readers and virus scanners soon let go, so both sides try again.
"""

from __future__ import annotations

import os
import re
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import IO, Final, TypeVar

if sys.platform == "win32":
    from peer.system import windows
else:
    import fcntl

Result = TypeVar("Result")

WRITER_WAITS: Final = 30.0
"""[choice] Seconds. `predict` may read a large model for long, and a failed write ends a device."""
READER_WAITS: Final = 1.0
"""[choice] Seconds. Replacing takes a moment, and a file that is really forbidden is soon named."""
_FIRST_PAUSE, _LONGEST_PAUSE = 0.001, 0.02
_DEVICES = re.compile(r"CON|PRN|AUX|NUL|(COM|LPT)[1-9¹²³]", re.IGNORECASE)
_POSITION = threading.Lock()


def _holds_open_files() -> bool:
    return sys.platform == "win32"


def patiently(work: Callable[[], Result], seconds: float = READER_WAITS) -> Result:
    """Return what `work` does with a file that another process may have open just now."""
    deadline = time.monotonic() + seconds
    pause = _FIRST_PAUSE
    while True:
        try:
            return work()
        except PermissionError:
            if not _holds_open_files() or time.monotonic() > deadline:
                raise
        time.sleep(pause)
        pause = min(2 * pause, _LONGEST_PAUSE)


def open_to_read(path: Path) -> IO[bytes]:
    """Open a file that another process may be replacing. Close it soon: a writer may wait."""
    return patiently(lambda: path.open("rb"))


def read_whole(path: Path) -> bytes:
    """Return the bytes of a file that another process may be replacing."""
    return patiently(path.read_bytes)


def move(source: Path, target: Path) -> None:
    """Rename a file or a folder in one step. A file replaces the one at `target`."""
    is_hopeless = _holds_open_files() and target.is_dir()
    patiently(lambda: source.replace(target), 0 if is_hopeless else WRITER_WAITS)


def remove(path: Path) -> None:
    """Remove a file, if it is there."""
    patiently(lambda: path.unlink(missing_ok=True), WRITER_WAITS)


def hard_link(source: Path, path: Path) -> bool:
    """Give a file a second name, and tell whether that was possible.

    It never is on Windows, where a file that is open by one name is held by all of them.
    """
    if not _holds_open_files():
        with suppress(OSError):  # some file systems have no hard links
            os.link(source, path)
            return True
    return False


def is_name_of_device(stem: str) -> bool:
    """Tell whether a file of this name would vanish, with any suffix, as AUX does on Windows."""
    return sys.platform == "win32" and bool(_DEVICES.fullmatch(stem.partition(".")[0]))


def sync_file(descriptor: int) -> None:
    """Return when what was written to an open file is on the medium."""
    if sys.platform == "darwin":
        # There, fsync leaves it in the drive's own cache. Network shares know nothing else.
        with suppress(OSError):
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
            return
    os.fsync(descriptor)


def sync_directory(path: Path) -> None:
    """Return when the names in a directory are on the medium."""
    if sys.platform == "win32":
        with suppress(OSError):  # only NTFS and ReFS can
            windows.flush_directory(path)
    else:
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            sync_file(descriptor)
        finally:
            os.close(descriptor)


def read_at(file: IO[bytes], size: int, start: int) -> bytes:
    """Return `size` bytes of a flushed file from `start` on. Threads and forks may all read."""
    if sys.platform == "win32":
        with _POSITION:
            position = file.tell()
            file.seek(start)
            content = file.read(size)
            file.seek(position)
        return content
    else:
        return os.pread(file.fileno(), size, start)
