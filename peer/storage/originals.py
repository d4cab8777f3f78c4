"""Keeps a copy of a state directory before it is converted, and copies models whole."""

from __future__ import annotations

import json
import logging
import shutil
from collections.abc import Iterable, Mapping
from itertools import count
from pathlib import Path

from peer.base.files.atomic import copy_atomically, link_or_copy, storing, write_atomically
from peer.base.files.formats import STATE
from peer.errors import StateError
from peer.migrate import plans
from peer.system.files import move, read_whole, sync_directory

log = logging.getLogger(__name__)

ORIGINAL = "before-upgrade"
_FILES = (
    "*.json", "*.jsonl", "*.toml", "*.safetensors", "notes.txt", "models/*", "tree/*",
    "cluster-models/*",
)  # fmt: skip
"""What a node may replace. Its secret key never changes, and gets no copy."""
_OTHER_MODELS = tuple(f"{kind}/**/*" for kind in ("kept", "earlier", "former", "alone", "stand-in"))
"""The models beside the current one. A device removes them in time, and a pin names one."""


def needs_upgrade(file: Path) -> bool:
    """Tell whether a JSON file of a state has an earlier version. A damaged one has none."""
    try:
        fields = json.loads(read_whole(file))
    except (OSError, ValueError):
        return False
    return isinstance(fields, dict) and STATE.version_in(fields) < STATE.version


def keep_original(directory: Path, *, inner: str | None = None) -> None:
    """Copy a state that the caller holds to `ORIGINAL`, with any `inner` state in a folder of it.

    The copy appears whole or not at all, and never replaces an earlier one. Raises StateError.
    """
    patterns = [*_FILES, *_OTHER_MODELS]
    if inner is not None:
        patterns += [f"{inner}/{pattern}" for pattern in _FILES]
    # Those weights are never written again, so links keep them without taking space.
    weights = [f"{pattern}.safetensors" for pattern in _OTHER_MODELS]
    try:
        names = (ORIGINAL if n == 1 else f"{ORIGINAL}-{n}" for n in count(1))
        target = next(directory / name for name in names if not (directory / name).exists())
        copy_whole(directory, patterns, target, linked=weights)
    except OSError as error:
        raise StateError(
            f"cannot keep a copy of {directory} before its upgrade: {error.strerror}",
            "the state is unchanged; the copy needs as much free space as the state",
        ) from None
    log.info("upgrading the state; the original is in %s", target)


def convert_plan_file(file: Path) -> None:
    """Store a plan in today's format, if it has another. Raises StateError."""
    try:
        text = read_whole(file).decode()
    except (OSError, UnicodeError):
        return  # whoever needs the plan says what is wrong with it
    if (converted := plans.converted(text)) != text:
        with storing(file):
            write_atomically(file, converted)


def _files_of(directory: Path, patterns: Iterable[str]) -> set[Path]:
    files = {file for pattern in patterns for file in directory.glob(pattern)}
    return files.union(*map(_shelved_for, files))


def _shelved_for(file: Path) -> list[Path]:
    """Return what a file needs of the shelf beside it, if it is a checkpoint."""
    # These load numpy, without which the node's command starts.
    from peer.base.files.shelf import SHELF
    from peer.storage.checkpoint import CHECKPOINTS, USABLE, shelved_for

    is_checkpoint = file.name == USABLE or file.match(CHECKPOINTS)
    return [file.parent / SHELF / name for name in shelved_for([file] * is_checkpoint)]


def copy_whole(
    directory: Path,
    patterns: Iterable[str],
    target: Path,
    *,
    linked: Iterable[str] = (),
    renamed: Mapping[str, str] | None = None,
) -> None:
    """Copy some files of a directory to a new `target`, which appears whole or not at all.

    Files of the patterns `linked` are not written again, so what is appended to one later shows in
    both places. `renamed` gives some files other names. A checkpoint brings its shelf along.
    Raises OSError.
    """
    unfinished = target.with_name(f".{target.name}.part")
    shutil.rmtree(unfinished, ignore_errors=True)
    try:
        linked_files = _files_of(directory, linked)
        for file in sorted(_files_of(directory, patterns)):
            if file.is_file():
                name = str(file.relative_to(directory))
                path = unfinished / (renamed or {}).get(name, name)
                path.parent.mkdir(parents=True, exist_ok=True)
                copy = link_or_copy if file in linked_files else copy_atomically
                copy(file, path)
        for folder in (*filter(Path.is_dir, unfinished.rglob("*")), unfinished):
            sync_directory(folder)
        move(unfinished, target)
    except OSError:
        shutil.rmtree(unfinished, ignore_errors=True)
        raise
    sync_directory(target.parent)
