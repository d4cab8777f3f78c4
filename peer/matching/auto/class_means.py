"""The profiles of some sites on one scale, and how likely it is that sites share their class means.

The features are whitened by the covariance within the classes, pooled over the sites. The mean of
n samples then has a noise of 1 / n in each direction. Only those directions are kept in which the
means vary by more than that.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

import numpy as np

from peer.base.profile import MOST_CLASSES, Profile, Values, layer_scales
from peer.matching.auto.borders import UNMATCHED, Renaming

_RIDGE: Final = 0.1
"""[choice] The share of a layer's mean variance that whitening adds in each direction."""
_MOST_VARIANCE: Final = 3.0
"""[choice] No site's covariance counts as more than so many times the median site's."""
_SCALES: Final = np.array([0.0, 0.03, 0.25, 2.0])
"""[choice] A group's class may deviate not at all, a little, or as far as another class lies. These
are the variances, as shares of that between classes. The data choose among them for each class."""
_FITS: Final = 8
"""Steps of the alternating fit of the classes' means and the sites' offsets."""
_EXPLAINED: Final = 0.75
"""[choice] Labels differ if renaming the classes explains this share of two groups' difference."""
_ODDS: Final = 1000.0
"""[choice] By how much a pair of classes must be more likely than each of its rivals. A wrong pair
spoils two classes in every round, while a missing one only shares less."""


class ClassMeans:
    """The whitened `means` [m, c, d] of m sites' profiles, and what each counts, `weights` [m, c].

    What a site adds to all of its classes is taken out, since a brighter camera is no conflict.
    """

    def __init__(self, profiles: Sequence[Profile], groups: Sequence[list[int]]) -> None:
        """The profiles have equal widths. A site's offset is taken from the others of its group
        among the `groups`, whose class means may be others than the common ones."""
        sites_of = Counter(c for profile in profiles for c in profile.classes)
        self.classes = sorted(c for c, _ in sites_of.most_common(MOST_CLASSES))
        counts = np.zeros((len(profiles), len(self.classes)))
        means = np.zeros((*counts.shape, sum(profiles[0].widths)))
        for site, profile in enumerate(profiles):
            _, places, own = np.intersect1d(self.classes, profile.classes, return_indices=True)
            counts[site, places] = profile.precisions[own]
            means[site, places] = profile.means[own]
        means = means @ _whitening(profiles)
        means -= np.tensordot(counts, means) / counts.sum()
        levelled = means.copy()
        for group in groups:
            levelled[group] -= _two_way_fit(means[group], counts[group])[1]
        common = (levelled * (counts / counts.sum(axis=0))[..., None]).sum(axis=0)
        directions, self._between = _telling_directions(levelled, counts)
        self.means = means @ directions
        self._deviations = (levelled - common) @ directions
        self.weights = counts / _overdispersion(self._deviations, counts)

    def log_odds(self, sites: list[int]) -> float:
        """Return how much more likely the means of some sites are if they have class means of their
        own, as a group, than if they have the common ones."""
        weights = self.weights[sites, :, None]
        sums = (weights * self._deviations[sites]).sum(axis=0)
        variances = _SCALES[:, None, None] * self._between
        gains = 1 + variances * weights.sum(axis=0)
        by_scale = (sums**2 * variances / gains - np.log(gains)).sum(axis=-1) / 2
        return float((np.logaddexp.reduce(by_scale, axis=0) - np.log(len(_SCALES))).sum())

    def renaming(
        self, ours: Sequence[int], theirs: Sequence[int], classes: int = 0
    ) -> Renaming | None:
        """Return how the sites `theirs` name the classes of the sites `ours`; None unless other
        names explain how the two groups differ. The task has so many `classes`, if that is known.

        [choice] If most classes keep their labels, so does one that is in doubt or in no profile.
        """
        from scipy.optimize import linear_sum_assignment  # it is large, and most fleets agree

        (a, a_weights), (b, b_weights) = self._of_group(ours), self._of_group(theirs)
        rows, columns = np.flatnonzero(a_weights), np.flatnonzero(b_weights)
        noise = 1 / a_weights[rows, None, None] + 1 / b_weights[None, columns, None]
        differences = a[rows, None] - b[None, columns]
        same = rows[:, None] == columns
        if not same.any():
            return None
        matched = linear_sum_assignment((differences**2 * self._between).sum(axis=-1))
        offset = np.average(differences[matched], axis=0, weights=1 / noise[matched][:, 0])
        squares = (differences - offset) ** 2
        apart = noise + 2 * self._between
        odds = (np.log(apart / noise) - squares / noise + squares / apart).sum(axis=-1) / 2
        matched = linear_sum_assignment(odds, maximize=True)
        keeps_most = 2 * same[matched].sum() >= len(matched[0])
        if keeps_most:
            odds += same * np.log(_ODDS)
            matched = linear_sum_assignment(odds, maximize=True)
        # Beyond their noise, with each direction weighed by how much it tells.
        telling = self._between / apart
        excess = ((squares / noise - 1) * telling).sum(axis=-1)
        error = np.sqrt(2 * (telling[matched] ** 2).sum())
        if excess[matched].sum() > (1 - _EXPLAINED) * excess[same].sum() + 2 * error:
            return None
        sure = _are_sure(odds, *matched)
        renaming = dict.fromkeys(self.classes, UNMATCHED)
        for row, column in zip(matched[0][sure], matched[1][sure], strict=True):
            renaming[self.classes[rows[row]]] = self.classes[columns[column]]
        if not keeps_most:
            renaming = dict.fromkeys(range(classes), UNMATCHED) | renaming
        renaming = {c: other for c, other in renaming.items() if c != other}
        return renaming if {*renaming.values()} - {UNMATCHED} else None

    def _of_group(self, sites: Sequence[int]) -> tuple[Values, Values]:
        """Return the class means [c, d] of some sites together, and their weights [c]."""
        weights = self.weights[[*sites]]
        return _two_way_fit(self.means[[*sites]], weights)[0], weights.sum(axis=0)


def _whitening(profiles: Sequence[Profile]) -> Values:
    """Return the map [d, d] after which no direction has a variance over 1 within a class."""
    covariances = np.stack([profile.covariance for profile in profiles])
    # One site with huge features must not decide how all others are measured.
    traces = np.trace(covariances, axis1=1, axis2=2).clip(1e-300)
    covariances *= (_MOST_VARIANCE * np.median(traces) / traces).clip(max=1)[:, None, None]
    pooled = np.average(covariances, axis=0, weights=[sum(own.counts) for own in profiles])
    scales = layer_scales(pooled.diagonal(), profiles[0].widths)
    variances, directions = np.linalg.eigh(pooled / scales / scales[:, None])
    return np.asarray(directions / scales[:, None] / np.sqrt(variances + _RIDGE))


def _two_way_fit(means: Values, weights: Values) -> tuple[Values, Values]:
    """Return the class means [c, d] and the sites' offsets [m, 1, d] whose sums fit `means`."""
    of_classes = (weights / weights.sum(axis=0).clip(1e-300))[..., None]
    of_sites = (weights / weights.sum(axis=1, keepdims=True).clip(1e-300))[..., None]
    offsets = np.zeros_like(means[:, :1])
    for _ in range(_FITS):
        common = ((means - offsets) * of_classes).sum(axis=0)
        offsets = ((means - common) * of_sites).sum(axis=1, keepdims=True)
    return common, offsets


def _telling_directions(centred: Values, counts: Values) -> tuple[Values, Values]:
    """Return the directions [width, d] in which the means vary by more than their noise, and the
    variances [d] of the true means in these."""
    scaled = (centred * np.sqrt(counts)[..., None])[counts > 0]
    variances, directions = np.linalg.eigh(scaled.T @ scaled / len(scaled))
    telling = variances > 1
    return directions[:, telling], (variances[telling] - 1) / counts[counts > 0].mean()


def _overdispersion(deviations: Values, counts: Values) -> float:
    """Return by which factor, at least 1, the usual site differs from its nearest one by more than
    noise. Real sites all differ, and only what stands out against that is a group."""
    nearest = []
    for site, (own, own_counts) in enumerate(zip(deviations, counts, strict=True)):
        weights = own_counts * counts / (own_counts + counts).clip(1)
        squares = (((own - deviations) ** 2).sum(axis=-1) * weights).sum(axis=1)
        terms = np.count_nonzero(weights, axis=1) * deviations.shape[-1]
        terms[site] = 0
        if terms.any():
            nearest.append((squares[terms > 0] / terms[terms > 0]).min())
    return max(1.0, float(np.median(nearest))) if nearest else 1.0


def _are_sure(odds: Values, rows: np.ndarray, columns: np.ndarray) -> np.ndarray:
    """Tell for each pair of an assignment whether it is far more likely than an exchange with any
    other pair, and than that the two classes have nothing to do with each other."""
    pairs = odds[np.ix_(rows, columns)]
    own = pairs.diagonal()
    leads = own + own[:, None] - pairs - pairs.T
    np.fill_diagonal(leads, np.inf)
    return np.asarray((leads.min(axis=1) > np.log(_ODDS)) & (own > 0))
