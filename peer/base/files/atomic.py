"""Writing files that survive a crash at any moment, in directories that one process holds."""

from __future__ import annotations

import fcntl
import os
import stat
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import IO

from peer.errors import StateError

Part = bytes | memoryview
OWNER_ONLY = 0o600
_LOCK = "lock"


def make_private(path: Path) -> None:
    """Make a directory, or close it to all but its owner. Raises OSError if it cannot be made.

    A directory that has other uses keeps its mode: the current one or one above it, the home
    directory, and one like /tmp. So does a container's volume that belongs to somebody else.
    """
    path.mkdir(0o700, parents=True, exist_ok=True)
    with suppress(OSError, RuntimeError):
        mode, place = path.stat().st_mode, path.resolve()
        is_shared = any(own.is_relative_to(place) for own in (Path.cwd(), Path.home()))
        if mode & 0o077 and not (is_shared or mode & stat.S_ISVTX):
            path.chmod(stat.S_IMODE(mode) & ~0o077)


def mode_in(directory: Path) -> int:
    """Return the mode of a new file: in a state directory it is for its owner alone."""
    return OWNER_ONLY if (directory / _LOCK).exists() else 0o644


def hold_directory(path: Path) -> IO[str]:
    """Make a state directory and hold it for this process until the returned file is closed.

    Unfinished files of an earlier process are removed. Raises StateError when another process holds
    the directory, or when it cannot be used.
    """
    try:
        with ExitStack() as opened:
            make_private(path)
            (path / _LOCK).touch(OWNER_ONLY)
            lock = opened.enter_context((path / _LOCK).open("a", encoding="ascii"))
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            remove_unfinished(path)
            opened.pop_all()
    except BlockingIOError:
        raise StateError(
            f"the state directory {path} is in use by another process",
            "every process has its own --state",
        ) from None
    except OSError as error:
        raise StateError(f"cannot use the state directory {path}: {error.strerror}") from None
    return lock


def write_atomically(
    path: Path, content: bytes | str | Iterable[Part], *, mode: int | None = None
) -> None:
    """Replace `path` by `content` (text as UTF-8, or parts of bytes one after the other): after a
    crash the old or the new file is there.

    The bytes are on the disk before the new name is, and the name before this returns. Raises
    OSError that names `path`.
    """
    if isinstance(content, str):
        content = content.encode()
    parts = [content] if isinstance(content, bytes) else content
    mode = mode or mode_in(path.parent)
    temporary = path.with_name(f".{path.name}.{os.getpid()}.new")
    try:
        with _opened(path.parent) as directory:
            # The shared lock tells `remove_unfinished` that the temporary file is not abandoned.
            with suppress(OSError):  # a file system without locks can still be written to
                fcntl.flock(directory, fcntl.LOCK_SH)
            descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, mode)
            with os.fdopen(descriptor, "wb") as file:
                for part in parts:
                    file.write(part)
                file.flush()
                os.fsync(file.fileno())
            temporary.replace(path)
    except OSError as error:
        with suppress(OSError):
            temporary.unlink(missing_ok=True)
        # A full disk has no name by itself, and the temporary one says nothing to a person.
        raise OSError(error.errno, error.strerror, os.fspath(path)) from None
    sync_directory(path.parent)


def sync_directory(path: Path) -> None:
    """Put the names in a directory on the disk. Raises OSError."""
    with _opened(path) as directory:
        os.fsync(directory)


def remove_unfinished(directory: Path) -> None:
    """Remove the unfinished files of killed processes. Raises OSError.

    Commands such as `bootstrap invite` write beside a running node. While any process is writing in
    the directory, nothing is removed, and a later call clears it.
    """
    with suppress(FileNotFoundError), _opened(directory) as opened:
        try:
            fcntl.flock(opened, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return
        except OSError:
            pass  # a file system that locks no directories
        for file in directory.glob(".*.new"):
            file.unlink(missing_ok=True)


@contextmanager
def _opened(directory: Path) -> Iterator[int]:
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
