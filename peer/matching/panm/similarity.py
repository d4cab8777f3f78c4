"""Similarity s_ij of two peers, by losses or by cosines of updates."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
import numpy.typing as npt

from peer.matching.base import Vector
from peer.matching.panm.sketch import shorten

LOSS_FLOOR = 1e-12
"""A mean loss below this counts as this, so that a perfect model's similarity stays finite."""
_STEPS = 10
"""[choice] Steps towards the fixed point of the reliabilities."""
_LEAST_RELIABLE = 0.05
"""[choice] No reliability is taken for less: noise alone must not be scaled up to likeness."""
_COPY = 0.1
"""[choice] A vector is a copy if 1 - cos is below this share of that of the usual nearest pair."""
_COMPARABLE = 1.5
"""[choice] Peers have trained about as much if their ||h|| differ by this factor at most."""
_DEVIATIONS, _SHARE = 6.0, 0.2
"""[choice] An outlier is so many median absolute deviations and this share off the median."""


class GradientEvidence(NamedTuple):
    """What PANM-Grad compares: two vectors, or the CountSketches of both.

    g = w^{t-1/2} - w^{t-1} is the local update of the round, h = w^{t-1/2} - w_0 the whole way from
    the initial model; trainable values only.
    """

    g: Vector
    h: Vector


def cosine(a: Vector, b: Vector) -> float:
    """Return the cosine of two vectors [m], in [-1, 1].

    A zero vector has no direction and gives 0.0, and so does a vector that is not finite (one's own
    model may diverge; nobody resembles it). Raises ValueError when the shapes differ.
    """
    if a.shape != b.shape:
        raise ValueError(f"no cosine between vectors of {a.shape} and {b.shape}")
    return _cosines(a, b[None])[0]


def gradient_similarity(
    own: GradientEvidence, other: GradientEvidence, alpha: float, fade: float = 0.0
) -> float:
    """Return s_ij = alpha cos(g_i, g_j) + (1 - alpha) cos(h_i, h_j) (PANM-Grad), in [-1, 1].

    Sketches are compared by the same formula: a cosine of sketches estimates that of the vectors.
    With `fade`, alpha is what `faded` makes of it.
    """
    weight = faded(alpha, fade, length(own.g), length(own.h))
    return weight * cosine(own.g, other.g) + (1 - weight) * cosine(own.h, other.h)


def faded(alpha: float, fade: float, g: float, h: float) -> float:
    """Return alpha where ||g_i|| >= fade ||h_i||, and less in proportion to a smaller ||g_i||.

    `g` and `h` are the two norms of one's own. [choice] Once models have converged, an update is
    what averaging with one's like undoes in every round: the g of a cluster cancel, their cosines
    are below those to strangers, and the paper's sum (`fade` = 0) takes strangers for one's like.
    The smaller an update is beside the whole way, the less it tells.
    """
    return alpha * (g / (fade * h)) if 0 <= g < fade * h < math.inf else alpha


def length(vector: Vector) -> float:
    """Return the Euclidean norm of a vector [m], which may be infinite or not a number."""
    with np.errstate(invalid="ignore", over="ignore"):
        return math.sqrt(float(np.sum(np.multiply(vector, vector, dtype=np.float64))))


def gradient_similarities(
    own: GradientEvidence, others: Sequence[GradientEvidence], alpha: float, fade: float = 0.0
) -> list[float]:
    """Return the `gradient_similarity` with each of `others`: the same bits, for less Python."""
    if not others:
        return []
    g = _cosines(own.g, np.stack([other.g for other in others]))
    h = _cosines(own.h, np.stack([other.h for other in others]))
    weight = faded(alpha, fade, length(own.g), length(own.h))
    return [weight * a + (1 - weight) * b for a, b in zip(g, h, strict=True)]


def _cosines(own: Vector, others: Vector) -> list[float]:
    """Return the `cosine` of `own` [m] with each row of `others` [c, m]."""
    norm = length(own)
    # np.sum rather than a BLAS product: its pairwise order does not depend on the number of
    # threads, so peers that run with different settings still choose the same neighbours.
    with np.errstate(invalid="ignore", over="ignore"):
        dots, squares = (
            np.sum(np.multiply(x, others, dtype=np.float64), axis=1).tolist() for x in (own, others)
        )
    return [
        _ratio(dot, norm * math.sqrt(square)) for dot, square in zip(dots, squares, strict=True)
    ]


def corrected_cosines(cosines: npt.ArrayLike, lengths: npt.ArrayLike) -> npt.NDArray[np.float64]:
    """Return the cosines [m, m] of what vectors have in common with others, from their own, in
    [-1, 1]; 1 on the diagonal.

    Let h_i be the direction in which i's whole cluster learns, plus noise of i's own that is
    independent of others'. Then cos(h_i, h_j) = r_i r_j c_ij. Here c_ij is the cosine between the
    directions of both clusters, 1 within a cluster. r_i is the reliability of h_i: the share of its
    length that is not noise. So c_ij = cos(h_i, h_j) / (r_i r_j). This is the correction for
    attenuation of C. Spearman, "The proof and measurement of association between two things", 1904.

    [choice] Spearman knows r_i from a second measurement. Here r_i = max_j cos(h_i, h_j) / r_j: we
    assume that the most similar peer is in the same cluster. That is exact where the peers of a
    cluster are equally reliable. A copy shares the noise of its original, so it counts as a usual
    pair. r_i is too low for a peer that is alone in its cluster; `_without_outliers` mends this by
    the vectors' `lengths` [m].
    """
    found = np.array(cosines, dtype=np.float64)
    np.fill_diagonal(found, -1.0)
    usual = np.median(found.max(axis=1))
    independent = np.where(1 - found < _COPY * (1 - usual), usual, found)
    r = np.sqrt(independent.max(axis=1).clip(_LEAST_RELIABLE, 1.0))
    for _ in range(_STEPS):
        r = np.sqrt(r * (independent / r).max(axis=1).clip(_LEAST_RELIABLE, 1.0))
    r = _without_outliers(r, np.asarray(lengths, dtype=np.float64))
    np.fill_diagonal(found, r * r)
    corrected: npt.NDArray[np.float64] = (found / r / r[:, None]).clip(-1.0, 1.0)
    return corrected


def _without_outliers(
    r: npt.NDArray[np.float64], lengths: npt.NDArray[np.float64]
) -> npt.NDArray[np.float64]:
    """Return the reliabilities [m], each outlier replaced by the median of comparable peers.

    This is Hampel's filter. Peers that have trained about as much have about as much noise.
    """
    near = lengths <= _COMPARABLE * lengths[:, None]
    near &= near.T
    middle = np.arange(len(r)), (near.sum(axis=1) - 1) // 2
    median = np.sort(np.where(near, r, np.inf))[middle]
    deviation = np.sort(np.where(near, np.abs(r - median[:, None]), np.inf))[middle]
    far = np.abs(r - median) > np.maximum(_DEVIATIONS * deviation, _SHARE * median)
    return np.where(far & (near.sum(axis=1) > 2), median, r)


def direction_similarities(sketches: Vector) -> npt.NDArray[np.float64]:
    """Return the corrected cosines [m, m] of sketches of h [m, buckets], after `shorten`."""
    short = shorten(sketches)
    # Products of such small integers are exact: the order of their sums cannot change a bit.
    integers = short[:, 1:].astype(np.float64)
    products = integers @ integers.T
    norms = np.sqrt(products.diagonal()).clip(1.0)
    return corrected_cosines(products / np.outer(norms, norms), np.ldexp(norms, short[:, 0]))


def _ratio(dot: float, norms: float) -> float:
    """Return dot / norms as a cosine, 0.0 where it means nothing."""
    if not 0.0 < norms < math.inf or not math.isfinite(dot):
        return 0.0
    return max(-1.0, min(1.0, dot / norms))


def loss_similarity(loss: float) -> float:
    """Return s_ij = 1 / F_i(w_j) of a mean loss F_i(w_j) on one's own training data (PANM-Loss).

    A loss that is not finite gives 0.0, the least similarity there is.
    """
    return 1.0 / max(loss, LOSS_FLOOR) if math.isfinite(loss) else 0.0
