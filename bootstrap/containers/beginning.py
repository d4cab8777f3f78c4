"""What a federation under Compose began with. It repeats no round, so it goes on only with that."""

from __future__ import annotations

import json
import os
from collections import Counter
from collections.abc import Iterator, Sequence
from hashlib import sha256
from pathlib import Path, PurePosixPath
from typing import Final

from bootstrap.containers import mounts
from peer.base.files.atomic import write_atomically

_FILES: Final = "files"
_MOST_READ: Final = 1 << 20
"""Bytes of a file that is known by its content. A larger one is known by its size and time."""
_OF_NO_RESULT: Final = (".md", ".rst", ".log", ".env", ".pyc", ".override.yml", ".ipynb")
"""Endings of notes and of Compose's own files. What the latter set is compared by itself."""


def note_beginning(variables: Sequence[str]) -> None:
    """Store the values of some variables, and the files of FOLDER."""
    write_atomically(mounts.BEGUN_WITH, json.dumps(_values(variables) | {_FILES: _files()}))


def changed_since(variables: Sequence[str], *, with_files: bool) -> list[str]:
    """Return the variables, and the files of FOLDER, that differ since `note_beginning`.

    A new file counts only among others of its kind, as a further image does, since results are
    copied into FOLDER, too. New code has no effect until an old file imports it.
    """
    before = json.loads(mounts.BEGUN_WITH.read_bytes())
    changed = [name for name, value in _values(variables).items() if value != before.get(name)]
    if changed or not with_files or _FILES not in before:
        return changed
    old, new = before[_FILES], _files()
    kinds = Counter(_kind_of(name) for name in old if not name.endswith(".py"))
    changed = [name for name in old if new.get(name) != old[name]]
    changed += [name for name in new if name not in old and kinds[_kind_of(name)] > 1]
    plan = mounts.PLAN.read_bytes()  # an edit of the plan has its own check
    return [name for name in changed if new.get(name) != sha256(plan).hexdigest()]


def _values(variables: Sequence[str]) -> dict[str, object]:
    """Hashes, since a run config may hold a token."""
    return {name: sha256(os.fsencode(os.getenv(name, ""))).hexdigest() for name in variables}


def _kind_of(name: str) -> tuple[PurePosixPath, str]:
    return PurePosixPath(name).parent, PurePosixPath(name).suffix


def _files() -> dict[str, str]:
    if not os.getenv("FOLDER"):
        return {}
    return {file.relative_to(mounts.FOLDER).as_posix(): _mark(file) for file in _walk()}


def _walk() -> Iterator[Path]:
    for folder, folders, names in os.walk(mounts.FOLDER):
        is_of_tools = "pyvenv.cfg" in names or "identity.json" in names  # or a copy of a state
        folders[:] = [] if is_of_tools else [own for own in folders if not own.startswith(".")]
        for name in () if is_of_tools else names:
            file = Path(folder, name)
            is_idle = name.startswith(".") or name.endswith(_OF_NO_RESULT)
            if not is_idle and os.access(file, os.R_OK) and file.is_file():
                yield file


def _mark(file: Path) -> str:
    status = file.stat()
    if status.st_size > _MOST_READ:
        return f"{status.st_size} {status.st_mtime_ns}"
    return sha256(file.read_bytes()).hexdigest()
