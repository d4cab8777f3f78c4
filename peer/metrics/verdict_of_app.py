"""What two scores of a Flower app allow to say. It reports no values of single examples."""

from __future__ import annotations

import math

from peer.metrics.difference import LEAST_UNITS, student


def accuracy_margin(ours: float, theirs: float, examples: int) -> float | None:
    """Return half the width of a 95 % interval of the difference between two accuracies in [0, 1]
    on the same examples; None if these are too few.

    Only the examples on which one model is right and the other wrong make the difference vary.
    Their number is not known, so the largest possible one counts. One more of them, and a
    correction for continuity, keep the level where they are few.
    """
    if examples < LEAST_UNITS:
        return None
    most_discordant = examples * min(ours + theirs, 2 - ours - theirs)
    return (student(0) * math.sqrt(most_discordant + 1) + 1) / examples
