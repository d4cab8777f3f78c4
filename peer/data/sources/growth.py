"""Tells cheaply whether a data function or a Dataset has other samples than at its last reading.

A *glance* has the length of each part of the data, and a digest of a few of its samples. So it also
notices a buffer of the latest samples, whose length stays. A *whole* one has a digest of them all,
and notices a single corrected label.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from operator import length_hint
from typing import Any, Final, NamedTuple

import numpy as np

from peer.base.rng import GLOBAL_RNG
from peer.base.sources import Sources, is_object
from peer.base.user_code import import_data_function, user_code_errors
from peer.data.dataset.dataset import Dataset
from peer.data.sources.arrays import as_array
from peer.errors import UserError

_GLANCE: Final = "glance"
"""The key in `Sources.scans` of the glance at the data that its other entries were made of. Only
watched sources have it, with None until they are read."""
_WHOLE: Final = "whole glance"
_ITEMS: Final = 8
"""[choice] Items of a Dataset in a glance."""
_VALUES: Final = 1 << 18
"""[choice] Values of an array in a glance, unless `_ITEMS` samples have more."""


class _Glance(NamedTuple):
    lengths: tuple[int, ...]
    digests: tuple[int | None, ...]


def watch(sources: Sources) -> bool:
    """Let readings of the sources note a glance, and tell whether one has done so already."""
    return sources.scans.setdefault(_GLANCE, None) is not None


def forget_reading(sources: Sources) -> None:
    """Let the next reading of watched sources call their function and read every sample."""
    sources.scans.clear()
    watch(sources)


def note_glance(sources: Sources, data: Any) -> None:
    """Note a glance at the data that are about to be read, if the sources are watched."""
    if _GLANCE in sources.scans and sources.scans[_GLANCE] is None:
        with suppress(Exception):  # the reading says what is wrong with them
            sources.scans[_GLANCE] = _glance_at(data, is_whole=False)
            sources.scans[_WHOLE] = _glance_at(data, is_whole=True)


def present_data(sources: Sources, path: str) -> Any:
    """Return the sources' object, or call their function, whose import `path` may be given."""
    data = sources.data if is_object(sources.data) else import_data_function(path)
    return data() if callable(data) else data


def has_other_samples(
    sources: Sources, data_now: Callable[[], Any], *, is_whole: bool = False
) -> bool:
    """Tell whether `data_now` gives other samples than the sources had at their last reading.

    Both a new failure and its end count as a change.
    """
    before: _Glance | None = sources.scans.get(_WHOLE if is_whole else _GLANCE)
    now = _glance_now(data_now, is_whole=is_whole)
    if before is None or now is None or now.lengths != before.lengths:
        return now != before
    # Data that are shuffled or drawn anew at every call have not changed by that.
    return now != before and now == _glance_now(data_now, is_whole=is_whole)


def _glance_now(data_now: Callable[[], Any], *, is_whole: bool) -> _Glance | None:
    # The function may seed a global generator, by which another peer of this process trains.
    with GLOBAL_RNG, suppress(UserError), user_code_errors("data"):
        return _glance_at(data_now(), is_whole=is_whole)
    return None


def _glance_at(data: Any, *, is_whole: bool) -> _Glance:
    parts = [*_parts(data)]
    lengths = [part.shape[0] if hasattr(part, "toarray") else length_hint(part) for part in parts]
    return _Glance(tuple(lengths), tuple(map(partial(_digest, is_whole=is_whole), parts, lengths)))


def _parts(data: Any) -> Iterator[Any]:
    """Yield the arrays, frames, Datasets and samplers that some data consist of."""
    if isinstance(data, Dataset):
        yield from (data.train_x, data.train_y, data.test_x, data.test_y)
    elif isinstance(data, Mapping) or (isinstance(data, tuple | list) and len(data) <= 4):
        for part in data.values() if isinstance(data, Mapping) else data:
            yield from _parts(part)
    elif hasattr(data, "batch_sampler"):  # the length of a DataLoader counts its batches
        yield from (data.dataset, getattr(data.sampler, "indices", data.sampler))
    else:
        yield data


def _digest(part: Any, length: int, *, is_whole: bool) -> int | None:
    """Return a digest of all samples, or of evenly spread ones; None of a stream, or if one cannot
    be read."""
    with suppress(Exception):
        is_array = hasattr(part, "__array__")
        count = max(_ITEMS, _VALUES // int(np.prod(part.shape[1:]))) if is_array else _ITEMS
        places = np.linspace(0, length - 1, length if is_whole else min(length, count)).round()
        digest = 0
        for start in range(0, len(places), count):
            block = [*map(int, places[start : start + count])]
            digest = zlib.crc32((_of_rows if is_array else _of_items)(part, block), digest)
        return digest
    return None


def _of_rows(part: Any, places: list[int]) -> bytes:
    rows = as_array(getattr(part, "iloc", part)[places])
    return str(rows.tolist()).encode() if rows.dtype == object else rows.tobytes()


def _of_items(part: Any, places: list[int]) -> bytes:
    from peer.compute.seeding import seeded
    from peer.data.sources.own_module.digests import digest_of

    with seeded(0):
        return digest_of([part[place] for place in places])
