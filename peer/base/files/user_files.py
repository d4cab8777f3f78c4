"""Files that people name and write: paths with ~, texts, outputs of commands."""

from __future__ import annotations

import json
import os
import re
import stat
import tomllib
from collections.abc import Generator, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Annotated, Any, Final

from pydantic import AfterValidator

from peer.base.files.atomic import write_atomically
from peer.base.files.decoding import decode_text
from peer.errors import UserError
from peer.system.files import open_to_read

_MARK: Final = b"\xef\xbb\xbf"
"""What some editors put in front of a text in UTF-8."""
MAX_BYTES: Final = 16 * 2**20
"""Bytes of a file that a person wrote, unless its reader has another limit."""
MAX_DEPTH: Final = 64
"""Levels of tables and lists in TOML or JSON. All later code may walk so many by recursion."""
_TOO_DEEP: Final = f"its values are nested too deeply, in more than {MAX_DEPTH} levels"
_BAD_ESCAPES: Final = ("Unescaped '\\'", "Invalid hex value")
_STRING_OR_COMMENT: Final = re.compile(
    r"""
      "{3} (?: [^"\\] | \\. | "(?!"") )*+ "{0,5}
    | '{3} (?: [^'] | '(?!'') )*+ '{0,5}
    | " (?: [^"\\\n] | \\. )*+ "?
    | ' [^'\n]*+ '?
    | \# [^\n]*+
    """,
    re.VERBOSE | re.DOTALL,
)
"""Those of TOML. One that is not closed matches too, so that no text is scanned twice."""
_LINE: Final = re.compile(r"[^\r\n]*+(?:\r\n?|\n|\Z)")
_DEEP_KEY: Final = re.compile(rf"(?:^|[=,\n])(?:[^.=,\n]*+\.){{{MAX_DEPTH}}}")


def user_path(path: Path | str) -> Path:
    """Return a path that a person wrote, with ~ and ~USER put in full.

    Raises UserError when that user's home is not known.
    """
    try:
        return Path(path).expanduser()
    except RuntimeError:
        raise UserError(
            f"cannot tell which folder ~ is in {str(path)!r}: this user has no home",
            "write the whole path, or set HOME",
        ) from None


def user_text(path: str) -> str:
    """Return a path as `user_path` does, but exactly as it was written where it names no home."""
    return str(user_path(path)) if path.startswith("~") else path


UserPath = Annotated[Path, AfterValidator(user_path)]
"""A path in a model of pydantic that people write."""


def without_mark(content: bytes) -> bytes:
    """Return what a person wrote without the byte-order mark of UTF-8 that some editors add."""
    return content.removeprefix(_MARK)


def parse_toml(text: str) -> dict[str, Any]:
    """Return the table of a TOML text. Raises ValueError, also past `MAX_DEPTH`."""
    # The parser's time and memory grow with the square of the number of a key's parts.
    if _DEEP_KEY.search(_STRING_OR_COMMENT.sub("", text)):
        raise ValueError(_TOO_DEEP)
    try:
        table = tomllib.loads(text)
    except RecursionError:
        raise ValueError(_TOO_DEEP) from None
    except tomllib.TOMLDecodeError as error:
        if str(error).startswith(_BAD_ESCAPES):
            raise ValueError(f"{error}; a path with backslashes needs single quotes") from None
        raise
    except ValueError:  # Python's own words advise a call of sys
        raise ValueError("a number has thousands of digits") from None
    check_depth(table)
    return table


def parse_json(text: str | bytes) -> Any:
    """Return the value of a JSON text. Raises ValueError, also past `MAX_DEPTH`."""
    try:
        value = json.loads(text)
    except RecursionError:
        raise ValueError(_TOO_DEEP) from None
    check_depth(value)
    return value


def check_depth(value: object) -> None:
    """Raise ValueError if the mappings and lists of a value have more than `MAX_DEPTH` levels."""
    waiting = [(value, 1)]
    while waiting:
        container, depth = waiting.pop()
        if not isinstance(container, Mapping | list):
            continue
        if depth > MAX_DEPTH:
            raise ValueError(_TOO_DEEP)
        items = container.values() if isinstance(container, Mapping) else container
        waiting += [(item, depth + 1) for item in items]


def text_of(path: Path, kind: str, *, limit: int = MAX_BYTES) -> str:
    """Return the text of a file that a person wrote, as `decode_text` reads it.

    `kind` says in errors what the file is ("the plan"), `limit` how many bytes it may have. Raises
    UserError when it cannot be read, or is longer.
    """
    try:
        with open_to_read(path) as file:
            is_too_long = os.fstat(file.fileno()).st_size > limit
            content = b"" if is_too_long else file.read(limit + 1)  # a pipe tells no size
    except OSError as error:
        raise UserError(f"cannot read {kind} {path}: {error.strerror}") from None
    if is_too_long or len(content) > limit:
        raise UserError(
            f"{kind} {path} is longer than {limit} bytes", "check that it is the right file"
        )
    return decode_text(content, f"{kind} {path}")


def lines_of(path: Path, kind: str, *, limit: int) -> Generator[str, None, None]:
    """Yield the lines of what `text_of` returns, without their ends. They are made one by one, so
    that a long file which its reader refuses early never takes the memory of a list of them."""
    for line in _LINE.finditer(text_of(path, kind, limit=limit)):
        yield from line[0].splitlines()


def names_file(text: str) -> bool:
    """Tell whether a text is the path of anything but a folder; a pipe or a broken link counts."""
    path = os.path.expanduser(text)  # noqa: PTH111 - unlike those of Path, these never raise
    return os.path.lexists(path) and not os.path.isdir(path)  # noqa: PTH112


def check_no_files(addresses: Iterable[str]) -> None:
    """Raise UserError for an address that names a file, whose name must not go to a resolver."""
    for address in addresses:
        if names_file(address):
            raise UserError(f"{address} is a file, not an address", "write tcp://HOST:PORT")


def write_output(path: Path, content: bytes | str, *, mode: int = 0o644) -> None:
    """Write a command's output file completely, or not at all.

    Writes to devices and pipes, follows links. Raises UserError.
    """
    raw = content.encode() if isinstance(content, str) else content
    try:
        target = path.resolve() if path.is_symlink() else path
        if target.exists() and not stat.S_ISREG(target.stat().st_mode):
            with target.open("wb") as file:
                file.write(raw)
        else:
            write_atomically(target, raw, mode=mode)
    except OSError as error:
        raise unwritable(path, error) from None


def unwritable(path: Path, error: OSError) -> UserError:
    """Return what to raise for an output that cannot be written."""
    if isinstance(error, FileNotFoundError) and not path.parent.exists():
        return UserError(f"cannot write {path}: there is no folder {path.parent}", "make it first")
    return UserError(f"cannot write {path}: {os.strerror(error.errno) if error.errno else error}")


def parquet_parts(folder: Path) -> Iterator[Path]:
    """Yield the Parquet files in and below a folder, but for what Spark and others hide."""
    for parent, folders, names in os.walk(folder):
        folders[:] = [name for name in folders if "=" in name or not name.startswith((".", "_"))]
        parts = (name for name in names if name.endswith((".parquet", ".pq")))
        yield from (Path(parent, name) for name in parts if not name.startswith((".", "_")))
