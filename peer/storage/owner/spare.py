"""A spare copy of a table's spent epsilon, floors and consent, outside the state directory.

A new state, or one from an old backup, would otherwise spend the budget of the same rows again.
The copy is found by the federation and by the path of the data.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import TypeVar

from peer.base.files.atomic import storing
from peer.base.files.checksummed import Checksummed
from peer.base.logs import warn_once

Record = TypeVar("Record", bound=Checksummed)


def spare_folder(federation: str, files: Iterable[str], part: str = "") -> Path | None:
    """Return the folder for a `part` of some data `files`, such as a sheet, in the federation of a
    node's id; None for a user without a home. It need not exist."""
    try:
        home = Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state")
    except RuntimeError:
        return None
    named = "\0".join([federation, part, *sorted(map(os.path.realpath, files))])
    return home / "panmesh" / "rows" / sha256(os.fsencode(named)).hexdigest()[:32]


def read_record(
    form: type[Record], name: str, state: Path | None, spare: Path | None
) -> Record | None:
    """Return the file `name` of the state, else its spare copy, else None. Raises StateError."""
    if state is not None:
        with suppress(FileNotFoundError):
            return form.load(state / name)
    # Unlike Path.exists, this is also False where a service may not look into its home.
    is_there = spare is not None and os.access(spare / name, os.F_OK)
    return form.load(spare / name) if spare is not None and is_there else None


def write_record(record: Checksummed, name: str, state: Path | None, spare: Path | None) -> None:
    """Write the file `name` to the state, and if possible its spare copy. Raises StateError."""
    if state is not None:
        with storing(state / name):
            record.write(state / name)
    if spare is not None:
        try:
            spare.mkdir(0o700, parents=True, exist_ok=True)
            record.write(spare / name)
        except OSError as error:
            warn_once(
                f"cannot write to {spare.parent} ({error.strerror}), so only this state knows the "
                "floors and the spent epsilon; XDG_STATE_HOME names another folder"
            )
