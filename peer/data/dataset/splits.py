"""Which samples are for training and which are held out, and shards of them.

When a peer's data change, `keep_sides` keeps every known sample on its side of the split.
"""

from __future__ import annotations

import hashlib
import logging
from dataclasses import replace
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt

from peer.base.logs import warn_once
from peer.base.rng import Purpose, generator, integer_seed
from peer.data.dataset.dataset import Array, Dataset, Labels
from peer.data.dataset.lazy_rows import concatenated, unread
from peer.errors import UserError

log = logging.getLogger(__name__)

DEFAULT_TEST = 0.2
Keys = npt.NDArray[np.uint64]


def take(samples: tuple[Array, Labels], chosen: Labels) -> tuple[Array, Labels]:
    """Return the chosen samples, inputs [n, *shape] and labels [n]."""
    x, y = samples
    return x[chosen], y[chosen]


def split(y: Labels, group: Labels, fraction: float, seed: int, name: str) -> tuple[Labels, Labels]:
    """Return indices (train, test): every group's and class's share, to one sample."""
    if len(y) < 2:
        raise UserError(f"{name} has one sample only: none is left to test on")
    count = min(max(1, round(fraction * len(y))), len(y) - 1)
    kinds = group * (int(y.max()) + 1) + y
    return stratified(kinds, count, generator(seed, Purpose.TEST_SPLIT))


def split_items(
    item: Labels, group: Labels, fraction: float, seed: int, name: str
) -> tuple[Labels, Labels]:
    """Return indices (train, test) of samples: every group's share of items, each item whole."""
    _, first, number = np.unique(item, return_index=True, return_inverse=True)
    parts = split(np.zeros_like(first), group[first], fraction, seed, name)
    train, test = (np.flatnonzero(np.isin(number, part)) for part in parts)
    return train, test


def held_by_place(
    unit: Keys | None, y: Labels, group: Labels, fraction: float, seed: int, *, name: str
) -> Array:
    """Return which samples [m] are for testing: those of the units that `split` draws."""
    first, number = _in_order(unit, len(y))
    held = np.zeros(len(first), dtype=bool)
    held[split(y[first], group[first], fraction, seed, name)[1]] = True
    trained = np.isin(y[first], y[first][~held])
    if len(first) < len(y) and (held & trained).any():  # a class may be a single subject's
        held &= trained
    return held[number]


def held_by_key(unit: Keys, y: Labels, fraction: float, seed: int) -> Array:
    """Return which samples [m] are for testing, by a hash of their unit and the seed: so a unit
    has the same side at every site, and each site has about the `fraction`.

    Only where a class would have no training sample, or the site no test sample, does the nearest
    unit change its side.
    """
    drawn = mixed(unit, integer_seed(seed, Purpose.TEST_SPLIT))
    highest = np.zeros(int(y.max()) + 1, dtype=np.uint64)
    np.maximum.at(highest, y, drawn)
    free = ~np.isin(drawn, highest)
    held: Array = free & (drawn < np.uint64(int(fraction * 2**64)))
    if held.any() or drawn.min() == drawn.max():
        return held
    return np.asarray(drawn == (drawn[free] if free.any() else drawn).min())


def _in_order(unit: Array | None, m: int) -> tuple[Labels, Labels]:
    """Return the first sample of each unit, ascending, and the place [m] of each sample's unit
    among these. Without units, or with a single one, every sample stands for itself."""
    if unit is None or (unit == unit[:1]).all():
        return np.arange(m), np.arange(m)
    _, first, number = np.unique(unit, return_index=True, return_inverse=True)
    return np.sort(first), np.argsort(np.argsort(first))[number]


def some_units(unit: Array | None, m: int, most: int, seed: int) -> Labels:
    """Return at most `most` of m samples, in whole units unless the first drawn has more."""
    first, number = _in_order(unit, m)
    rank = np.argsort(generator(seed, Purpose.PARTITION).permutation(len(first)))[number]
    order = np.argsort(rank, kind="stable")
    return order[: np.count_nonzero(rank < rank[order[most]]) or most] if most < m else order


def stratified(
    y: Labels, count: int, rng: np.random.Generator
) -> tuple[npt.NDArray[np.int64], npt.NDArray[np.int64]]:
    """Return indices (rest, chosen): `count` of `y` [m], each class's share to one sample.

    Systematic sampling: evenly spaced places of the shuffled samples sorted by class.
    """
    order = rng.permutation(len(y))
    # Small integers are sorted in linear time.
    ranks = np.argsort(y.astype(np.min_scalar_type(y.max()))[order], kind="stable")
    places = (2 * np.arange(count) + 1) * len(y) // (2 * count)
    chosen = np.zeros(len(y), dtype=bool)
    chosen[order[ranks[places]]] = True
    return np.flatnonzero(~chosen), np.flatnonzero(chosen)


def shard_indices(
    m: int, shard: tuple[int, int], seed: int, name: str, unit: Array | None = None
) -> Labels:
    """Return share i of n of m training samples, in whole units; shares do not overlap."""
    (i, n), (first, number) = shard, _in_order(unit, m)
    if n > (count := len(first)):
        what = "training samples" if count == m else "subjects or different training samples"
        raise UserError(f"{name} has {count} {what}: too few for {n} shards")
    order = generator(seed, Purpose.PARTITION).permutation(count)
    return np.flatnonzero(np.isin(number, order[i * count // n : (i + 1) * count // n]))


def mixed(keys: Array, salt: int = 0) -> Keys:
    """Return a hash [m] of 64-bit keys [m] that is the same on every machine (SplitMix64)."""
    z: Keys = keys.astype(np.uint64) + np.uint64((salt + 1) * 0x9E3779B97F4A7C15 % 2**64)
    for shift, factor in ((30, 0xBF58476D1CE4E5B9), (27, 0x94D049BB133111EB)):
        z ^= z >> np.uint64(shift)
        z *= np.uint64(factor)
    z ^= z >> np.uint64(31)
    return z


class Sides(NamedTuple):
    """Hashes of the inputs that were trained on and tested on, as often as each occurred."""

    train: Keys
    test: Keys


def keys_of(dataset: Dataset) -> Sides:
    """Return the keys of a data set's samples. Raises UserError.

    Nothing but its stored sides repeats a plain split. So there, equal inputs are told apart by
    their order in the source: their labels may differ.
    """
    sides = Sides(hashes(dataset.train_x), hashes(dataset.test_x))
    if not dataset.has_plain_split:
        return sides
    assert dataset.train_place is not None and dataset.test_place is not None
    keys = np.concatenate(sides)
    order = np.argsort(np.concatenate([dataset.train_place, dataset.test_place]))
    keys[order] = numbered_copies(keys[order])
    return Sides(*np.split(keys, [len(sides.train)]))


def rearranged(dataset: Dataset, train: Labels, test: Labels) -> Dataset:
    """Return the data set with other sides, of places among its training and then test samples."""
    parts: dict[str, Any] = {}
    for name in ("x", "y", "group", "unit", "cells", "place"):
        if (first := getattr(dataset, f"train_{name}")) is not None:
            both = concatenated([first, getattr(dataset, f"test_{name}")])
            parts |= {f"train_{name}": both[train], f"test_{name}": both[test]}
    return replace(dataset, **parts)


def keep_sides(dataset: Dataset, stored: Sides | None) -> tuple[Dataset, Sides | None]:
    """Return the data set with known samples on their `stored` side, and the sides to store.

    New samples join the side of their unit, or stay where the draw or the user put them. Only the
    boundary of a split in time moves on, since test samples must be later than all that are trained
    on. Warns when the data have changed.
    """
    fresh = keys_of(dataset)
    if stored is None:
        return dataset, fresh
    if dataset.has_plain_split:
        return _with_plain_split(dataset, fresh, stored)
    return _on_stored_sides(dataset, fresh, stored)


def _with_plain_split(dataset: Dataset, fresh: Sides, stored: Sides) -> tuple[Dataset, Sides]:
    """Return what `keep_sides` does, with training samples that neither units nor time tie."""
    keys, count = np.concatenate(fresh), len(fresh.train)
    rank = _ranks(keys, np.concatenate(stored))
    order = np.argsort(rank, kind="stable")
    if dataset.has_surplus and np.isin(fresh.train, stored.train).any():
        order = order[rank[order] < sum(map(len, stored))]
    train, test = order[order < count], order[order >= count]
    dataset = rearranged(dataset, train, test)
    dataset, sides = _on_stored_sides(dataset, Sides(keys[train], keys[test]), stored)
    trained, tested = dataset.train_unit, dataset.test_unit
    if trained is not None and tested is not None and (shared := np.isin(tested, trained).sum()):
        warn_once(
            f"{shared:,} test samples equal a training sample or share its subject, so the scores "
            "may be too good; a newly drawn split keeps them apart"
        )
    return replace(dataset, train_unit=None, in_time=()), sides


def _on_stored_sides(dataset: Dataset, fresh: Sides, stored: Sides) -> tuple[Dataset, Sides]:
    """Return what `keep_sides` does, for samples whose keys are `fresh`."""
    if all(map(np.array_equal, fresh, stored)):
        return dataset, fresh
    keys, before = np.concatenate(fresh), np.concatenate(stored)
    copies, earlier = numbered_copies(keys), numbered_copies(before)
    known, gone = np.isin(copies, earlier), ~np.isin(earlier, copies)
    if gone.any() or not known.all():
        log.warning(
            "the data have changed: %d samples are new, %d are gone; the model keeps its scale, "
            "and known samples their side of the split",
            (~known).sum(), gone.sum(),
        )  # fmt: skip
    given = np.arange(len(keys)) >= len(fresh.train)
    was_tested = np.isin(copies, earlier[len(stored.train) :])
    is_in_time = any(dataset.in_time)
    held = _held_after_draw(dataset, keys, stored) if dataset.drawn else given.copy()
    if not is_in_time or (given & known & ~was_tested).any():
        held[known] = was_tested[known]
    if dataset.drawn:
        _join_units(dataset, held, known)
    if held.all():
        return dataset, fresh
    # The stored order first, so that a restart with the same data draws the same batches.
    order = np.argsort(_ranks(copies, earlier), kind="stable")
    if not dataset.drawn:
        order = np.arange(len(keys))
        if moved := np.count_nonzero(held != given):
            log.warning("your split has moved %d samples, which stay on their first side", moved)
    train, test = order[~held[order]], order[held[order]]
    # A sample that is gone may come back.
    trained = np.concatenate([keys[train], stored.train[gone[: len(stored.train)]]])
    tested = np.concatenate([keys[test], stored.test[gone[len(stored.train) :]]])
    if dataset.drawn or (held != given).any():
        dataset = rearranged(dataset, train, test)
    return dataset, Sides(trained, tested)


def _held_after_draw(dataset: Dataset, keys: Keys, stored: Sides) -> Array:
    """Return which samples [m] the draw holds out. A copy of a stored sample goes where that is."""
    held = (np.arange(len(keys)) >= len(dataset.train_y)) | np.isin(keys, stored.test)
    return np.asarray(held & ~np.isin(keys, stored.train))


def _join_units(dataset: Dataset, held: Array, known: Array) -> None:
    """Give each new sample in `held` [m] the side of the `known` [m] samples of its unit."""
    if dataset.train_unit is not None and dataset.test_unit is not None:
        unit = np.concatenate([dataset.train_unit, dataset.test_unit])
        for side in (True, False):  # training comes last: a unit on both sides is no test
            held[~known & np.isin(unit, unit[known & (held == side)])] = side


def _ranks(keys: Keys, stored: Keys) -> Labels:
    """Return the place [m] of each key among distinct `stored` ones; their number for a new key."""
    places = np.argsort(stored)
    nearest = places[np.searchsorted(stored, keys, sorter=places) % len(places)]
    return np.where(stored[nearest] == keys, nearest, len(stored))


def renamed(sides: Sides, before: Keys, now: Keys) -> Sides:
    """Return the sides of samples whose keys `before` [m] have become those of `now` [m]."""
    keys, old = np.concatenate(sides), numbered_copies(before)
    order = np.argsort(old)
    places = order[np.searchsorted(old, numbered_copies(keys), sorter=order) % len(old)]
    keys = np.where(before[places] == keys, now[places], keys)
    return Sides(*np.split(keys, [len(sides.train)]))


def hashes(x: Array) -> Keys:
    """Return a key [m] of each input [m, *shape]. Raises UserError."""
    if (rows := unread(x)) and (known := rows.source.hashes(rows.rows)) is not None:
        return known
    keys = rows.keys() if rows else (row.tobytes() for row in x)
    digests = b"".join(hashlib.blake2b(key, digest_size=8).digest() for key in keys)
    return np.frombuffer(digests, dtype="<u8").astype(np.uint64)


def numbered_copies(keys: Keys) -> Keys:
    """Return keys [m] that tell equal samples apart: the i-th copy has its key plus i."""
    order = np.argsort(keys, kind="stable")
    copies = keys.copy()
    copies[order] += (np.arange(len(keys)) - np.searchsorted(keys[order], keys[order])).astype("u8")
    return copies
