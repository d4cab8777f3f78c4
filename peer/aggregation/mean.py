"""Weighted means of models: pure functions of a peer's own model and its neighbours' models."""

from __future__ import annotations

from collections.abc import Sequence
from statistics import median

import numpy as np
import numpy.typing as npt

from peer.base.blocks import MANY, Sliced, blocks

Vector = npt.NDArray[np.float32]


BLOCK = 16_384
"""Values that are averaged at a time."""
HEAVIEST = 3
"""[choice] So many usual peers may one peer count for."""


def average(
    own: Sliced, others: Sequence[Sliced], weights: Sequence[float] | None = None
) -> Vector:
    """Return the mean of `own` [e] and `others` (each [e]): w_i^t of PANM's aggregation step.

    [choice] all count equally, oneself included, unless `weights` are given: one for oneself and
    one for each of the others, for example their numbers of training samples. Sums are taken in
    the order given, so that equal inputs give equal bits everywhere. They are of float64 unless the
    models have `MANY` values.

    Raises ValueError when the shapes differ, or the weights are not as many as the models, finite,
    at least 0 and positive in sum.
    """
    if any(other.size != own.size for other in others):
        raise ValueError("models of different sizes cannot be averaged")
    models = [own, *others]
    shares = np.ones(len(models)) if weights is None else np.asarray(weights, dtype=np.float64)
    if (
        shares.shape != (len(models),)
        or not np.isfinite(shares).all()
        or shares.min() < 0
        or shares.sum() <= 0
    ):
        raise ValueError(f"{weights!r} are not the weights of {len(models)} models")
    if own.size >= MANY:
        return _rough_average(models, (shares / shares.sum()).astype(np.float32))
    mean = np.empty_like(own[:0], shape=own.size)
    # By blocks: the float64 sums stay in the cache, and no second copy of the models is made.
    for start in range(0, own.size, BLOCK):
        block = slice(start, start + BLOCK)
        total = np.zeros(own[block].shape)
        for model, share in zip(models, shares, strict=True):
            total += model[block] if share == 1 else np.multiply(model[block], share, dtype=float)
        total /= shares.sum()
        mean[block] = total
    return mean


def _rough_average(models: Sequence[Sliced], shares: Vector) -> Vector:
    """Return the first model plus the others' `shares` of their differences from it. Unlike a sum
    in float32, that leaves a value as it is on which all agree."""
    first, *others = models
    mean = np.empty(first.size, np.float32)
    for block in blocks(first.size):
        mean[block] = origin = first[block]
        for other, share in zip(others, shares[1:], strict=True):
            difference = other[block] - origin
            difference *= share
            mean[block] += difference
    return mean


def bounded(counts: Sequence[int]) -> list[float]:
    """Return weights by the `counts` of samples, of which none exceeds `HEAVIEST` times the median.

    A device with a broken sensor may log far more samples than all others together.
    """
    most = HEAVIEST * median(counts)
    return [min(count, most) or count for count in counts]


def with_own_statistics(mixed: Vector, own: Vector, trainable: int) -> Vector:
    """Return `mixed` [e] with all behind its first `trainable` values as it is in `own` [e].

    What training does not change by its steps, BatchNorm's running statistics, describes a peer's
    own data. M. Andreux, J. Ogier du Terrail, C. Beguier, E. W. Tramel, "Siloed federated learning
    for multi-centric histopathology datasets", 2020 (SiloBN).
    """
    return np.concatenate([mixed[:trainable], own[trainable:]])
