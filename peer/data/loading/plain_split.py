"""The sides of a model that `has_plain_split`, which today's draw would not give it."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from peer.data.dataset.dataset import Dataset
from peer.data.dataset.splits import Keys, Sides, keep_sides, keys_of, rearranged
from peer.data.loading.loading import read_data
from peer.data.loading.local_data import LocalData
from peer.data.sources.spec import shard
from peer.migrate import splits


def settled_sides(local: LocalData, stored: Sides | None) -> Sides | None:
    """Return the `stored` sides of some data, or for a plain split ones that name each sample.

    Once these are stored, they are returned as they are. Raises UserError.
    """
    reading, request = local.reading, local.reading.request
    if not request.has_plain_split or (stored is not None and not splits.is_outdated(*stored)):
        return stored
    drawn = read_data(
        reading.spec,
        reading.plan,
        request.targets,
        dealt=reading.dealt,
        index=reading.index,
        card=reading.card,
        device=request.device,
        is_new=reading.is_new,
        sources=request.sources,
        draw=splits.held_out,
    ).dataset(quiet=True)
    drawn = _in_source_order(drawn)
    keys = keys_of(drawn)
    groups = np.zeros(len(keys.train), np.int64) if drawn.train_group is None else drawn.train_group
    part = shard(request.options.get("shard"))
    train = splits.trained_on(groups, local.roles.train_rows, part, reading.plan.seed)
    test = len(keys.train) + np.arange(len(keys.test))
    # The data may have changed since the sides were stored. The keys travel in place of the groups.
    keyed = replace(
        drawn,
        train_group=keys.train.view(np.int64),
        test_group=keys.test.view(np.int64),
        has_plain_split=False,
    )
    kept, _ = keep_sides(rearranged(keyed, train, test), stored)
    assert kept.train_group is not None and kept.test_group is not None
    present = Sides(kept.train_group.view(np.uint64), kept.test_group.view(np.uint64))
    return present if stored is None else _with_absent(present, stored, np.concatenate(keys))


def _in_source_order(dataset: Dataset) -> Dataset:
    """Return the data set without any order in time."""
    assert dataset.train_place is not None and dataset.test_place is not None
    train, test = np.argsort(dataset.train_place), np.argsort(dataset.test_place)
    return rearranged(dataset, train, len(train) + test)


def _with_absent(present: Sides, stored: Sides, known: Keys) -> Sides:
    """Return the sides with the `stored` samples that are not `known` now, and may come back."""
    train = np.setdiff1d(stored.train, known)
    test = np.setdiff1d(stored.test, np.concatenate([known, train]))
    return Sides(np.concatenate([present.train, train]), np.concatenate([present.test, test]))
