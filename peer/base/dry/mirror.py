"""A scratch folder that looks like the file system, and takes the writes in its place.

The real path /a/b is ROOT/a/b. The user's folders are copied there as far as that is cheap, and
everything else is a link to the real thing. Windows lets few users make links. An empty *stand-in*
then shows that the entry is there, and the diversion leads Python's calls past it.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Any

PREFIX = "panmesh-dry-"
"""Begins the name of every scratch folder."""
MOST_ENTRIES = 3000
"""[choice] Of all mirrored folders together. Each `refresh` looks at them again."""
MOST_BYTES = 100_000_000
"""[choice] Of all copies together. The newest files come first, since code is likeliest to write
those again."""
_MARKS_OF_OTHER_FOLDERS = frozenset({"pyvenv.cfg", "identity.json", "plan.toml"})
"""Files that tell an environment, a state or a run. They are large or secret, and not the app's."""
_Version = tuple[int, int] | None
"""The time and size of a real file that has been copied; None for a link or a folder."""


class Mirror:
    """The mirror in `root` of the real `folders`, of which the first ones go first."""

    def __init__(self, root: Path, folders: Sequence[Path]) -> None:
        self.root = root
        self._folders = [*folders]
        self._opened: set[Path] = set()  # real folders that are more than a link here
        self._placed: dict[Path, _Version] = {}
        self._stand_ins: set[Path] = set()  # places
        self._copied_bytes = 0
        root.mkdir()

    def of(self, real: Path) -> Path:
        """Return the place of an absolute real path."""
        return inside(self.root, real)

    def leads_to(self, real: Path) -> bool:
        """Tell whether the place of a real path is only a link to it, or a stand-in."""
        place = self.of(real)
        return place in self._stand_ins or (place.is_symlink() and place.readlink() == real)

    def is_stood_in_for(self, path: Path) -> bool:
        """Tell whether a path of the mirror is a stand-in, or lies below one."""
        return bool(self._stand_ins) and not self._stand_ins.isdisjoint((path, *path.parents))

    def _is_link(self, place: Path) -> bool:
        return place in self._stand_ins or place.is_symlink()

    def has_opened(self, folder: Path) -> bool:
        """Tell whether the entries of a real folder each have their own place."""
        return folder in self._opened

    def as_real(self, text: str) -> str:
        """Return a text with the real paths in place of those of the mirror."""
        if str(self.root) in text:
            for anchor in {Path(folder.anchor) for folder in self._folders}:
                text = text.replace(str(self.of(anchor)), anchor.drive)
        return text

    def placed(self, config: Mapping[str, Any]) -> dict[str, Any]:
        """Return a config whose absolute paths lead here, as far as their folders are mirrored."""
        placed = dict(config)
        for key, value in config.items():
            if _folder_of(value) in self._opened:
                drive, rest = os.path.splitdrive(value)
                placed[key] = f"{self.of(Path(drive, os.sep))}{rest}"
        return placed

    def refresh(self) -> None:
        """Take over what is new, changed or gone in the real folders. All else stays as the code
        in the mirror has left it."""
        for gone in [real for real in self._placed if not os.path.lexists(real)]:
            del self._placed[gone]
            self._opened.discard(gone)
            self._remove(self.of(gone))
        for folder in [*self._opened]:
            self._link_entries(folder)
        files = sorted(self._open_folders(), key=lambda pair: pair[1], reverse=True)
        for real, version in files:
            copied = self._placed.get(real)
            has_room = self._copied_bytes + version[1] <= MOST_BYTES or real.suffix == ".py"
            if copied != version and (copied is not None or has_room):
                self._copy(real, version)

    def _open_folders(self) -> Iterator[tuple[Path, tuple[int, int]]]:
        """Open the folders level by level while there is room, and yield their files' versions."""
        room = MOST_ENTRIES
        queue = [*dict.fromkeys(self._folders)]
        for folder in queue:  # it grows meanwhile
            entries = _entries_of(folder, max(room, 0) + 1)
            is_other = any(entry.name in _MARKS_OF_OTHER_FOLDERS for entry in entries)
            if folder not in self._folders and (is_other or len(entries) > room):
                continue
            room -= len(entries)
            self.open(folder)
            for entry in entries:
                path = Path(entry.path)
                with suppress(OSError):
                    if entry.is_file(follow_symlinks=False):
                        yield path, _version_of(path)
                    elif _is_plain_folder(entry) and path not in self._folders:
                        queue.append(path)

    def open(self, folder: Path) -> None:
        """Let a real folder be a folder of links here, so that entries can come and go."""
        if folder in self._opened:
            return
        if folder.parent != folder:
            self.open(folder.parent)
        place = self.of(folder)
        if self._is_link(place):
            self._remove(place)
        with suppress(OSError):  # the code may have removed what lies above it
            place.mkdir(exist_ok=True)
        self._opened.add(folder)
        self._link_entries(folder)

    def writable(self, real: Path, *, keeps_content: bool = True) -> Path:
        """Return the place of a real path, at which no write reaches the real thing."""
        self.open(next(parent for parent in real.parents if parent.is_dir()))
        place = self.of(real)
        if self._is_link(place) and not real.is_symlink():
            if real.is_dir():
                self.open(real)
            elif real.is_file():
                self._copy(real, _version_of(real), keeps_content=keeps_content)
            if self._is_link(place) and real.exists():
                raise PermissionError(f"a dry run cannot make a copy of {real}")
        return place

    def new_paths(self) -> Iterator[Path]:
        """Yield the real paths that only the mirror has, each folder before its entries."""
        for folder, folders, files in os.walk(self.root):
            for real in (outside(self.root, Path(folder, name)) for name in (*folders, *files)):
                if real not in self._placed and not os.path.lexists(real):
                    yield real

    def _link_entries(self, folder: Path) -> None:
        for entry in _entries_of(folder):
            if (real := Path(entry.path)) not in self._placed:
                self._placed[real] = None
                self._link(real)

    def _link(self, real: Path) -> None:
        place = self.of(real)
        with suppress(OSError):
            place.symlink_to(real)
        if not os.path.lexists(place):
            with suppress(OSError):  # the code may have removed what lies above it
                (place.mkdir if real.is_dir() else place.touch)()
                self._stand_ins.add(place)

    def _remove(self, place: Path) -> None:
        self._stand_ins.discard(place)
        with suppress(OSError):
            if place.is_dir() and not place.is_symlink():
                shutil.rmtree(place)
            else:
                place.unlink()

    def _copy(self, real: Path, version: tuple[int, int], *, keeps_content: bool = True) -> None:
        place = self.of(real)
        _, size_before = self._placed.get(real) or (0, 0)
        if real.suffix != ".py":  # code is always copied, so that its __file__ lies here
            self._copied_bytes += version[1] - size_before
        self._placed[real] = version
        self._remove(place)
        try:
            if keeps_content:
                shutil.copy2(real, place)
            else:
                place.touch()
        except OSError:  # there may be no room for it
            self._remove(place)
            self._link(real)


def inside(root: Path, real: Path) -> Path:
    """Return the place of an absolute path below a `root`, in which each drive has a folder."""
    return root / real.drive.upper().encode().hex() / real.relative_to(real.anchor)


def outside(root: Path, place: Path) -> Path:
    """Return the absolute path whose place below a `root` is given."""
    parts = place.relative_to(root).parts
    if not root.drive:
        return Path(root.anchor, *parts)
    drive, *rest = parts or (root.drive.encode().hex(),)
    return Path(bytes.fromhex(drive).decode() + os.sep, *rest)


def folders_in(*configs: Mapping[str, Any]) -> list[Path]:
    """Return the folders in which the absolute paths of some configs lie, or would be made."""
    folders = (_folder_of(value) for config in configs for value in config.values())
    return [folder for folder in folders if folder is not None]


def _folder_of(value: object) -> Path | None:
    if not (isinstance(value, str) and os.path.isabs(value)):  # noqa: PTH117 - it may be any text
        return None
    path = Path(value)
    folder = next(filter(os.path.isdir, (path, *path.parents)), path)
    is_plain = folder != folder.parent and folder == folder.resolve()
    return folder if is_plain else None


def _entries_of(folder: Path, most: int | None = None) -> list[os.DirEntry[str]]:
    try:
        with os.scandir(folder) as entries:
            return [*islice(entries, most)]
    except OSError:
        return []


def _is_plain_folder(entry: os.DirEntry[str]) -> bool:
    if not entry.is_dir(follow_symlinks=False):
        return False
    is_of_a_tool = entry.name.startswith((".", "__pycache__", PREFIX))
    # The folders of the root are the system's, and some have files whose reading never ends.
    is_of_system = len(Path(entry.path).parents) == 1
    return not (is_of_a_tool or is_of_system)


def _version_of(file: Path) -> tuple[int, int]:
    facts = file.stat()
    return facts.st_mtime_ns, facts.st_size
