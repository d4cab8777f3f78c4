"""Where a circle of sites parts in two, found without showing any site's gradient.

CFL's server compares the cosines of all gradients. Here a few steps of power iteration give the
direction in which the sites' unit vectors differ most, and each site finds its own position along
it. A histogram without names then shows where to cut.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import NamedTuple

import numpy as np

from peer.masking.requests import Numbers, Program
from peer.plan.tables.common import LEAST_MEMBERS
from peer.tables.common.groups.circle import Draws, product, total_of
from peer.tables.common.groups.gradients import Gradients, SiteGradients

_SHARPNESS = (0.5,) * 5 + (1.0, 1.5, 2.0, 2.0, 2.0)
"""[choice] In each step of the iteration, a site weighs its vector by tanh(sharpness x position).
The last steps turn the direction towards a gap, where several directions are equally strong."""
_OWN_SHARE = 0.7
"""[choice] A site takes so much of its own part out of a direction, or its noise would confirm its
position. If it took out all, a few sites would swap their sides in every step."""
_EDGES = np.linspace(-2.5, 2.5, 31)
"""Between the bins of the histogram, in deviations of the positions."""
_GAP_BONUS = 0.03
"""[choice] Each empty bin at a cut counts as so much separation."""

_Selection = Numbers | slice
_Profile = Callable[[SiteGradients, _Selection], Numbers]
"""Returns a vector of some of a site's rows, of length 1 at most."""
_ALL = slice(None)


class Cut(NamedTuple):
    """A way to part a circle. Its figures come of totals, so all members judge it alike.

    Attributes:
        sides: 0 or 1 by member, for the sites that this program has.
        unsure: those of these members that lie near the other side.
        separation: the share of the positions' variance that lies between the two sides.
        noise: the share of that variance which is due to the chance of the sites' rows.
        evidence: the standard errors by which a site's gradient bears out its position, in the
            mean. Where the gradients have chosen the direction, chance gives about 1.2.
        z: the same over all sites; about standard normal if the gradients have not chosen it.
        strength: the size of the residuals that the cut explains, in the unit of the scores.
        convinced: on the side with fewer of them, the sites whose own gradient speaks for it.
    """

    sides: dict[int, int]
    unsure: set[int]
    separation: float
    noise: float
    evidence: float
    z: float
    strength: float
    convinced: int


class _Position(NamedTuple):
    """A site's `place` along a direction, and how far its rows' chance may have moved that."""

    place: float
    error: float


def cut_by_gradients(gradients: Gradients, draws: Draws) -> Program[Cut | None]:
    """Return the cut along which the gradients differ most; None if a side has under three."""
    positions = yield from _positions(gradients, _gradient, gradients.size, draws)
    return (yield from _cut(gradients, positions, draws))


def cut_by_inputs(gradients: Gradients, draws: Draws) -> Program[Cut | None]:
    """Return the cut along which the correlations of the inputs differ most, if there is one.

    Where sites measure in different ways, these place a small site far more surely than its
    gradient does.
    """
    if gradients.graded < 2:
        return None
    size = gradients.graded * (gradients.graded + 1) // 2
    positions = yield from _positions(gradients, _correlations, size, draws)
    return (yield from _cut(gradients, positions, draws))


def _length(vector: Numbers) -> float:
    return float(np.sqrt(np.square(vector).sum())) + 1e-9


def _gradient(site: SiteGradients, rows: _Selection) -> Numbers:
    gradient = product(site.terms[rows].T, site.residuals[rows]).ravel()
    return gradient / _length(gradient)


def _correlations(site: SiteGradients, rows: _Selection) -> Numbers:
    inputs = site.inputs[rows]
    products = product(inputs.T, inputs)
    return np.asarray(products[np.tri(len(products), dtype=bool)] / _length(products))


def _drawn(site: SiteGradients, profile: _Profile, draws: Draws) -> Numbers:
    """Return a profile of other rows each time, so that no two totals have the same part."""
    return profile(site, draws.rows_of(site.member, len(site.fold)))


def _positions(
    gradients: Gradients, profile: _Profile, size: int, draws: Draws
) -> Program[list[_Position]]:
    """Return each site's standardised position along the leading direction of the profiles."""
    sites = gradients.sites
    total = yield from total_of((_drawn(site, profile, draws) for site in sites), size)
    mean = total / gradients.members
    # Each site has its deviation from the mean, and the difference between two halves of its rows.
    deviations = np.zeros((len(sites), size))
    halves = np.zeros((len(sites), size))
    for at, site in enumerate(sites):
        deviation = profile(site, _ALL) - mean
        difference = profile(site, slice(0, None, 2)) - profile(site, slice(1, None, 2))
        deviations[at] = deviation / _length(deviation)
        halves[at] = difference / _length(deviation) / 2

    def along(directions: Numbers) -> Program[list[_Position]]:
        places = (deviations * directions).sum(axis=1)
        errors = (halves * directions).sum(axis=1)
        totals = yield from total_of(np.column_stack([places, places**2]), 2)
        centre, mean_square = totals / gradients.members
        spread = math.sqrt(max(mean_square - centre**2, 1e-6))
        return [*map(_Position, ((places - centre) / spread).tolist(), (errors / spread).tolist())]

    positions = yield from along(draws.shared().standard_normal(size))
    for sharpness in _SHARPNESS:
        parts = np.zeros((len(sites), size))
        for at, (site, position) in enumerate(zip(sites, positions, strict=True)):
            deviation = _drawn(site, profile, draws) - mean
            parts[at] = math.tanh(sharpness * position.place) * deviation / _length(deviation)
        direction = yield from total_of(parts, size)
        positions = yield from along(direction - _OWN_SHARE * parts)
    return positions


def _threshold(histogram: Numbers, count: int) -> tuple[int, float] | None:
    """Return the last bin below the best cut of so many sites, and `Cut.separation`; None if the
    best one leaves under three on a side."""
    bins = np.flatnonzero(histogram > 0)
    is_possible = histogram.min() >= 0 and histogram.sum() == count and not (histogram % 1).any()
    if len(bins) < 2 or not is_possible:
        return None
    sites = histogram[bins]
    centres = bins - (sites * bins).sum() / count
    below = sites.cumsum()[:-1]
    between = np.square((sites * centres).cumsum()[:-1]) * count / (below * (count - below))
    separations = between / (sites * centres**2).sum()
    # Of three groups in a row, the variance alone would as soon halve the middle one.
    best = int((separations + _GAP_BONUS * np.diff(bins)).argmax())
    if not LEAST_MEMBERS <= below[best] <= count - LEAST_MEMBERS:
        return None
    return int(bins[best]), float(separations[best])


def _bins_between(histogram: Numbers, last: int) -> Numbers:
    """Return which bins [bins] lie on the middle half of the way between the means of two sides,
    of which the lower ends with the bin `last`."""
    bins = np.arange(len(histogram))
    lower = np.average(bins, weights=histogram * (bins <= last))
    upper = np.average(bins, weights=histogram * (bins > last))
    return np.asarray(np.abs(bins - (lower + upper) / 2) <= (upper - lower) / 4)


def _cut(gradients: Gradients, positions: list[_Position], draws: Draws) -> Program[Cut | None]:
    """Cut the sites by their positions, and ask the gradients about it."""
    count = gradients.members
    bins = np.searchsorted(_EDGES, [position.place for position in positions])
    histogram = yield from total_of(np.eye(len(_EDGES) + 1)[bins], len(_EDGES) + 1)
    if (found := _threshold(histogram, count)) is None:
        return None
    last, separation = found

    placed = list(zip(gradients.sites, positions, strict=True))
    sides = {site.member: int(at > last) for site, at in zip(gradients.sites, bins, strict=True)}
    parts = [math.tanh(own.place) * _drawn(site, _gradient, draws) for site, own in placed]
    contrast = yield from total_of(parts, gradients.size)
    told = (
        _testimony(site, position, sides[site.member], contrast - part)
        for (site, position), part in zip(placed, parts, strict=True)
    )
    totals = _Testimony(*(yield from total_of(told, len(_Testimony._fields))).tolist())
    scatter = totals.squared_evidence - totals.evidence**2 / count
    is_between = _bins_between(histogram, last)
    return Cut(
        sides,
        unsure={member for member, at in zip(sides, bins, strict=True) if is_between[at]},
        separation=separation,
        noise=totals.noise / count,
        evidence=totals.evidence / count,
        # Each pair of sites enters the evidence twice, which doubles its variance.
        z=totals.evidence / math.sqrt(2 * max(count, scatter)),
        strength=totals.strength / count,
        convinced=int(min(totals.convinced_below, totals.convinced_above)),
    )


class _Testimony(NamedTuple):
    """One site's share of the figures of a `Cut`, or their total."""

    noise: float
    evidence: float
    squared_evidence: float
    strength: float
    convinced_below: float
    convinced_above: float


def _testimony(site: SiteGradients, position: _Position, side: int, others: Numbers) -> _Testimony:
    """Return how a site's residuals follow the contrast [size] of the `others`' gradients."""
    expected = product(site.terms, others.reshape(site.terms.shape[1], -1))
    by_row = (expected * site.residuals).sum(axis=1)
    score = by_row.sum() / _length(by_row)
    return _Testimony(
        noise=position.error**2,
        evidence=position.place * score,
        squared_evidence=(position.place * score) ** 2,
        strength=position.place * by_row.sum() / _length(expected) / math.sqrt(len(by_row)),
        convinced_below=float(side == 0 and score < -1),
        convinced_above=float(side == 1 and score > 1),
    )
