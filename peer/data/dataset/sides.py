"""Keeps every sample on its side of the split when a peer's data change."""

from __future__ import annotations

import hashlib
import logging
from dataclasses import replace
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt

from peer.data.dataset.dataset import Array, Dataset
from peer.data.dataset.lazy_rows import concatenated, unread

log = logging.getLogger(__name__)

Keys = npt.NDArray[np.uint64]


class Sides(NamedTuple):
    """Hashes of the inputs that were trained on and tested on, as often as each occurred."""

    train: Keys
    test: Keys


def keep_sides(dataset: Dataset, stored: Sides | None) -> tuple[Dataset, Sides | None]:
    """Return the data set with known samples on their `stored` side, and the sides to store.

    New samples stay where the draw put them. A split that the user made stays as it is. Warns when
    the data have changed.
    """
    fresh = Sides(_hashes(dataset.train_x), _hashes(dataset.test_x))
    if stored is None or all(map(np.array_equal, fresh, stored)):
        return dataset, fresh
    keys, before = np.concatenate(fresh), np.concatenate(stored)
    copies, earlier = _copies(keys), _copies(before)
    known, gone = np.isin(copies, earlier), ~np.isin(earlier, copies)
    if gone.any() or not known.all():
        log.warning(
            "the data have changed: %d samples are new, %d are gone; the "
            "model keeps its scale%s",
            (~known).sum(), gone.sum(),
            ", and known samples their side of the split" if dataset.drawn else "",
        )  # fmt: skip
    held = np.arange(len(keys)) >= len(fresh.train)
    held &= ~np.isin(keys, stored.train)  # a new copy of a training sample is no test
    held |= np.isin(keys, stored.test) & ~np.isin(keys, stored.train)
    held[known] = np.isin(copies[known], earlier[len(stored.train) :])
    if not dataset.drawn or held.all():
        return dataset, fresh
    parts: dict[str, Any] = {}
    # The stored order first, so that a restart with the same data draws the same batches.
    places = np.argsort(earlier)
    rank = places[np.searchsorted(earlier, copies, sorter=places) % len(places)]
    order = np.argsort(np.where(known, rank, len(earlier)), kind="stable")
    train, test = order[~held[order]], order[held[order]]
    for name in ("x", "y", "group"):
        if (first := getattr(dataset, f"train_{name}")) is not None:
            both = concatenated([first, getattr(dataset, f"test_{name}")])
            parts |= {f"train_{name}": both[train], f"test_{name}": both[test]}
    # A sample that is gone may come back.
    trained = np.concatenate([keys[train], stored.train[gone[: len(stored.train)]]])
    tested = np.concatenate([keys[test], stored.test[gone[len(stored.train) :]]])
    return replace(dataset, **parts), Sides(trained, tested)


def _hashes(x: Array) -> Keys:
    keys = rows.keys() if (rows := unread(x)) else (row.tobytes() for row in x)
    digests = b"".join(hashlib.blake2b(key, digest_size=8).digest() for key in keys)
    return np.frombuffer(digests, dtype="<u8").astype(np.uint64)


def _copies(keys: Keys) -> Keys:
    """Return keys [m] that tell equal samples apart: the i-th copy has its key plus i."""
    order = np.argsort(keys, kind="stable")
    copies = keys.copy()
    copies[order] += (np.arange(len(keys)) - np.searchsorted(keys[order], keys[order])).astype("u8")
    return copies
