"""The folds of a peer's training samples, by which it compares its own models."""

from __future__ import annotations

import numpy as np

from peer.base.rng import Purpose, generator
from peer.data.dataset.partition import PeerData, thinned
from peer.learning.training.schedule import Indices, units_of
from peer.plan import Plan


def folds(
    plan: Plan, index: int, data: PeerData, count: int, most: int
) -> list[tuple[Indices, Indices]]:
    """Return up to `count` pairs (samples to fit, samples to score) of at most `most` training
    samples of peer `index`. No part is empty; too few samples give no pair.

    Units stay whole. Samples in time are fitted on the past and scored on what follows, as by
    scikit-learn's TimeSeriesSplit. [choice] Their first half is never scored: a model of fewer
    samples says little about the model of all.
    """
    samples = len(data.train_y)
    if samples < 2 * count:
        return []
    if units := units_of(plan, Purpose.HELD_OUT, data.ties):
        order, sizes = units
        unit = np.repeat(np.arange(len(sizes)), sizes)
        if samples > most and not data.in_time:  # some samples of every unit, if these are few
            kept = np.flatnonzero(unit < most)
            kept = thinned(kept, min(1, most / len(kept)))
            order, unit = order[kept], unit[kept]
    elif data.in_time:
        order = unit = np.arange(samples)
    else:
        order = generator(plan.seed, Purpose.HELD_OUT, index=index).permutation(samples)[:most]
        return [(np.setdiff1d(order, held), held) for held in np.array_split(order, count)]
    order, unit = order[-most:], unit[-most:]
    starts = 1 + np.flatnonzero(np.diff(unit))
    if not len(starts):
        return []
    first = len(order) // 2 if data.in_time else len(order) / count
    wanted = np.linspace(first, len(order), count + data.in_time)[:-1]
    cuts = np.unique([starts[np.abs(starts - place).argmin()] for place in wanted]).astype(int)
    parts = np.split(order, cuts)
    if data.in_time:
        return [(np.sort(order[:cut]), held) for cut, held in zip(cuts, parts[1:], strict=True)]
    return [(np.setdiff1d(order, held), held) for held in parts if len(cuts)]
