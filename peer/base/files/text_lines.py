"""Reads a long file of text line by line, so that its reader can refuse it early."""

from __future__ import annotations

from collections.abc import Generator
from pathlib import Path

from peer.base.files.user_files import text_of
from peer.errors import UserError


def lines_of(path: Path, kind: str, *, limit: int) -> Generator[str, None, None]:
    """Yield the lines of what `text_of` would return, without their ends.

    Raises the same UserErrors, but only when the reading comes to the fault.
    """
    too_long = UserError(
        f"{kind} {path} is longer than {limit} bytes", "check that it is the right file"
    )
    try:
        if path.stat().st_size > limit:
            raise too_long
        with path.open(encoding="utf-8-sig") as file:
            left = limit  # a pipe or a device has no size
            while line := file.readline(left + 1):
                left -= len(line)
                if left < 0:
                    raise too_long
                yield from line.splitlines()
    except OSError as error:
        raise UserError(f"cannot read {kind} {path}: {error.strerror}") from None
    except UnicodeDecodeError:
        if path.is_file():
            text_of(path, kind, limit=limit)  # names the encoding, or the line
        raise UserError(f"{kind} {path} is not UTF-8 text", "save it as UTF-8") from None
