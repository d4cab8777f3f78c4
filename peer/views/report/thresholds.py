"""What a model of two classes finds and misses, at its threshold and at some others."""

from __future__ import annotations

from typing import Any, NamedTuple

import numpy as np

from peer.data.dataset.dataset import Array
from peer.views.report import confidence
from peer.views.report.confidence import Estimate

_USUAL = 0.5
_ENOUGH = 5
"""[choice] Thresholds that a table should have. They get more digits until it does."""


class Tested(NamedTuple):
    """Test rows [m]: whether each is of the second class, the model's probability of that class,
    and a `unit` that is equal for rows that are not independent."""

    truth: Array
    chance: Array
    unit: Array


class Cut(NamedTuple):
    """What a `threshold` does to the test rows. `flagged` is the share with the second answer."""

    threshold: float
    sensitivity: Estimate | None
    specificity: Estimate | None
    flagged: float


def of_two_classes(rows: Tested, flags: Array, threshold: float | None, names: list[str]) -> Any:
    """Return the figures of a model that `flags` [m] some rows at its `threshold`, if it has one,
    and a short table of other thresholds."""
    truth, chance, unit = rows
    is_right = flags == truth

    def among(chosen: Array) -> tuple[Estimate | None, int, int]:
        found = confidence.share(is_right[chosen], unit[chosen])
        return found, int(is_right[chosen].sum()), int(chosen.sum())

    threshold = threshold or _USUAL
    cuts = [_cut(rows, own, chance >= own) for own in _others(rows, flags, threshold)]
    return {
        "names": names,
        "units": len(np.unique(unit)),
        "auc": confidence.auc(truth, chance, unit),
        "sensitivity": among(truth),
        "specificity": among(~truth),
        "positive": among(flags),
        "negative": among(~flags),
        "threshold": threshold,
        "cuts": sorted([_cut(rows, threshold, flags), *cuts], key=lambda cut: cut.threshold),
    }


def _cut(rows: Tested, threshold: float, flags: Array) -> Cut:
    truth, _, unit = rows
    sensitivity = confidence.share(flags[truth], unit[truth])
    specificity = confidence.share(~flags[~truth], unit[~truth])
    return Cut(threshold, sensitivity, specificity, float(flags.mean()))


def _others(rows: Tested, flags: Array, threshold: float) -> list[float]:
    """Return round thresholds that each flag other rows than the model's own does.

    They follow each class's probabilities, because those of a rare class may all be below 0.1.
    """
    truth, chance, _ = rows
    if truth.all() or not truth.any():
        return []
    low = np.quantile(chance[truth], [0.02, 0.1, 0.25, 0.5])
    high = np.quantile(chance[~truth], [0.5, 0.75, 0.9, 0.98])
    by_count: dict[int, float] = {}
    for digits in (1, 2, 3):
        rounded = {_rounded(float(own), digits) for own in (*low, *high)}
        # Of thresholds that flag the same rows, the one nearest to a half is the least extreme.
        for own in sorted((rounded | {_USUAL}) - {threshold}, key=lambda own: abs(own - _USUAL)):
            if len(by_count) < 8 and (count := int((chance >= own).sum())) != flags.sum():
                by_count.setdefault(count, own)
        if len(by_count) + 1 >= _ENOUGH:
            break
    return list(by_count.values())


def _rounded(chance: float, digits: int) -> float:
    """Return a probability with so many digits of its distance from 0 or 1, as 0.03 or 0.97."""
    distance = float(f"{max(min(chance, 1 - chance), 1e-4):.{digits}g}")
    return distance if chance < _USUAL else round(1 - distance, 10)
