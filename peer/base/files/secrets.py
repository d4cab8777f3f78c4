"""Files with secrets (keys, federation files, passwords): permissions, reading, writing.

One rule for all: a file that other users of the machine can read is refused. One exception: a
container's runtime often mounts secrets read-only and readable by all (mode 0444, of root), and
nobody inside can change the mode. [choice] On a read-only mount the mode does not count.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from peer.base.files.atomic import write_atomically
from peer.base.files.user_files import without_mark
from peer.errors import UserError
from peer.system import private
from peer.system.files import open_to_read
from peer.wording import flag

MAX_SECRET = 65_536
"""Bytes of a file with a secret that a person wrote."""
_ELSEWHERE = "another disk (in WSL, your Linux home)"


def read_secret_file(path: Path, limit: int) -> bytes:
    """Return what a file of at most `limit` bytes holds.

    Raises UserError when it cannot be read, is longer, or others than its owner may read it.
    """
    try:
        with open_to_read(path) as file:
            exposed = private.is_exposed(path, file.fileno())
            content = file.read(limit + 1)
    except OSError as error:
        raise UserError(f"cannot read {path}: {error.strerror}") from None
    if exposed:
        hint = private.command_that_closes(path)
        if not _keeps_modes(path.resolve().parent):
            hint = (
                "its file system keeps no modes: move it, or the "
                + flag("state")
                + f" that holds it, to {_ELSEWHERE}, and make it private there"
            )
        raise UserError(f"{path} holds a secret that others can read", hint)
    if len(content) > limit:
        raise UserError(f"{path} is longer than {limit} bytes")
    return content


def check_keeps_secrets(directory: Path) -> None:
    """Raise UserError if other users could read any file in a directory, which need not exist."""
    if not _keeps_modes(directory.resolve()):
        raise UserError(
            f"no file in {directory} can be private: its file system keeps no modes",
            f"use a directory on {_ELSEWHERE}, as in "
            + flag("state", "~/panmesh-state")
            + "; tables can stay",
        )


def _keeps_modes(directory: Path) -> bool:
    """Tell whether a file can be private in a directory, or in the nearest one that exists."""
    try:
        nearest = next(path for path in (directory, *directory.parents) if path.exists())
        return private.can_be_private(nearest)
    except OSError:
        return True  # whoever writes there meets the real cause


def close_to_group(path: Path) -> None:
    """Give a key that this process made its mode 0600 back, if only its group has gained access.

    Kubernetes opens every file of a volume to the pod's `fsGroup` when it mounts the volume. A key
    that all users can read is left as it is, and refused.
    """
    with suppress(OSError):  # reading the key reports it
        mode = path.stat().st_mode
        if mode & 0o070 and not mode & 0o007:
            path.chmod(0o600)


def read_secret(path: Path) -> bytes:
    """Return the secret that a person wrote, without an editor's final newline and byte-order mark.

    Raises UserError as `read_secret_file` does.
    """
    return without_mark(read_secret_file(path, MAX_SECRET)).rstrip(b"\r\n")


def write_secret_file(path: Path, content: bytes) -> None:
    """Write a new file of mode 0600. Raises UserError when it exists or cannot be written."""
    if path.exists():
        raise UserError(f"{path} exists", "a key that is lost is lost: move it away first")
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        write_atomically(path, content, mode=0o600)
    except OSError as error:
        raise UserError(f"cannot write {path}: {error.strerror}") from None
