"""The means that a round takes by masked sums, where the plan says `share = "sums"`."""

from __future__ import annotations

from collections.abc import Mapping

import numpy as np

from peer.base.logs import warn_once
from peer.learning.learner import Manifest
from peer.masking.requests import Program, Regrouped, Sum
from peer.plan.tables.common import LEAST_MEMBERS
from peer.rounds.addends import Mean, Part
from peer.rounds.large_values import STANDARDISE, tensor_at

_UNIT, _LARGEST = 2.0**30, 2.0**20
"""A mean has so many steps for each 1, and none of its values is larger."""
_LARGEST_STATISTIC = 2.0**50
"""The bound of a network's values that are not trained. Their whole part has a sum of its own."""
_AT_ONCE = 2**18
"""Values in one sum. So a collector holds 2 MB of each member, and large models take turns."""


def mean_of(parts: Mapping[int, Part], members: tuple[int, ...]) -> Program[Mean | None]:
    """Return the mean of the members' values of the most usual size. This program has the `parts`
    of some of them, by member.

    There is none if fewer than three give to it. Nor is there one if a member drops out: the same
    sum without that member would differ by exactly its values.
    """
    sizes, _, _, manifest = next(iter(parts.values()))
    given = [(own.values, own.weight) for own in parts.values() if own.values is not None]
    counted = yield Sum(np.array([sum(v.size == size for v, _ in given) for size in sizes]))
    if isinstance(counted, Regrouped) or (givers := int(counted.small.max())) < LEAST_MEMBERS:
        return None
    size = sizes[counted.small.argmax()]
    given = [(values, weight) for values, weight in given if values.size == size]
    weighed = yield Sum(large=np.array([sum(weight for _, weight in given)], np.int64))
    if isinstance(weighed, Regrouped) or (whole := int(weighed.large[0])) < givers:
        return None
    mean = np.empty(size, np.float32)
    narrow = manifest.trainable if manifest else size
    for start in range(0, size, _AT_ONCE):
        place = slice(start, start + _AT_ONCE)
        count = len(mean[place])
        wide = slice(min(count, max(0, narrow - start)), count)
        bounds = np.full(count, _LARGEST)
        bounds[wide] = _LARGEST_STATISTIC
        total = np.zeros(count + len(bounds[wide]), np.int64)
        for values, weight in given:
            numbers = np.nan_to_num(values[place].astype(np.float64))
            if (excess := np.abs(numbers) - bounds).max() > 0:
                at = int(excess.argmax())
                _warn_of_clipping(start + at, bounds[at], manifest)
            steps = np.rint(numbers.clip(-bounds, bounds) * (min(1, weight / whole) * _UNIT))
            # All statistics are split: a sum of only the large ones might be that of one member.
            ones = np.rint(steps[wide] / _UNIT)
            steps[wide] -= ones * _UNIT
            total += np.append(steps, ones).astype(np.int64)
        if isinstance(answer := (yield Sum(large=total)), Regrouped):
            return None
        found = answer.large[:count] / _UNIT
        found[wide] += answer.large[count:]
        mean[place] = found
    return Mean(mean, whole, givers, members)


def _warn_of_clipping(place: int, bound: float, manifest: Manifest | None) -> None:
    clipped = f"is clipped at {bound:.3g} in the masked sum"
    if manifest is None:
        warn_once(f"a figure of this site {clipped}, so the verdict over all sites is unreliable")
        return
    remedy = STANDARDISE + ', or set share = "models"'
    warn_once(f"the model's tensor {tensor_at(place, manifest)} {clipped}; " + remedy)
