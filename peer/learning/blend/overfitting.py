"""What a site does about a user's network that learns its few samples by heart.

Such a classifier is mostly as often right as before, but far too sure. So its outputs are softened.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection
from typing import Final

import numpy as np

from peer.data.dataset.dataset import Array
from peer.learning.ending.network import Network
from peer.learning.learner import Manifest

FACTORS: Final = (1.0, 0.8, 0.64, 0.5, 0.4, 0.3, 0.2, 0.1)
_CAUTION: Final = 1.5
"""[choice] A factor f must lower the error of m samples by the share 1.5 (1 - f)^2 / m."""


def softened(network: Network, manifest: Manifest, head: Collection[str], factor: float) -> Network:
    """Return a network with the weights of its `head` multiplied by a factor.

    After a linear head, that is temperature scaling (C. Guo et al., "On calibration of modern
    neural networks", 2017). It stays a plain network, which a blend can store and export.
    """
    vector = network.vector.copy()
    tensors = manifest.unflatten(vector)
    for entry in manifest.entries:
        if entry.trainable and entry.name in head:
            tensors[entry.name] *= factor
    return Network(vector, network.local)


def best_factor(errors_at: Callable[[float], Array]) -> float:
    """Return the best of the `FACTORS`, by the errors [m] that each gives on validation samples."""

    def cautious_error(factor: float) -> float:
        errors = errors_at(factor)
        return float(errors.mean()) * (1 + _CAUTION * (1 - factor) ** 2 / len(errors))

    return min(FACTORS, key=cautious_error)


def is_clearly_worse(errors: Array, others: Array, level: float = 0.1) -> bool:
    """Tell whether errors [m] exceed `others` of the same samples, by a paired t test."""
    from scipy.special import stdtrit

    excess = errors - others
    if len(excess) < 2:
        return False
    quantile = stdtrit(len(excess) - 1, 1 - level)
    margin = quantile * np.std(excess, ddof=1) / math.sqrt(len(excess))
    return bool(excess.mean() > margin)
