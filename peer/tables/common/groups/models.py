"""What the groups add to the common models, and how that is stored."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

import numpy as np

from peer.masking.requests import Numbers
from peer.tables.common.stored import check_tensors, rounds_in
from peer.tables.common.trees import LEAVES, NEVER, Trees


class GroupModels(NamedTuple):
    """Each group's `deviation` [groups, FOLDS, q, inputs + 1] from the common linear model, and the
    inputs [groups, inputs] that were `hidden` as rare in it. The `trees`, if any, have a start for
    each group and the leaves of a `GroupGrower`. They `follow` the common ones, or replace them."""

    deviation: Numbers
    hidden: Numbers
    trees: Trees | None = None
    follow: bool = False

    def trees_of(self, group: int, common: Trees) -> Trees:
        """Return the trees of one group, with the `common` ones if they follow these."""
        assert self.trees is not None
        start, feature, threshold, values = self.trees
        values = values[:, :, :, group * LEAVES : (group + 1) * LEAVES]
        # In the fit, a hidden input was 0 in all rows of this group. New rows must go the same way.
        as_if_zero = np.where(threshold < 0, -NEVER, NEVER)
        threshold = np.where(self.hidden[group][feature], as_if_zero, threshold)
        kept = slice(None if self.follow else 0)
        return Trees(
            start[group],
            np.concatenate([common.feature[kept], feature]),
            np.concatenate([common.threshold[kept], threshold]),
            np.concatenate([common.values[kept], values]),
        )

    def tensors(self) -> dict[str, Numbers]:
        """Return all of it as arrays by name."""
        trees = {} if self.trees is None else self.trees._asdict()
        follow = np.array([self.follow], np.uint8)
        return {"deviation": self.deviation, "hidden": self.hidden, "follow": follow, **trees}

    @classmethod
    def of(
        cls, tensors: Mapping[str, Numbers], groups: int, linear: Numbers, common: Trees | None
    ) -> GroupModels:
        """Return the models among `tensors`, which may come from another member. Raises ValueError
        unless they are of so many groups, and go with this `linear` model and `common` trees."""
        _, q, weights = linear.shape
        expected = {
            "deviation": ("float32", (groups, *linear.shape)),
            "hidden": ("uint8", (groups, weights - 1)),
            "follow": ("uint8", (1,)),
        }
        has_trees = "feature" in tensors
        if has_trees and common is not None:
            nodes = (rounds_in(tensors), *common.feature.shape[1:])
            expected["start"] = expected["deviation"]
            expected["feature"] = ("int16", nodes)
            expected["threshold"] = ("float32", nodes)
            expected["values"] = ("float32", (*nodes[:-1], groups * LEAVES, q))
        check_tensors(tensors, expected, weights - 1)
        trees = Trees(*(tensors[name] for name in Trees._fields)) if has_trees else None
        return cls(tensors["deviation"], tensors["hidden"], trees, bool(tensors["follow"][0]))
