"""The weights of a blend: stacking on the simplex, with the other peers' errors as a prior.

With residuals r_c of each candidate c on a peer's validation rows, the squared error of weights a
is a' G a, where G_cd = r_c . r_d (L. Breiman, "Stacked regressions", 1996). A peer's summary is
G per row, and the number of rows. Peers exchange summaries, so that one with six validation rows
need not decide by these alone.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from typing import NamedTuple

import numpy as np
import numpy.typing as npt

from peer.errors import ProtocolError
from peer.learning.learner import Vector

Matrix = npt.NDArray[np.float64]

MOST_CANDIDATES = 6
LEAST_SHARED = 3
"""[choice] Validation rows from which on a summary leaves the peer."""
CONSULTED = 32
"""[choice] Peers whose summaries one asks for at most."""
BORROWED = 300
"""[choice] The pooled summary counts as so many rows of one's own, if it is of as many."""
RADIUS = 3.0
"""[choice] In distances from the median summary that 70 % of all keep."""
RIDGE = 0.02
"""[choice] Pull towards the mean of the first two candidates, as a share of the least error. It
decides where the candidates hardly differ yet, because the model learns late."""
FAR_WORSE = 1.5, 3.0
"""[choice] A factor, and a margin of a few wholly wrong rows."""
LEAST_WEIGHT = 0.1
"""[choice] A part with less is not worth its size."""


class Advice(NamedTuple):
    """What the federation has taught a peer about its blend: the `pooled` summary, and whether to
    take the peer's own models only."""

    pooled: Vector | None = None
    own_only: bool = False


def summarise(residuals: Sequence[Matrix]) -> Vector:
    """Return the summary [1 + c c] of c candidates' residuals, each [rows, k]."""
    rows = len(residuals[0])
    flat = np.stack([own.ravel() for own in residuals]).clip(-1e6, 1e6)
    products = np.einsum("ci,di->cd", flat, flat) / max(1, rows)  # no BLAS: threads change no bit
    return np.array([rows, *products.ravel()], dtype=np.float32)


def from_wire(values: Sequence[float]) -> Vector | None:
    """Return the summary in a message, None if it has none. Raises ProtocolError."""
    summary = np.array(values, dtype=np.float32)
    if len(values) and not is_summary(summary):
        raise ProtocolError("a summary that no residuals can have")
    return summary if len(values) else None


def to_wire(summary: Vector | None) -> tuple[float, ...]:
    """Return a summary as a message has it."""
    return () if summary is None else tuple(summary.tolist())


def matrix_of(summary: Vector) -> Matrix:
    """Return G per row [c, c] of a summary."""
    c = math.isqrt(summary.size - 1)
    return summary[1:].astype(np.float64).reshape(c, c)


def is_summary(vector: Vector) -> bool:
    """Tell whether any residuals could have given this vector."""
    c = math.isqrt(max(0, vector.size - 1))
    if not 1 < c <= MOST_CANDIDATES or vector.size != 1 + c * c or not np.isfinite(vector).all():
        return False
    g = matrix_of(vector)
    possible = np.array_equal(g, g.T) and np.linalg.eigvalsh(g)[0] >= -1e-5 * abs(g.trace())
    return bool(possible and vector[0] >= LEAST_SHARED)


def pool(summaries: Iterable[Vector]) -> Vector | None:
    """Return the mean of the summaries that are possible and of the usual size; None without any.

    Up to a quarter of them cannot move it far. None counts for more rows than the upper quartile
    has. One that lies d > `RADIUS` from the median counts (`RADIUS` / d)^2 of that, so a wilder lie
    does less. The median itself would be biased: the errors of few rows are skewed.
    """
    found = [own for own in summaries if is_summary(own)]
    if not found:
        return None
    size = sorted(own.size for own in found)[len(found) // 2]
    g = np.stack([matrix_of(own) for own in found if own.size == size])
    rows = np.array([own[0] for own in found if own.size == size], dtype=np.float64)
    rows = rows.clip(max=np.quantile(rows, 0.75, method="lower"))
    centred = g - g.mean(axis=(1, 2), keepdims=True)  # a constant changes no weights
    distances = np.sqrt(np.square(centred - np.median(centred, axis=0)).sum(axis=(1, 2)))
    radius = RADIUS * np.quantile(distances, 0.7, method="lower") + 1e-12
    counts = rows * np.square(radius / distances.clip(min=radius))
    mean = np.einsum("i,icd->cd", counts / counts.sum(), g)
    return np.array([rows.sum(), *mean.ravel()], dtype=np.float32)


def is_far_worse(error: float, other: float) -> bool:
    """Tell whether one summed squared error of the same rows is beyond doubt above the other."""
    factor, margin = FAR_WORSE
    return bool(error > factor * other + margin)


def blend_weights(own: Vector, pooled: Vector | None, allowed: Sequence[int]) -> Matrix:
    """Return the weights [c] that minimise a' (G + `BORROWED` G_pooled) a on the simplex of the
    candidates `allowed`, with the `RIDGE`. Each is 0 or at least `LEAST_WEIGHT`. Without any
    evidence the first one allowed has all.

    The peer's own rows have a veto: the others may lie, or have a model that it does not have.
    """
    g = _evidence(own, None)
    alone, advised = _weights(g, allowed), _weights(_evidence(own, pooled), allowed)
    return alone if is_far_worse(*(float(a @ g @ a) for a in (advised, alone))) else advised


def _weights(g: Matrix, allowed: Sequence[int]) -> Matrix:
    # On the simplex, the squared distance from the mean of the first two is a' D' D a.
    d = np.eye(len(g)) - np.eye(len(g))[:2].mean(axis=0)[:, None]
    q = g + RIDGE * g.diagonal().min() * np.einsum("ic,id->cd", d, d)
    weights, kept = np.zeros(len(q)), [*allowed] if q.trace() > 0 else [allowed[0]]
    while (found := _on_simplex(q[np.ix_(kept, kept)])).min() < LEAST_WEIGHT:
        del kept[int(found.argmin())]
    weights[kept] = found
    return weights


def _on_simplex(q: Matrix) -> Matrix:
    """Return the a >= 0 of sum 1 that minimises a' Q a."""
    from scipy.optimize import nnls

    values, vectors = np.linalg.eigh(q / (q.trace() or 1.0))
    root = (vectors * np.sqrt(values.clip(1e-9))).T
    # It is b / sum b, for the b >= 0 that minimises b' Q b + (sum b - 1)^2.
    found: Matrix = nnls(np.vstack([root, np.ones(len(q))]), np.eye(len(q) + 1)[-1])[0]
    return found / float(found.sum())


def best_of(own: Vector, pooled: Vector | None, allowed: Sequence[int]) -> int:
    """Return the one of the candidates `allowed` that has the least error, by the same evidence."""
    errors, borrowed = _evidence(own, None).diagonal(), _evidence(own, pooled).diagonal()
    alone, advised = (min(allowed, key=found.__getitem__) for found in (errors, borrowed))
    return alone if is_far_worse(errors[advised], errors[alone]) else advised


def _evidence(own: Vector, pooled: Vector | None) -> Matrix:
    q = float(own[0]) * matrix_of(own)
    if pooled is not None and pooled.size == own.size:
        q += min(BORROWED, float(pooled[0])) * matrix_of(pooled)
    return q
