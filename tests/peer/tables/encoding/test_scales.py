"""Scales from sums over the sites."""

import numpy as np
import pytest

from peer.data.encoding.scales import encoding_of, names_of, site_values
from peer.data.encoding.summary import ColumnSummary, Moments, Summary, merge
from tests.support.summed import summed_plan

PLAN = summed_plan(share="sums")


def summaries(*moments, missing=()):
    return {
        i: Summary(columns=(ColumnSummary("x", "number", i in missing, own),), target=own)
        for i, own in enumerate(own and Moments(*own) for own in moments)
    }


@pytest.mark.parametrize("seed", range(20))
def test_scales_of_any_magnitude_are_those_of_the_mixture(seed):
    rng = np.random.default_rng(seed)
    unit, centre = 10 ** rng.uniform(-12, 12), rng.choice([0, -3, 2000, 1e5])
    sites = unit * np.c_[centre + rng.normal(size=6), rng.uniform(0.8, 1.2, 6)]
    found = encoding_of(summaries(*sites.tolist()), PLAN)
    deviation = np.sqrt(sites[:, 0].var() + np.square(sites[:, 1]).mean())
    for scale in (found.columns[0], found.target):
        assert scale.centre == pytest.approx(sites[:, 0].mean(), abs=0.02 * deviation)
        assert scale.scale == pytest.approx(deviation, rel=0.15)
    assert not found.columns[0].indicator


@pytest.mark.parametrize("seed", range(30))
def test_few_sites_get_the_exact_centre_and_a_rough_scale(seed):
    rng = np.random.default_rng(seed)
    count = rng.integers(3, 6)
    spread, factor = [(0.1, 1.15), (1, 1.5), (30, 2)][seed % 3]
    unit = 10 ** rng.uniform(-12, 12)
    means = unit * rng.normal(2000, spread, count)
    deviations = unit * rng.uniform(0.8, 1.2, count)
    found = encoding_of(summaries(*np.c_[means, deviations].tolist()), PLAN)
    exact = np.hypot(means - means.mean(), deviations).mean()
    for scale in (found.columns[0], found.target):
        assert scale.centre == pytest.approx(means.mean(), abs=0.02 * exact)
        assert 1 / factor < scale.scale / exact < factor


def test_a_site_in_another_unit_spoils_no_scale_and_gaps_are_marked():
    (column,) = encoding_of(
        summaries((5, 1), (5, 1), (5, 1), (5e3, 1e3), missing=[0, 1, 3]), PLAN
    ).columns
    assert (column.centre, column.scale, column.indicator) == (5, 1, True)


def test_a_constant_is_only_centred():
    for value in (0, 7.5):
        (column,) = encoding_of(summaries(*[(value, 0)] * 3), PLAN).columns
        assert (column.centre, column.scale) == (pytest.approx(value, abs=1e-6), 1)


def test_nobody_gives_to_a_sum_of_two_sites():
    sites = summaries((500, 1), (700, 1), None)
    names = merge({i: names_of(own) for i, own in sites.items()}, PLAN)
    counts = sum(site_values(own, names, []) for own in sites.values())
    assert not site_values(sites[0], names, [counts]).any()
    assert 100 < encoding_of(sites, PLAN).columns[0].scale < 3000


@pytest.mark.parametrize("moments", [(1.7e12, 3000), (1.7e9, 0.5), (7.5, 0), (1.7e12, 0)])
def test_an_adaptive_plan_sums_enough_digits_for_a_timestamp(moments):
    found = encoding_of(summaries(*[moments] * 3), summed_plan(share="sums", adaptive=True))
    assert (found.target.centre, found.target.scale) == (moments[0], moments[1] or 1)
