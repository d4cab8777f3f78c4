"""Noise on the statistics of a profile, so that two profiles do not show the sample that they
differ by.

The covariance is that of made-up samples (J. Blocki et al., "The Johnson-Lindenstrauss transform
itself preserves differential privacy", 2012). The noise fits the site's samples, and so has no
epsilon. `tests/peer/base/test_profile.py` measures what it hides.
"""

from __future__ import annotations

import hashlib
from typing import Final

import numpy as np
import numpy.typing as npt

VARIANCE: Final = 2.0
"""[choice] A class's sum gets the noise of so many samples, and its count as much. The difference
of two sums then tells no more of one sample than the sum of five samples does."""
_RIDGES: Final = np.geomspace(1e-6, 1e6, 121)
"""Shares of the mean variance, in steps of about a quarter."""

Values = npt.NDArray[np.float64]
Counts = npt.NDArray[np.int64]


def secret_generator(seed: int, *arrays: np.ndarray) -> np.random.Generator:
    """Return draws that only somebody with all these arrays can repeat. Equal data get equal noise,
    so that asking again does not average it away, and a run can be repeated."""
    digest = hashlib.sha256(b"".join(array.tobytes() for array in arrays)).digest()
    return np.random.default_rng([seed, *digest])


def blurred(
    means: Values, counts: Counts, residuals: Values, places: Counts, rng: np.random.Generator
) -> tuple[Values, Counts, Values]:
    """Return the `means` [c, d] and `counts` [c] of some classes with noise, and a lower triangular
    root [d, d] of about the covariance of their `residuals` [m, d].

    `places` [m] are the samples' classes. The residuals have a mean variance of about 1.
    """
    samples, width = residuals.shape
    # A sample lies farther from the mean of the others than from one that includes it.
    ridge, influence = _hiding_ridge(residuals, (counts / (counts - 1))[places])
    scatter = residuals.T @ residuals + ridge * np.eye(width)
    root = np.linalg.cholesky(scatter / (samples - len(counts)))
    deviation = np.sqrt(VARIANCE)
    of_sums = deviation * rng.normal(size=means.shape) @ root.T
    of_counts = np.rint(deviation * rng.normal(size=counts.shape)).astype(np.int64)
    # No eigenvector shows a direction whose variance has grown by under the root of width / made_up
    # (J. Baik, G. Ben Arous, S. Péché, 2005).
    made_up = width / influence**2
    return (
        means + of_sums / counts[:, None],
        counts + of_counts,
        root @ _root_of_made_up(made_up, width, rng),
    )


def _hiding_ridge(residuals: Values, factors: Values) -> tuple[float, float]:
    """Return the least ridge on the scatter matrix with which no sample more than doubles the
    variance in any direction, and the largest share that one then adds.

    Without it, a site with fewer samples than features has a direction for each of them.
    """
    left, values, _ = np.linalg.svd(residuals, full_matrices=False)
    ridges = len(residuals) * _RIDGES
    kept = values[:, None] ** 2 / (values[:, None] ** 2 + ridges)
    leverages = (factors[:, None] * left**2 @ kept).max(axis=0)
    least = np.argmax(leverages <= 0.5)
    return float(ridges[least]), float(leverages[least] / (1 - leverages[least]))


def _root_of_made_up(samples: float, width: int, rng: np.random.Generator) -> Values:
    """Return a lower triangular root [width, width] of the covariance of at least `width` standard
    normal `samples` (M. Bartlett, 1933)."""
    diagonal = np.sqrt(rng.chisquare(samples - np.arange(width)))
    root = np.tril(rng.normal(size=(width, width)), -1) + np.diag(diagonal)
    return np.asarray(root / np.sqrt(samples))
