"""Files and folders that only their owner can use: by modes, and on Windows by access lists."""

from __future__ import annotations

import os
import stat
import sys
import uuid
from contextlib import suppress
from pathlib import Path
from typing import Final

from peer.system.shell import quoted

if sys.platform == "win32":
    from peer.system import windows

Owner = tuple[int, int]
"""The numbers of a user and a group."""
_OWNER_ONLY: Final = 0o600
_OF_OTHERS: Final = 0o077


def open_to_write(path: Path, flags: int, mode: int, owner: Owner | None = None) -> int:
    """Return the descriptor of a file to write bytes to, with more `flags` of `os.open`.

    A file that is not there yet is made, and is private from its first moment if its `mode` says
    so. Root may name another `owner`.
    """
    flags |= os.O_WRONLY | os.O_CREAT
    if sys.platform == "win32":
        if not mode & _OF_OTHERS:
            windows.create_private(path)
        return os.open(path, flags | os.O_BINARY)
    elif owner is None:
        return os.open(path, flags, mode)
    else:
        # A link must not make root give away a file from elsewhere.
        descriptor = os.open(path, flags | os.O_NOFOLLOW, mode)
        if os.fstat(descriptor).st_nlink == 1:
            with suppress(OSError):  # some file systems keep no owners
                os.fchown(descriptor, *owner)
        return descriptor


def give_away(path: Path, owner: Owner) -> None:
    """As root, let another user own a folder, if the file system keeps owners."""
    if sys.platform != "win32":
        with suppress(OSError):
            os.chown(path, *owner, follow_symlinks=False)


def mode_of(path: Path) -> int:
    """Return the mode by which `open_to_write` makes a file that is as private as this one."""
    if sys.platform == "win32":
        return 0o644 if windows.is_open_to_others(path) else _OWNER_ONLY
    else:
        return path.stat().st_mode & 0o777


def close_to_others(path: Path) -> None:
    """Let only its owner use a file or a folder. On Windows, the entries of a folder follow it."""
    if sys.platform == "win32":
        windows.close_to_others(path)
    elif (mode := stat.S_IMODE(path.stat().st_mode)) & _OF_OTHERS:
        path.chmod(mode & ~_OF_OTHERS)


def is_exposed(path: Path, descriptor: int) -> bool:
    """Tell whether others than its owner may use an open file, and the owner could forbid that.

    On a read-only mount, nobody could. A pipe on Windows has no list that would mean anything.
    """
    if sys.platform == "win32":
        return stat.S_ISREG(os.fstat(descriptor).st_mode) and windows.is_open_to_others(path)
    else:
        is_open = bool(os.fstat(descriptor).st_mode & _OF_OTHERS)
        return is_open and not os.fstatvfs(descriptor).f_flag & os.ST_RDONLY


def can_be_private(directory: Path) -> bool:
    """Try to make an empty file private. FAT, many shares and Windows drives in WSL ignore that."""
    probe = directory / f".mode-{uuid.uuid4().hex}"
    descriptor = open_to_write(probe, 0, _OWNER_ONLY)
    try:
        if sys.platform != "win32":
            with suppress(OSError):  # some of them refuse it
                os.fchmod(descriptor, _OWNER_ONLY)
        return not is_exposed(probe, descriptor)
    finally:
        os.close(descriptor)
        probe.unlink()


def command_that_closes(file: Path) -> str:
    """Return the command by which a person makes a file private."""
    if sys.platform == "win32":
        name = quoted(str(file))
        grant = quoted(f"*{windows.user_as_text()}:F")
        return f"icacls {name} /reset, and then icacls {name} /inheritance:r /grant:r {grant}"
    else:
        return f"chmod 600 {file}"
