"""The folds of a peer's training samples, by which it compares its own models."""

from __future__ import annotations

import numpy as np

from peer.base.rng import Purpose, generator, integer_seed
from peer.data.dataset.partition import PeerData, thinned
from peer.data.dataset.splits import mixed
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


def fold_of_each(plan: Plan, index: int, data: PeerData, count: int) -> Indices:
    """Return the fold [m] of each training sample of peer `index`, for a model of all peers.

    Samples in time are cut into blocks. Otherwise a unit's fold follows from its hash, so peers
    that share a subject or a row leave it out alike. Appended samples change no other's fold.
    """
    samples = len(data.train_y)
    units = units_of(plan, Purpose.HELD_OUT, data.ties)
    if data.in_time:
        order, sizes = units or (np.arange(samples), np.ones(samples, np.int64))
        blocks: Indices = np.repeat(sizes.cumsum() - sizes, sizes) * count // samples
        return blocks[order.argsort()]
    if units and data.train_unit is not None:
        keys = mixed(data.train_unit, integer_seed(plan.seed, Purpose.HELD_OUT))
        return (keys % np.uint64(count)).astype(np.int64)
    rng = generator(plan.seed, Purpose.HELD_OUT, index=index, t=1)
    return rng.random((samples // count + 1, count)).argsort(axis=1).ravel()[:samples]
