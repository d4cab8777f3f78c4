"""The folds of a peer's training samples, by which it compares its own models."""

from __future__ import annotations

import numpy as np

from peer.base.rng import Purpose, generator
from peer.data.dataset.partition import PeerData
from peer.learning.training.schedule import Indices
from peer.plan import Plan


def folds(
    plan: Plan, index: int, data: PeerData, count: int, most: int
) -> list[tuple[Indices, Indices]]:
    """Return up to `count` pairs (samples to fit, samples to score) of at most `most` training
    samples of peer `index`. No part is empty; too few samples give no pair."""
    samples = len(data.train_y)
    if samples < 2 * count:
        return []
    order = generator(plan.seed, Purpose.HELD_OUT, index=index).permutation(samples)[:most]
    parts = np.array_split(np.sort(order) if data.in_time else order, count)
    return [(np.setdiff1d(order, held), held) for held in parts]
