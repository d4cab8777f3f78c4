"""A folder for large arrays that are idle. They lie there once, for memory and checkpoints alike.

`set_aside` writes arrays to a file that is named by its checksum, and returns them mapped from
there. A checkpoint then has only their `Place`, so it writes nothing twice. Mapped pages that were
read stay in memory until `unload_pages`, or until the kernel needs the room.
"""

from __future__ import annotations

import mmap
import re
import threading
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeVar
from weakref import WeakValueDictionary

import numpy as np
import numpy.typing as npt
import xxhash

from peer.base.files.atomic import make_private, storing, write_atomically
from peer.base.files.tensor_file import raw
from peer.errors import StateError
from peer.system.files import sync_directory
from peer.system.linux.pages import forget_read_pages

SHELF: Final = "shelf"
"""The name of that folder, which lies beside the checkpoints that refer to it."""
LARGE: Final = 1 << 20
"""[choice] Bytes from which arrays are worth a file."""
_ALIGNED: Final = 64
_NAME: Final = re.compile(r"[0-9a-f]{32}")

Array = npt.NDArray[Any]
ArrayT = TypeVar("ArrayT", bound=Array)


class Place(NamedTuple):
    """Where an array lies: the name of its `file`, and the first of its bytes there."""

    file: str
    offset: int
    dtype: str
    shape: tuple[int, ...]


class _Mapping(mmap.mmap):
    path: Path


_MAPPED: WeakValueDictionary[Path, _Mapping] = WeakValueDictionary()
"""The files of which this process still has arrays."""
_LOCK: Final = threading.Lock()
_IN_USE: ContextVar[Shelf | None] = ContextVar("shelf", default=None)


class Shelf:
    """The shelf in a `directory` that the caller holds. One thread uses it at a time."""

    least = LARGE

    def __init__(self, directory: Path) -> None:
        self.folder = directory.absolute() / SHELF
        self._needed: Collection[str] | None = None

    @contextmanager
    def in_use(self) -> Iterator[None]:
        """Let `set_aside` write here during the block, in this thread."""
        token = _IN_USE.set(self)
        try:
            yield
        finally:
            _IN_USE.reset(token)

    def keep_only(self, files: Collection[str]) -> None:
        """Remove all other files from now on, once this process has no array of them left."""
        self._needed = files
        self._tidy()

    def _tidy(self) -> None:
        if self._needed is None:
            return
        for path in self.folder.glob("[!.]*"):
            if path.name not in self._needed and path not in _MAPPED:
                with suppress(OSError):  # it only takes room
                    path.unlink()

    def put(self, arrays: Mapping[str, Array]) -> dict[str, Array]:
        """Return the arrays by name, read-only and mapped from one file. Raises StateError."""
        parts: list[bytes | memoryview] = []
        offsets, size = {}, 0
        for name, array in arrays.items():
            padding = bytes(-size % _ALIGNED)
            parts += [padding, raw(array)]
            offsets[name] = size + len(padding)
            size = offsets[name] + array.nbytes
        path = self.folder / _checksum(parts)
        mapping = _MAPPED.get(path)
        with storing(path):
            # On Windows, a file that another process has mapped cannot be written anew.
            if not path.exists() or (mapping is None and not _is_whole(path)):
                self._tidy()
                self._write(path, parts)
            mapping = mapping or _mapped(path)
        return {
            name: _view(mapping, offsets[name], array.dtype.newbyteorder("<"), array.shape)
            for name, array in arrays.items()
        }

    def _write(self, path: Path, parts: Iterable[bytes | memoryview]) -> None:
        if not self.folder.exists():
            make_private(self.folder)
            sync_directory(self.folder.parent)
        write_atomically(path, parts, mode=0o600)


class TemporaryShelf(Shelf):
    """A shelf to which no checkpoint refers. It only saves memory, so a full disk is no error."""

    least = 16 * LARGE
    """[choice] Each file stays open, and a simulation may have a thousand sites of small models."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.keep_only(())

    def put(self, arrays: Mapping[str, Array]) -> dict[str, Array]:
        """Return the arrays by name: mapped from one file, or copies if that fails."""
        try:
            return super().put(arrays)
        except StateError:
            return {name: array.copy() for name, array in arrays.items()}

    def _write(self, path: Path, parts: Iterable[bytes | memoryview]) -> None:
        self.folder.mkdir(exist_ok=True)
        with path.open("wb") as file:
            file.writelines(parts)


def is_idle_on_disk(size: int) -> bool:
    """Tell whether `set_aside` moves so many bytes out of memory, here and now."""
    return (shelf := _IN_USE.get()) is not None and size >= shelf.least


def set_aside(array: ArrayT) -> ArrayT:
    """Return an equal array that lies on the shelf in use, and cannot be written to. A small one
    stays as it is, and so does any without a shelf. Raises StateError."""
    return set_all_aside({"": array})[""]  # type: ignore[return-value]


def set_all_aside(arrays: dict[str, Array]) -> dict[str, Array]:
    """Do what `set_aside` does for arrays that belong together, and may each be small."""
    shelf = _IN_USE.get()
    if shelf is None or sum(array.nbytes for array in arrays.values()) < shelf.least:
        return arrays
    new = {name: own for name, own in arrays.items() if place_of(own, shelf.folder) is None}
    is_worth_it = sum(own.nbytes for own in new.values()) >= shelf.least
    return arrays | shelf.put(new) if is_worth_it else arrays


def is_set_aside(array: Array) -> bool:
    """Tell whether an array lies on any shelf, so that it never changes."""
    return _mapping_of(array) is not None


def kept(array: ArrayT) -> ArrayT:
    """Return an equal array that no later change of this one affects."""
    if is_set_aside(array) or is_idle_on_disk(array.nbytes):
        return set_aside(array)
    return array.copy()


def unload_pages() -> None:
    """Give back the memory of all pages that were read. They come from the disk again."""
    if not _MAPPED:
        return
    with _LOCK:
        mappings = [*_MAPPED.values()]
    for mapping in mappings:
        forget_read_pages(mapping)


def place_of(array: Array, folder: Path) -> Place | None:
    """Return the place of an array on the shelf in a `folder`; None if it lies elsewhere."""
    mapping = _mapping_of(array)
    if mapping is None or mapping.path.parent != folder or not array.flags.c_contiguous:
        return None
    offset = array.ctypes.data - np.frombuffer(mapping, np.uint8).ctypes.data
    is_there = array.size and mapping.path.exists()
    return Place(mapping.path.name, offset, array.dtype.str, array.shape) if is_there else None


def arrays_at(places: Mapping[str, Place], folder: Path) -> dict[str, Array]:
    """Return the read-only arrays at some places of the shelf in a `folder`, by name.

    Raises OSError if a file is gone, and ValueError or TypeError if it or a place is damaged.
    """
    mappings = {}
    for file in files_of(places.values()):
        if not _is_whole(folder / file):
            raise ValueError(f"{folder / file} is damaged")
        mappings[file] = _mapped(folder / file)
    if any(np.dtype(place.dtype).kind not in "biufc" for place in places.values()):
        raise ValueError("an array that holds no numbers")
    return {
        name: _view(mappings[file], offset, np.dtype(dtype), shape)
        for name, (file, offset, dtype, shape) in places.items()
    }


def files_of(places: Iterable[Place]) -> set[str]:
    """Return the names of their files. Raises ValueError for one that no shelf has."""
    names = {place.file for place in places}
    if not all(map(_NAME.fullmatch, names)):
        raise ValueError("a place outside of the shelf")
    return names


def _is_whole(path: Path) -> bool:
    with path.open("rb") as file:
        return _checksum(iter(lambda: file.read(LARGE), b"")) == path.name


def _checksum(parts: Iterable[bytes | memoryview]) -> str:
    """SHA-256 would take longer than a round's arithmetic, and only damage is looked for."""
    checksum = xxhash.xxh3_128()
    for part in parts:
        checksum.update(part)
    return checksum.hexdigest()


def _mapped(path: Path) -> _Mapping:
    with _LOCK:
        if (mapping := _MAPPED.get(path)) is None:
            with path.open("rb") as file:
                mapping = _MAPPED[path] = _Mapping(file.fileno(), 0, access=mmap.ACCESS_READ)
            mapping.path = path
    return mapping


def _view(mapping: _Mapping, offset: int, dtype: np.dtype[Any], shape: tuple[int, ...]) -> Array:
    return np.frombuffer(mapping, dtype, int(np.prod(shape)), offset).reshape(shape)


def _mapping_of(array: Array) -> _Mapping | None:
    owner: Any = array
    while isinstance(owner, np.ndarray):
        owner = owner.base
    owner = owner.obj if isinstance(owner, memoryview) else owner
    return owner if isinstance(owner, _Mapping) else None
