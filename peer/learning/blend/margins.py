"""The margins of a regression's prediction intervals, from a model's errors on unseen rows.

This is split conformal prediction (J. Lei et al., "Distribution-free predictive inference for
regression", 2018), with the locally weighted errors of its section 5.2. No test row enters, so the
test rows can tell how much the intervals cover.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Self

import numpy as np

from peer.data.dataset.dataset import Array

PERCENTS = np.arange(50, 100)
"""The levels that a blend stores margins for. This is a format."""
REACH = 3.0
"""[choice] An input widens an interval up to so many standard deviations."""


@dataclass(frozen=True, eq=False)
class Margins:
    """Half the widths of a blend's intervals, at the first p `PERCENTS`.

    `margins` [p] are those of all rows together. Where the errors depend on the prediction,
    `bands` [b, 1 + p] has rising predictions, each with its margins. Where they also depend on the
    inputs x, a margin is multiplied by exp(x . `slopes` [inputs]).
    """

    margins: Array
    bands: Array | None = None
    slopes: Array | None = None

    @classmethod
    def alike(cls, errors: Array) -> Self | None:
        """Return equal margins for all rows, of held-out errors [m]; None if these are too few."""
        margins = margins_of(errors)
        return None if margins is None else cls(margins)

    def at(self, place: int, predicted: Array, x: Array | None) -> Array:
        """Return the margins [m] of the level `PERCENTS[place]`, for predictions [m] of the inputs
        x [m, at least inputs]. Without x, they are those of a usual row with each prediction."""
        if self.bands is None:
            return np.full(len(predicted), float(self.margins[place]))
        margins = along(predicted, self.bands[:, 0], self.bands[:, 1 + place])
        if self.slopes is not None and x is not None:
            used = np.flatnonzero(self.slopes)
            margins *= np.exp(x[:, used].clip(-REACH, REACH) @ self.slopes[used].astype(float))
        return margins

    def tensors(self) -> dict[str, Array]:
        """Return its arrays by name."""
        return {name: array for name, array in vars(self).items() if array is not None}

    @classmethod
    def of(cls, tensors: Mapping[str, Array], shape: tuple[int, ...]) -> Self | None:
        """Return the margins of some `tensors`, None if there are none. Raises ValueError unless
        they fit inputs of the `shape`."""
        if "margins" not in tensors:
            return None
        margins, bands, slopes = tensors["margins"], tensors.get("bands"), tensors.get("slopes")
        if margins.ndim != 1 or not (margins >= 0).all():
            raise ValueError("margins that are no distances")
        if bands is not None:
            has_shape = bands.ndim == 2 and len(bands) and bands.shape[1] > len(margins)
            if not (has_shape and np.isfinite(bands).all() and (bands[:, 1:] >= 0).all()):
                raise ValueError("bands of margins that are no distances")
        if slopes is not None and not (slopes.shape == shape and np.abs(slopes).sum() < 100):
            raise ValueError("margins for other inputs")
        return cls(margins, bands, slopes)


def along(predicted: Array, centres: Array, values: Array) -> Array:
    """Return the line through `values` [b] at the rising `centres` [b], at predictions [m]. Beyond
    the last centre it goes on as it rises from the first, since the errors of a long tail do."""
    found: Array = np.interp(predicted, centres, values)
    if centres[-1] > centres[0] and values[-1] > values[0]:
        slope = float(values[-1] - values[0]) / float(centres[-1] - centres[0])
        found += slope * (predicted - centres[-1]).clip(0)
    return found


def blended(errors: Mapping[str, Array], weights: Mapping[str, float]) -> Array:
    """Return the errors [m] of the weighted mean of those models that have `errors` [m, 1]."""
    if not (names := sorted(errors.keys() & weights.keys())):
        return np.empty(0)
    found: Array = np.average([errors[n][:, 0] for n in names], 0, [weights[n] for n in names])
    return found


def margins_of(errors: Array) -> Array | None:
    """Return the margins [p] of the first p `PERCENTS`, as many as the errors [m] can tell; None if
    they tell none.

    A new error is below the k-th smallest of m with probability k / (m + 1). [choice] Between two
    ranks the margin is interpolated. Rounding up would make a small site's intervals too wide.
    """
    percents = PERCENTS[PERCENTS * (len(errors) + 1) <= 100 * len(errors)]
    if not len(percents) or not np.isfinite(errors).all():
        return None
    return np.asarray(np.percentile(np.abs(errors), percents, method="weibull"), np.float32)
