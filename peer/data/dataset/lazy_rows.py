"""Inputs that are made when they are asked for: pixels of files, features, a torch Dataset's items.

Splitting and dealing only select rows. So a peer reads nothing but its share, and that batch by
batch where it is large.
"""

from __future__ import annotations

import math
import shutil
import tempfile
import threading
import weakref
from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property
from typing import IO, Any, cast

import numpy as np
import numpy.typing as npt

from peer.base.files.cache import cache_folder
from peer.base.progress import counted
from peer.errors import UserError
from peer.metrics.formatting import human_bytes
from peer.system.files import read_at
from peer.wording import option

Array = npt.NDArray[Any]
Indices = npt.NDArray[np.int64]

HELD = 1 << 26
"""[choice] Values of a source that are held in memory at most: 268 MB as float32."""
_SPOOLING = threading.Lock()
"""Peers in several threads may share a spool."""


class RowSource(ABC):
    """Makes input number i, an array of `shape` and `dtype`.

    `draws`: it draws random numbers, as augmentation does. `costly`: it is slower than reading from
    a disk. `compact`: the inputs are small beside the work, so they are always held. `pictures`:
    they come of images, which can be turned whatever their `shape` is.
    """

    shape: tuple[int, ...]
    dtype: np.dtype[Any] = np.dtype(np.float32)
    draws = costly = compact = pictures = False
    makes_batches = False
    """Whether a user's module must get them in batches that a user's loader has made."""
    scores_in_batches = False
    """Whether a sample's outputs may depend on the others of its `batch_numbers`."""
    is_portable = False
    """Whether another process is sent the source, and not its values."""

    @abstractmethod
    def each(self, rows: Indices, turns: int, draw: int) -> Iterable[Array]:
        """Yield the inputs `rows`, of images that are turned counter-clockwise `turns` times by 90
        degrees. Equal `draw`s give equal inputs. Raises UserError."""

    def keys(self, rows: Indices) -> Iterable[bytes] | None:  # noqa: ARG002
        """Return what identifies each sample, None where its input does."""
        return None

    def batch_numbers(self, rows: Indices) -> Indices | None:  # noqa: ARG002
        """Return the batch [m] in which a user's loader scores each of these rows, if any does."""
        return None

    def must_stay_whole(self, rows: Indices) -> bool:  # noqa: ARG002
        """Tell whether a user's step gets these rows in the batches of the user's own loader, so
        that none of them can be taken out to validate."""
        return False

    def hashes(self, rows: Indices) -> Array | None:  # noqa: ARG002
        """Return a hash [m] of each sample, if that is known without reading them."""
        return None

    @cached_property
    def spool(self) -> tuple[Spool, dict[tuple[int, int], int]]:
        """The inputs that were kept, for all peers of a process, and their places by (row,
        turns)."""
        return Spool(self.shape, self.dtype), {}


@dataclass(frozen=True, eq=False)
class LazyRows:
    """Stands for an array [m, *shape]: some `rows` of a source's `total`, float32 times `scale` if
    given.

    Indexing selects rows without reading them; `np.asarray` and iteration read them.
    """

    source: RowSource
    rows: Indices
    total: int
    turns: int = 0
    scale: float | None = None

    @property
    def shape(self) -> tuple[int, ...]:
        """(m, *shape of one input)."""
        return (len(self.rows), *self.source.shape)

    @property
    def dtype(self) -> np.dtype[Any]:
        """The type of the values that are read."""
        return self.source.dtype if self.scale is None else np.dtype(np.float32)

    @property
    def ndim(self) -> int:
        """The number of axes."""
        return len(self.shape)

    @property
    def size(self) -> int:
        """The number of values."""
        return math.prod(self.shape)

    @property
    def is_streamed(self) -> bool:
        """Whether training reads them batch by batch. It goes by the whole source: a process may
        have many peers, each with a small share."""
        is_large = self.total * math.prod(self.source.shape) > HELD
        return (
            self.source.draws or self.source.makes_batches or (is_large and not self.source.compact)
        )

    def __bool__(self) -> bool:
        """Also without rows: so the result of `unread` can be tested."""
        return True

    def __len__(self) -> int:
        return len(self.rows)

    def __getitem__(self, chosen: slice | Array) -> LazyRows:
        return replace(self, rows=self.rows[chosen])

    def __iter__(self) -> Iterator[Array]:
        return self._each(0)

    def __array__(self, dtype: npt.DTypeLike | None = None, copy: bool | None = None) -> Array:
        return np.asarray(self.read(), dtype=dtype)

    def __reduce__(self) -> tuple[Any, ...]:
        """Another process gets the values: it has neither open files nor the user's objects."""
        if self.source.is_portable:
            return LazyRows, (self.source, self.rows, self.total, self.turns, self.scale)
        return np.asarray, (self.read(),)

    def read(self, draw: int = 0) -> Array:
        """Return the inputs [m, *shape]. Raises UserError."""
        x = np.empty(self.shape, self.dtype)
        for place, row in enumerate(self._each(draw)):
            x[place] = row
        return x

    def _each(self, draw: int) -> Iterator[Array]:
        for row in self.source.each(self.rows, self.turns, draw) if len(self) else ():
            yield row if self.scale is None else np.multiply(row, self.scale, dtype=np.float32)

    def keys(self) -> Iterable[bytes]:
        """Return what identifies each sample. Raises UserError."""
        inputs = (row.tobytes() for row in counted(self, len(self), "comparing samples"))
        return self.source.keys(self.rows) or inputs

    def spooled(self) -> LazyRows:
        """Return the same inputs, made once and kept on the disk if they are costly."""
        if not self.source.costly:
            return self
        with _SPOOLING:
            return self._spooled()

    def _spooled(self) -> LazyRows:
        spool, places = self.source.spool
        wanted = [(row, self.turns) for row in self.rows.tolist()]
        new = [key for key in dict.fromkeys(wanted) if key not in places]
        spool.check_room(len(new))
        unmade = replace(self, rows=np.array([row for row, _ in new], np.int64), scale=None)
        for key, row in zip(new, unmade, strict=True):
            places[key] = spool.append(row)
        rows = np.array([places[key] for key in wanted], np.int64)
        return replace(self, source=spool, rows=rows, turns=0)


def lazy(source: RowSource, count: int) -> Array:
    """Return the first `count` inputs of a source as `LazyRows`, in the place of an array."""
    return as_rows(LazyRows(source, np.arange(count), count))


def as_rows(x: LazyRows) -> Array:
    """Return `x` with the type of the array that it stands for."""
    return cast(Array, x)


def unread(x: object) -> LazyRows | None:
    """Return inputs as `LazyRows` if they are that, else None."""
    return x if isinstance(x, LazyRows) else None


def makes_batches(x: object) -> bool:
    """Tell whether inputs are `LazyRows` of which a user's loader makes the batches."""
    return isinstance(x, LazyRows) and x.source.makes_batches


def concatenated(parts: Sequence[Array]) -> Array:
    """Return the rows of all parts; those of one source stay unread."""
    rows = [own for own in map(unread, parts) if own is not None]
    if len(rows) == len(parts) and all(part.source is rows[0].source for part in rows):
        return as_rows(replace(rows[0], rows=np.concatenate([part.rows for part in rows])))
    return np.concatenate(parts)


class Chained(RowSource):
    """The inputs of several whole sources of one shape and type, one after another."""

    def __init__(self, parts: Sequence[LazyRows]) -> None:
        self._sources = [part.source for part in parts]
        self._starts = np.cumsum([0, *map(len, parts)])
        self.shape = self._sources[0].shape
        self.dtype = self._sources[0].dtype
        self.draws = any(source.draws for source in self._sources)

    def each(self, rows: Indices, turns: int, draw: int) -> Iterator[Array]:
        """See `RowSource`."""
        for source, run in self._runs(rows):
            yield from source.each(run, turns, draw)

    def keys(self, rows: Indices) -> Iterator[bytes]:
        """See `RowSource`."""
        for source, run in self._runs(rows):
            yield from LazyRows(source, run, len(run)).keys()

    def _runs(self, rows: Indices) -> Iterator[tuple[RowSource, Indices]]:
        """Yield each run of rows that have one source, as that source numbers them."""
        owners = np.searchsorted(self._starts, rows, side="right") - 1
        for run in np.split(np.arange(len(rows)), np.flatnonzero(np.diff(owners)) + 1):
            if len(run):
                owner = owners[run[0]]
                yield self._sources[owner], rows[run] - self._starts[owner]


def turned(image: Array, turns: int) -> Array:
    """Return an image [c, s, s] after `turns` counter-clockwise turns; any input if that is 0."""
    return np.rot90(image, turns, axes=(1, 2)) if turns else image


class Spool(RowSource):
    """Inputs in a file without a name, which ends with the process.

    It lies in the cache folder, since /tmp may be memory. It is read, not mapped: mapped pages
    would count as the process's memory.
    """

    def __init__(self, shape: tuple[int, ...], dtype: npt.DTypeLike) -> None:
        self.shape, self.dtype, self.count = shape, np.dtype(dtype), 0
        self._bytes = math.prod(shape) * self.dtype.itemsize
        self._file, self._folder = unnamed_file()
        weakref.finalize(self, self._file.close)

    def check_room(self, count: int) -> None:
        """Raise UserError when the disk has no room for `count` more inputs."""
        if count * self._bytes > shutil.disk_usage(self._folder).free:
            raise self._no_room(count)

    def append(self, row: Array) -> int:
        """Add an input of this shape, and return its place. Raises UserError when the disk is
        full."""
        try:
            self._file.write(np.ascontiguousarray(row, self.dtype).data)
            self._file.flush()
        except OSError:
            raise self._no_room(self.count + 1) from None
        self.count += 1
        return self.count - 1

    def each(self, rows: Indices, turns: int, draw: int) -> Iterator[Array]:  # noqa: ARG002
        """See `RowSource`."""
        for row in rows.tolist():
            stored = read_at(self._file, self._bytes, row * self._bytes)
            yield turned(np.frombuffer(stored, self.dtype).reshape(self.shape), turns)

    def _no_room(self, count: int) -> UserError:
        return UserError(
            f"{self._folder} has no room for {count:,} inputs of shape {self.shape} "
            f"({human_bytes(count * self._bytes)})",
            "make images smaller with "
            + option("size", "N")
            + ", or set PANMESH_CACHE to a folder on a larger disk",
        )


def unnamed_file() -> tuple[IO[bytes], str]:
    """Return a temporary file on a disk, and its folder."""
    if (folder := cache_folder()) is not None:
        with suppress(OSError):
            folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            return tempfile.TemporaryFile(dir=folder), str(folder)
    return tempfile.TemporaryFile(), tempfile.gettempdir()
