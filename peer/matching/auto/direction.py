"""The similarity of `kith`: cosines of all peers' h, corrected for each peer's own noise."""

from __future__ import annotations

import numpy as np
import numpy.typing as npt

from peer.matching.base import Vector
from peer.matching.panm.sketch import shorten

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
