"""Tells whether a data function or a Dataset has other samples than at its last reading.

Only lengths are compared. That reads no sample, and a function that shuffles or draws its samples
anew at every call does not pass for one whose data have changed.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from operator import length_hint
from typing import Any, Final

from peer.base.rng import GLOBAL_RNG
from peer.base.sources import Sources, is_object
from peer.base.user_code import import_callable, user_code_errors
from peer.data.dataset.dataset import Dataset
from peer.errors import UserError

_LENGTHS: Final = "lengths"
"""The key in `Sources.scans` of the lengths that its other entries were made of."""


def note_lengths(sources: Sources, data: Any) -> None:
    """Note the lengths of the data that are about to be read."""
    with suppress(Exception):  # the reading says what is wrong with them
        sources.scans.setdefault(_LENGTHS, _lengths(data))


def was_read(sources: Sources) -> bool:
    """Tell whether the sources hold what a reading has found."""
    return _LENGTHS in sources.scans


def has_other_lengths(sources: Sources, path: str) -> bool:
    """Look at the sources' object, or call their function, whose import `path` may be given.

    Data that fail have no lengths, so both a new failure and its end count as a change.
    """
    lengths = None
    # The function may seed a global generator, by which another peer of this process trains.
    with GLOBAL_RNG, suppress(UserError), user_code_errors("data"):
        data = sources.data if is_object(sources.data) else import_callable(path, "data")
        lengths = _lengths(data() if callable(data) else data)
    return lengths != sources.scans.get(_LENGTHS)


def _lengths(data: Any) -> tuple[int, ...]:
    """Return the number of samples in each part of some data; 0 of a stream without a length."""
    if isinstance(data, Dataset):
        return len(data.train_y), len(data.test_y)
    if isinstance(data, Mapping):
        return tuple(length for part in data.values() for length in _lengths(part))
    if isinstance(data, tuple | list) and len(data) <= 4:
        return tuple(length for part in data for length in _lengths(part))
    if hasattr(data, "batch_sampler"):  # the length of a DataLoader counts its batches
        return length_hint(data.dataset), length_hint(data.sampler)
    return (data.shape[0] if hasattr(data, "toarray") else length_hint(data),)
