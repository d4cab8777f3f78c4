"""Finds how long a site's network alone should train, by the errors on its validation samples."""

from __future__ import annotations

import math
from typing import Final

import numpy as np

from peer.data.dataset.dataset import Array

MOST_SAMPLES: Final = 200
"""[choice] Validation samples that are scored after each round."""
PATIENCE: Final = 3
LEAST_SCORE: Final = 2.0
"""[choice] Training has gone too far if so many rounds are behind the best one, on average by so
many standard errors. With a dozen samples, the best round is mostly chance."""
_FEWEST: Final = 10


def best_round(errors: Array) -> int | None:
    """Return the round at which to stop, by the `errors` [rounds, m] of the validation samples
    after each round so far; None while nothing shows that training on does harm."""
    rounds, samples = errors.shape
    if rounds <= PATIENCE or samples < _FEWEST:
        return None
    means = errors.mean(axis=1)
    best = int(means.argmin())
    if best >= rounds - PATIENCE:
        return None
    # The luckiest round would make any plateau look like a rise, so its neighbours count, too.
    excess = errors[-PATIENCE:].mean(axis=0) - errors[max(0, best - 1) : best + 2].mean(axis=0)
    is_sure = excess.mean() * math.sqrt(samples) > LEAST_SCORE * np.std(excess, ddof=1)
    return best + 1 if is_sure else None
