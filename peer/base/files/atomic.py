"""Writing files that survive a crash at any moment, in directories that one process holds."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import IO

from peer.base.files.full_disk import note_failed_write
from peer.errors import StateError
from peer.system import locks, private
from peer.system.abilities import is_root
from peer.system.files import hard_link, move, open_to_read, sync_directory, sync_file
from peer.wording import flag

Part = bytes | memoryview
OWNER_ONLY = 0o600
_BLOCK = 1 << 20
_LOCK = "lock"
_MARKS = ("bootstrap.pem", _LOCK)
"""The files by which the directory of a node or of a device is known. They are never replaced."""


def make_private(path: Path) -> None:
    """Make a directory, or close it to all but its owner. Raises OSError if it cannot be made.

    A directory that has other uses keeps its mode: the current one or one above it, the home
    directory, and one like /tmp. So does a container's volume that belongs to somebody else.
    """
    is_new = not path.exists()
    path.mkdir(0o700, parents=True, exist_ok=True)
    if is_new and (owner := _owner_for(path)) is not None:
        private.give_away(path, owner)
    with suppress(OSError, RuntimeError):
        mode, place = path.stat().st_mode, path.resolve()
        is_shared = any(own.is_relative_to(place) for own in (Path.cwd(), Path.home()))
        if not (is_shared or mode & stat.S_ISVTX):
            private.close_to_others(path)


def mode_in(directory: Path) -> int:
    """Return the mode of a new file: in a state directory it is for its owner alone."""
    return OWNER_ONLY if (directory / _LOCK).exists() else 0o644


def _owner_for(path: Path) -> private.Owner | None:
    """Return the user and group of another's state directory in which root is making `path`.

    The service that runs as that user could not read a file of root's.
    """
    if not is_root():
        return None
    marks = [path.parent / name for name in _MARKS if (path.parent / name).is_file()]
    if not marks and path.name not in _MARKS:
        return None
    folder = path.parent.stat()
    # A container's volume may be root's, with the user's files in it. In /tmp they prove nothing.
    candidates = [] if folder.st_mode & stat.S_ISVTX else [folder, *map(Path.lstat, marks)]
    return next(((own.st_uid, own.st_gid) for own in candidates if own.st_uid), None)


def open_lock(path: Path) -> IO[str]:
    """Open a file that is only there to be locked, and make it if need be. Raises OSError."""
    descriptor = private.open_to_write(path, os.O_APPEND, OWNER_ONLY, _owner_for(path))
    return os.fdopen(descriptor, "a", encoding="ascii")


def hold_directory(path: Path) -> IO[str]:
    """Make a state directory and hold it for this process until the returned file is closed.

    Unfinished files of an earlier process are removed. Raises StateError when another process holds
    the directory, or when it cannot be used.
    """
    try:
        with ExitStack() as opened:
            make_private(path)
            lock = opened.enter_context(open_lock(path / _LOCK))
            locks.lock(lock.fileno(), wait=False)
            remove_unfinished(path)
            opened.pop_all()
    except BlockingIOError:
        raise StateError(
            f"the state directory {path} is in use by another process",
            "every process has its own " + flag("state"),
        ) from None
    except OSError as error:
        raise StateError(f"cannot use the state directory {path}: {error.strerror}") from None
    return lock


@contextmanager
def storing(path: Path) -> Iterator[None]:
    """Turn an OSError of the block into a StateError, which says that `path` cannot be written."""
    try:
        yield
    except OSError as error:
        raise StateError(f"cannot write {path}: {error.strerror}") from None


def write_atomically(
    path: Path, content: bytes | str | Iterable[Part], *, mode: int | None = None
) -> None:
    """Replace `path` by `content` (text as UTF-8, or parts of bytes one after the other): after a
    crash the old or the new file is there.

    The bytes are on the disk before the new name is, and the name before this returns. What
    root writes in another user's state directory belongs to that user.
    Raises OSError that names `path`.
    """
    if isinstance(content, str):
        content = content.encode()
    parts = [content] if isinstance(content, bytes) else content
    mode = mode or mode_in(path.parent)
    temporary = path.with_name(f".{path.name}.{os.getpid()}.new")
    try:
        # The shared lock tells `remove_unfinished` that the temporary file is not abandoned.
        with locks.locked_directory(path.parent, shared=True):
            descriptor = private.open_to_write(temporary, os.O_TRUNC, mode, _owner_for(path))
            with os.fdopen(descriptor, "wb") as file:
                for part in parts:
                    file.write(part)
                file.flush()
                sync_file(file.fileno())
            move(temporary, path)
    except OSError as error:
        with suppress(OSError):
            temporary.unlink(missing_ok=True)
        note_failed_write(path, error)
        # A full disk has no name by itself, and the temporary one says nothing to a person.
        raise OSError(error.errno, error.strerror, os.fspath(path)) from None
    sync_directory(path.parent)


def copy_atomically(source: Path, path: Path) -> None:
    """Replace `path` by a copy of `source`, as `write_atomically` does. Raises OSError."""
    with open_to_read(source) as file:
        blocks = iter(partial(file.read, _BLOCK), b"")
        write_atomically(path, blocks, mode=private.mode_of(source))


def link_or_copy(source: Path, path: Path) -> None:
    """Give a file the new name `path`, too. The caller syncs the directory. Raises OSError."""
    if not hard_link(source, path):
        copy_atomically(source, path)


def link_atomically(source: Path, path: Path) -> None:
    """Replace `path` by a link to `source`, in a directory that the caller holds.

    Raises OSError.
    """
    # Not the temporary name of `write_atomically`, which would write through a link left behind.
    temporary = path.with_name(f".{path.name}.link.new")
    temporary.unlink(missing_ok=True)
    link_or_copy(source, temporary)
    move(temporary, path)
    sync_directory(path.parent)


def remove_unfinished(directory: Path) -> None:
    """Remove the unfinished files of killed processes. Raises OSError.

    Commands such as `bootstrap invite` write beside a running node. While any process is writing in
    the directory, nothing is removed, and a later call clears it.
    """
    is_absent_or_busy = suppress(FileNotFoundError, BlockingIOError)
    with is_absent_or_busy, locks.locked_directory(directory, wait=False):
        for file in directory.glob(".*.new"):
            with suppress(PermissionError):  # on Windows, somebody still has it open
                file.unlink(missing_ok=True)
