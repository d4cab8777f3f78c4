"""Classes and splits under noise, where no row may have a say in what becomes of another.

The classes come from the plan alone, and each label is looked up by itself. Whether a row is for
testing depends on that row alone, or on its subject.
"""

from __future__ import annotations

import numpy as np

from peer.base.logs import warn_once
from peer.base.rng import Purpose, integer_seed
from peer.data.dataset.dataset import Array, Samples
from peer.data.dataset.splits import Keys, hashes, mixed, numbered_copies
from peer.data.loading.reading import Reading
from peer.errors import UserError
from peer.plan.safety import dependent_draw
from peer.plan.tables.data import TablePlan
from peer.wording import option

LIST_THEM = (
    'the operator lists them in the plan, as class_names = ["ill", "healthy"]; for labels from 0 '
    "on, classes = 10 is enough"
)


def no_classes() -> UserError:
    """Return the refusal of data whose classes a plan with noise does not list."""
    return UserError(
        "under noise the classes must come from the plan, not from this site's rows", LIST_THEM
    )


def check_classes(samples: Samples, reading: Reading) -> bool:
    """Tell whether the number of classes of arrays, images or a text is known without the samples.

    Raises UserError if their names would come from the samples. DP-SGD on class numbers only warns,
    since they tell no more than their largest; a floor refuses that.
    """
    request = reading.request
    if samples.text:
        if request.text.startswith("text:") and "vocabulary" not in request.options:
            raise UserError(
                "under noise the vocabulary must not come from this site's texts",
                "give all peers the same public list of words: " + option("vocabulary", "FILE"),
            )
        return True
    count, names = request.classes.count, request.classes.names
    if reading.card is not None:  # of a model to start from
        count, names = reading.card.schema.classes, reading.card.schema.class_names
    if count is None and all(np.isin(y, (0, 1)).all() for _, y in filter(None, samples[:2])):
        count = 2  # as for a table
    if samples.class_names not in (None, names) or (count is None and reading.plan.epsilon):
        raise no_classes()
    if count is None:
        warn_once(
            "privacy: the largest label decides the number of classes, which the others see "
            "without noise; state it in the plan, as in classes = 10"
        )
    return count is not None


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
