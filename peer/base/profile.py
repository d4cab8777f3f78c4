"""What a site's classes look like to the initial network: the mean features of each class.

Their sum over a class is the gradient of a new, empty head on these features. Unlike an update, the
means do not depend on the site's shares of the classes.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

import numpy as np
import numpy.typing as npt

from peer.base.blur import VARIANCE, blurred, secret_generator
from peer.base.rng import Purpose, generator

WIDTH: Final = 48
"""[choice] A layer's features are projected to so many, which keeps a profile at about 10 kB."""
MOST_LAYERS: Final = 2
MOST_CLASSES: Final = 128
"""A profile has a site's most frequent classes only."""
FEWEST: Final = 5
"""[choice] Nothing in a profile rests on fewer different samples, or on fewer subjects."""

Values = npt.NDArray[np.float64]
Features = npt.NDArray[np.float32]
Labels = npt.NDArray[np.int64]


class Profile(NamedTuple):
    """The `counts` of some `classes`, both [c], and the `widths` of some layers, whose sum is d.

    The `values` are in the `unit`: the classes' means [c, d], and then the lower triangle of a root
    of the covariance within the classes. Counts and values have the noise of `peer.base.blur`.
    """

    classes: tuple[int, ...]
    counts: tuple[int, ...]
    widths: tuple[int, ...]
    unit: float
    values: npt.NDArray[np.float16]

    @property
    def precisions(self) -> Values:
        """How many samples [c] without noise would give as exact a mean of each class."""
        counts = np.array(self.counts, np.float64)
        return counts**2 / (counts + VARIANCE)

    @property
    def means(self) -> Values:
        """The mean features [c, d] of each class."""
        shape = len(self.classes), sum(self.widths)
        return self.unit * self.values[: shape[0] * shape[1]].astype(np.float64).reshape(shape)

    @property
    def covariance(self) -> Values:
        """The covariance [d, d] of the samples around the means of their classes."""
        width = sum(self.widths)
        root = np.zeros((width, width))
        root[np.tril_indices(width)] = self.values[len(self.classes) * width :]
        return self.unit**2 * root @ root.T


def size_of(classes: int, width: int) -> int:
    """Return the number of `values` of a profile with so many classes and features."""
    return classes * width + width * (width + 1) // 2


def layer_scales(variances: Values, widths: Sequence[int]) -> Values:
    """Return for each feature the usual deviation [d] in its layer, from their `variances` [d]."""
    of_layers = np.split(variances, np.cumsum(widths)[:-1])
    return np.repeat([np.sqrt(layer.mean()) or 1.0 for layer in of_layers], widths)


def profile_of(
    layers: Sequence[Features], labels: Labels, seed: int, subjects: Labels | None = None
) -> Profile | None:
    """Return the profile of m samples with features [m, any] in some `layers`, and `labels` [m].

    `subjects` [m] tells which samples belong together. Equal samples count once, and those of a
    class with few subjects not at all. None unless two classes remain, and their features are
    finite and vary.
    """
    if not layers or not all(np.isfinite(layer).all() for layer in layers):
        return None
    subjects = np.arange(len(labels)) if subjects is None else subjects
    rows = _rows_of_common_classes(layers, labels, subjects)
    classes, places, counts = np.unique(labels[rows], return_inverse=True, return_counts=True)
    if len(classes) < 2:
        return None
    bounded = [_without_extremes(layer[rows], subjects[rows]) for layer in layers]
    parts = [_projected(layer, seed) for layer in bounded]
    widths = tuple(part.shape[1] for part in parts)
    features = np.hstack(parts)
    means = np.stack([features[places == place].mean(axis=0) for place in range(len(classes))])
    residuals = features - means[places]
    if not residuals.any():
        return None
    scales = layer_scales(np.square(residuals).mean(axis=0), widths)
    rng = secret_generator(seed, bounded[0], labels[rows])
    means, counts, root = blurred(means / scales, counts, residuals / scales, places, rng)
    counts = counts.clip(FEWEST)
    root *= scales[:, None]
    values = np.concatenate([(means * scales).ravel(), root[np.tril_indices(len(root))]])
    unit = float(np.abs(values).max()) / 1000
    rounded = (values / unit).astype(np.float16)
    return Profile(tuple(classes.tolist()), tuple(counts.tolist()), widths, unit, rounded)


def _rows_of_common_classes(layers: Sequence[Features], labels: Labels, subjects: Labels) -> Labels:
    """Return the different samples of the classes that `FEWEST` subjects have."""
    first_rows = {layers[0][row].tobytes(): row for row in reversed(range(len(labels)))}
    rows = np.array(sorted(first_rows.values()), np.int64)
    of_subjects = np.unique(np.stack([labels[rows], subjects[rows]]), axis=1)[0]
    classes, counts = np.unique(of_subjects, return_counts=True)
    largest = np.argsort(-counts, kind="stable")[:MOST_CLASSES]
    return rows[np.isin(labels[rows], classes[largest[counts[largest] >= FEWEST]])]


def _without_extremes(features: Features, subjects: Labels) -> Features:
    """Return features [m, d] within the range that `FEWEST` subjects reach at either end. A feature
    that only one sample has would show all of that sample in the covariance."""
    order = np.argsort(subjects, kind="stable")
    starts = np.unique(subjects[order], return_index=True)[1]
    lowest = np.sort(np.minimum.reduceat(features[order], starts), axis=0)[FEWEST - 1]
    highest = np.sort(np.maximum.reduceat(features[order], starts), axis=0)[-FEWEST]
    return np.asarray(features.clip(lowest, np.maximum(lowest, highest)))


def _projected(features: Features, seed: int) -> Values:
    """Return features [m, d] in at most `WIDTH` columns, by a map that all peers share."""
    width = features.shape[1]
    if width <= WIDTH:
        return features.astype(np.float64)
    signs = generator(seed, Purpose.SKETCH).choice([-1.0, 1.0], (width, WIDTH))
    return np.asarray(features @ signs / np.sqrt(width))
