"""Prediction intervals whose width follows the prediction and the inputs of a table's row."""

from __future__ import annotations

from collections.abc import Mapping

import numpy as np

from peer.data.dataset.dataset import Array
from peer.learning.blend.margins import PERCENTS, REACH, Margins, along, blended, margins_of

_FEW = 19
"""[choice] Fewer validation rows tell less than the folds of other models do."""
_BAND_ROWS, _MOST_BANDS = 40, 6
"""[choice] The predictions are cut into bands of at least so many rows, each with its margins."""
_CHANCE = 0.002
"""[choice] The width follows a prediction or an input if chance explains that less often."""
_LEAST_SCORE = 2.5
"""[choice] Standard errors by which an input must also raise the mean size of the errors."""
_MOST_SLOPES = 2
"""[choice] So many inputs may widen an interval."""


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


def fitted_margins(errors: Array, predicted: Array, x: Array) -> Margins | None:
    """Return the margins of held-out `errors` [m], which came of these predictions [m] and
    inputs [m, inputs]; None if they are too few."""
    margins = margins_of(errors)
    if margins is None or len(errors) < _BAND_ROWS:
        return Margins.alike(errors)
    sizes = np.abs(errors)
    count = int(np.clip(len(errors) // _BAND_ROWS, 2, _MOST_BANDS))
    bands = np.array_split(np.argsort(predicted, kind="stable"), count)
    if not _differ([sizes[band] for band in bands]):
        bands = [np.arange(len(errors))]
    centres = np.array([predicted[band].mean() for band in bands])
    spreads = np.array([sizes[band].mean() for band in bands]).clip(1e-3 * sizes.mean() + 1e-30)
    # In a long tail, a few rows make a band's mean. Relative errors let all of them count.
    relative = sizes / along(predicted, centres, spreads)
    spreads *= np.array([relative[band].mean() for band in bands]).clip(0.5, 2)
    relative = sizes / along(predicted, centres, spreads)
    slopes = _slopes_of(relative, x)
    if slopes is None and len(bands) == 1:
        return Margins(margins)
    if slopes is not None:
        relative /= np.exp(x.clip(-REACH, REACH) @ slopes)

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
    return Margins(margins, found, slopes)


def _differ(sizes: list[Array]) -> bool:
    """Tell whether the sizes of errors differ between bands, by the test of Kruskal and Wallis."""
    from scipy.stats import kruskal

    return bool(np.ptp(np.concatenate(sizes))) and bool(kruskal(*sizes).pvalue < 5 * _CHANCE)


def _slopes_of(relative: Array, x: Array) -> Array | None:
    """Return by how much each input [inputs] raises the logarithm of the `relative` sizes [m] of
    errors; None if none does so beyond chance. The inputs x are [m, inputs]."""
    from scipy.special import ndtri

    x = x.clip(-REACH, REACH).astype(np.float64)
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
