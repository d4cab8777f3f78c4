"""Pulled models of one value each, for tests of matchers that weigh."""

from __future__ import annotations

from collections.abc import Collection, Mapping

import numpy as np

from peer.learning.learner import Vector
from peer.matching.base import PulledModels


def pulled(values: Mapping[int, float], *, refused: Collection[int] = ()) -> PulledModels:
    """Return the models [1] with these values, as peer 0 has them. The loss of w is |w|."""

    def losses(models: list[Vector]) -> list[float]:
        return [abs(float(model[0])) for model in models]

    return PulledModels(
        accepted=sorted(j for j in values if j and j not in refused),
        refused=sorted(j for j in values if j in refused),
        model=lambda j: np.array([values[j]], np.float32),
        train_losses=losses,
        held_losses=losses,
    )
