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
_FEW = 19
"""[choice] Fewer validation rows tell less than the folds of other models do."""
_BAND_ROWS, _MOST_BANDS = 40, 6
"""[choice] The predictions are cut into bands of at least so many rows, each with its margins."""
_CHANCE = 0.002
"""[choice] The width follows a prediction or an input if chance explains that less often."""
_LEAST_SCORE = 2.5
"""[choice] Standard errors by which an input must also raise the mean size of the errors."""
_MOST_SLOPES, _REACH = 2, 3.0
"""[choice] So many inputs may widen an interval, each up to so many standard deviations."""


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

    @classmethod
    def fitted(cls, errors: Array, predicted: Array, x: Array) -> Self | None:
        """Return the margins of held-out `errors` [m], which came of these predictions [m] and
        inputs [m, inputs]; None if they are too few."""
        margins = margins_of(errors)
        if margins is None or len(errors) < _BAND_ROWS:
            return cls.alike(errors)
        sizes = np.abs(errors)
        count = int(np.clip(len(errors) // _BAND_ROWS, 2, _MOST_BANDS))
        bands = np.array_split(np.argsort(predicted, kind="stable"), count)
        if not _differ([sizes[band] for band in bands]):
            bands = [np.arange(len(errors))]
        centres = np.array([predicted[band].mean() for band in bands])
        spreads = np.array([sizes[band].mean() for band in bands]).clip(1e-3 * sizes.mean() + 1e-30)
        # In a long tail, a few rows make a band's mean. Relative errors let all of them count.
        relative = sizes / _along(predicted, centres, spreads)
        spreads *= np.array([relative[band].mean() for band in bands]).clip(0.5, 2)
        relative = sizes / _along(predicted, centres, spreads)
        slopes = _slopes_of(relative, x)
        if slopes is None and len(bands) == 1:
            return cls(margins)
        if slopes is not None:
            relative /= np.exp(x.clip(-_REACH, _REACH) @ slopes)

        percents = PERCENTS[: len(margins)]
        overall = np.percentile(relative, percents, method="weibull")
        table = []
        for band, centre, spread in zip(bands, centres, spreads, strict=True):
            own = np.percentile(relative[band], percents, method="weibull")
            # A band's few rows often miss the large errors that the others have shown.
            table.append([centre, *(spread * np.maximum(own, overall))])
        found = np.array(table, np.float32)
        if spreads[-1] > spreads[0]:
            # [choice] The last band is extrapolated, so its margins get a standard error more.
            found[-1, 1:] *= 1 + 0.75 / np.sqrt(len(bands[-1]))
        return cls(margins, found, slopes)

    def at(self, place: int, predicted: Array, x: Array | None) -> Array:
        """Return the margins [m] of the level `PERCENTS[place]`, for predictions [m] of the inputs
        x [m, at least inputs]. Without x, they are those of a usual row with each prediction."""
        if self.bands is None:
            return np.full(len(predicted), float(self.margins[place]))
        margins = _along(predicted, self.bands[:, 0], self.bands[:, 1 + place])
        if self.slopes is not None and x is not None:
            used = np.flatnonzero(self.slopes)
            margins *= np.exp(x[:, used].clip(-_REACH, _REACH) @ self.slopes[used].astype(float))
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


def _along(predicted: Array, centres: Array, values: Array) -> Array:
    """Return the line through `values` [b] at the rising `centres` [b], at predictions [m]. Beyond
    the last centre it goes on as it rises from the first, since the errors of a long tail do."""
    found: Array = np.interp(predicted, centres, values)
    if centres[-1] > centres[0] and values[-1] > values[0]:
        slope = float(values[-1] - values[0]) / float(centres[-1] - centres[0])
        found += slope * (predicted - centres[-1]).clip(0)
    return found


def _differ(sizes: list[Array]) -> bool:
    """Tell whether the sizes of errors differ between bands, by the test of Kruskal and Wallis."""
    from scipy.stats import kruskal

    return bool(np.ptp(np.concatenate(sizes))) and bool(kruskal(*sizes).pvalue < 5 * _CHANCE)


def _slopes_of(relative: Array, x: Array) -> Array | None:
    """Return by how much each input [inputs] raises the logarithm of the `relative` sizes [m] of
    errors; None if none does so beyond chance. The inputs x are [m, inputs]."""
    from scipy.special import ndtri

    x = x.clip(-_REACH, _REACH).astype(np.float64)
    centred = x - x.mean(axis=0)
    # An input that sets few rows apart cannot tell how wide their errors are.
    is_telling = (x != np.median(x, axis=0)).sum(axis=0) >= _BAND_ROWS / 4
    least = -ndtri(_CHANCE / 2 / x.shape[1])
    slopes = np.zeros(x.shape[1])

    def excess() -> Array:
        """Return by which share each error [m] is larger than the slopes so far explain."""
        rest = relative * np.exp(-np.einsum("mi,i->m", centred, slopes))
        return np.asarray(rest / (rest.mean() or 1.0) - 1)

    # This is a gamma regression. Its own score test is weak, so the sizes' square roots choose.
    for _ in range(_MOST_SLOPES):
        roots = np.sqrt(excess() + 1)
        deviations = np.sqrt(np.square(centred).sum(axis=0)) * roots.std() + 1e-12
        scores = is_telling * np.abs(np.einsum("mi,m->i", centred, roots)) / deviations
        best = int(scores.argmax())
        terms = centred[:, best] * excess()
        if scores[best] < least or terms.sum() ** 2 < _LEAST_SCORE**2 * np.square(terms).sum():
            break
        for _ in range(5):
            step = (centred[:, best] * excess()).sum() / np.square(centred[:, best]).sum()
            slopes[best] += np.clip(step, -1, 1)
    return slopes.astype(np.float32) if slopes.any() else None


def blended(errors: Mapping[str, Array], weights: Mapping[str, float]) -> Array:
    """Return the errors [m] of the weighted mean of those models that have `errors` [m, 1]."""
    if not (names := sorted(errors.keys() & weights.keys())):
        return np.empty(0)
    found: Array = np.average([errors[n][:, 0] for n in names], 0, [weights[n] for n in names])
    return found


def held_out_errors(
    validated: Array, on_folds: Mapping[str, Array], weights: Mapping[str, float]
) -> Array:
    """Return the errors [m] that stand for those of a blend, whose parts have these `weights`.

    The whole blend is `validated` on a fifth of the rows, which are a handful at a small site. All
    parts but the networks also have errors `on_folds` [m, 1], which are of all rows. [choice] These
    count, unless the networks have most of the weight.
    """
    share = sum(weights.get(name, 0.0) for name in on_folds)
    if not on_folds or (share < 0.5 and len(validated) >= _FEW):
        return validated
    return blended(on_folds, weights if share else dict.fromkeys(on_folds, 1.0))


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
