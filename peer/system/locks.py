"""Locks between processes, by portalocker. Each ends with its descriptor, and so with a crash."""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import portalocker

_OF_DIRECTORY = ".directory.lock"
"""Windows locks no directory, so this file in it is locked."""


def lock(descriptor: int, *, shared: bool = False, wait: bool = True) -> None:
    """Lock an open file until it is closed. Several may hold a `shared` lock at a time.

    Raises BlockingIOError if it is taken and we do not `wait`, and OSError if the file system has
    no locks.
    """
    flags = portalocker.LOCK_SH if shared else portalocker.LOCK_EX
    if not wait:
        flags |= portalocker.LOCK_NB
    while True:
        try:
            portalocker.lock(descriptor, flags)
        except portalocker.AlreadyLocked:
            # Even a lock that waits gives up on Windows, after ten seconds.
            if not wait or sys.platform != "win32":
                raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN)) from None
        except portalocker.LockException as error:
            raise OSError(errno.ENOLCK, os.strerror(errno.ENOLCK)) from error
        else:
            return


@contextmanager
def locked_directory(path: Path, *, shared: bool = False, wait: bool = True) -> Iterator[None]:
    """Lock a directory for a block, as `lock` does. The block also runs if there are no locks.

    Raises BlockingIOError as `lock` does, and OSError if the directory cannot be opened.
    """
    with ExitStack() as opened:
        if (descriptor := _open_to_lock(path, shared=shared)) is not None:
            opened.callback(os.close, descriptor)
            try:
                lock(descriptor, shared=shared, wait=wait)
            except BlockingIOError:
                raise
            except OSError:
                pass  # such a file system can still be written to
        yield


def _open_to_lock(directory: Path, *, shared: bool) -> int | None:
    if sys.platform != "win32":
        return os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    elif not shared:
        return os.open(directory / _OF_DIRECTORY, os.O_RDWR | os.O_CREAT)
    else:
        # Every write takes a shared lock. It leaves no file in a folder that nobody else locks.
        with suppress(FileNotFoundError):
            return os.open(directory / _OF_DIRECTORY, os.O_RDONLY)
        return None
