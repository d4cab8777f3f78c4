"""The report's intervals cover the truth at small sites, and are no wider than large ones need."""

from __future__ import annotations

import numpy as np
import pytest
from scipy import stats
from sklearn.metrics import roc_auc_score

from peer.views.report.confidence import auc, share

DRAWS = 300
LEAST_COVERED = stats.binom.ppf(0.01, DRAWS, 0.95)
"""An interval that covers 95 % falls below this count for one seed in a hundred."""


@pytest.mark.parametrize(
    ("ill", "well", "distance", "spread", "visits"),
    [
        pytest.param(3, 40, 1.0, 1.0, 1, id="few positives"),
        pytest.param(8, 10, 3.5, 1.0, 1, id="mostly an area of 1"),
        pytest.param(5, 40, 2.0, 3.0, 1, id="positives that vary more"),
        pytest.param(10, 20, 1.5, 1.0, 8, id="many rows of one subject"),
    ],
)
def test_coverage(ill: int, well: int, distance: float, spread: float, visits: int) -> None:
    rng = np.random.default_rng(0)
    area = stats.norm.cdf(distance / np.hypot(1, spread))
    sensitivity = stats.norm.sf((1 - distance) / spread)
    specificity = stats.norm.cdf(1)
    covered = np.zeros(3)
    for _ in range(DRAWS):
        unit = np.repeat(np.arange(ill + well), rng.geometric(1 / visits, ill + well))
        truth = unit < ill
        noise = 0.8 * rng.normal(size=ill + well)[unit] + 0.6 * rng.normal(size=len(unit))
        scores = np.where(truth, distance + spread * noise, noise)
        found = (
            auc(truth, scores, unit),
            share(scores[truth] > 1, unit[truth]),
            share(scores[~truth] <= 1, unit[~truth]),
        )
        wanted = (area, sensitivity, specificity)
        covered += [own.low <= true <= own.high for own, true in zip(found, wanted, strict=True)]
    assert covered.min() >= LEAST_COVERED


@pytest.mark.parametrize("right", [0, 1, 7, 12])
def test_independent_rows_get_the_exact_interval(right: int) -> None:
    found = share(np.arange(12) < right, np.arange(12))
    assert found == pytest.approx((right / 12, *stats.binomtest(right, 12).proportion_ci()))


def test_copies_of_a_row_tell_nothing_new() -> None:
    truth = np.arange(20) % 3 == 0
    scores = np.random.default_rng(0).normal(truth)
    unit = np.arange(20)
    copies = [np.repeat(own, 5) for own in (truth, scores, unit)]
    assert auc(*copies) == pytest.approx(auc(truth, scores, unit))
    assert share(copies[0], copies[2]) == pytest.approx(share(truth, unit))


def test_a_large_site_gets_the_area_with_ties_and_a_narrow_interval() -> None:
    truth = np.arange(2000) % 2 == 0
    scores = np.random.default_rng(0).normal(truth).round()
    found = auc(truth, scores, np.arange(2000))
    assert found.value == pytest.approx(roc_auc_score(truth, scores))
    assert found.high - found.low < 0.05


def test_a_perfect_order_of_few_rows_proves_little_and_one_class_nothing() -> None:
    rows = np.arange(10)
    value, low, high = auc(rows >= 7, rows, rows)
    assert value == high == 1
    assert low < 0.6
    assert auc(rows >= 0, rows, rows) is None
    assert share(np.zeros(0, bool), rows[:0]) is None
