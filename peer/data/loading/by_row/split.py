"""Under noise, whether a row is for testing depends on that row alone, or on its subject."""

from __future__ import annotations

import numpy as np

from peer.base.logs import warn_once
from peer.base.rng import Purpose, integer_seed
from peer.data.dataset.dataset import Array
from peer.data.dataset.splits import Keys, hashes, mixed, numbered_copies
from peer.data.loading.reading import Reading
from peer.plan.safety import dependent_draw
from peer.plan.tables.data import TablePlan


def check_draw(reading: Reading, roles: TablePlan) -> None:
    """Raise UserError if, under noise, one row could decide which others are trained on.

    A simulation only warns, since it protects nobody, and so does a stored model, which has drawn
    its rows already.
    """
    if "shard" in reading.request.options and reading.is_private:
        warn_once("one row can move others between shards, so epsilon holds only within this one")
    is_of_sites = reading.is_private or reading.plan.partition.kind == "sites"
    if is_of_sites and (error := dependent_draw(reading.plan, roles)) is not None:
        if reading.is_private and not reading.request.resumed:
            raise error
        warn_once(error.message + "; a device refuses to learn a new model so; " + error.hint)


def sample_units(x: Array, y: Array, item: Array | None) -> Keys:
    """Return the unit [m] of inputs [m, *shape] with labels [m, ...]. Samples that were cut from
    one `item` [m] share a unit."""
    keys = mixed(hashes(x) + mixed(hashes(y)))
    if item is None:
        return numbered_copies(keys)
    of_item = np.zeros(item.max() + 1, np.uint64)
    np.add.at(of_item, item, keys)
    return np.asarray(of_item[item])


def held_by_row(unit: Keys, share: float, seed: int) -> Array:
    """Return which rows [m] are for testing: each unit is, with the probability `share`."""
    return mixed(unit, integer_seed(seed, Purpose.TEST_SPLIT)) < share * 2**64
