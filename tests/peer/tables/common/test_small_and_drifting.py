"""What adaptive plans do for very small sites, and for rows in time."""

import numpy as np
import pytest

from peer.data.dataset.partition import PeerData
from peer.learning.blend.estimator import scores_of
from peer.learning.blend.summary import ON_FOLDS, ErrorSummary, summarise
from peer.learning.blend.weighing.weights import fold_weights
from peer.plan.tables.common import LEAST_SHARED
from peer.tables.common.site.short_series import towards_plain_mean
from peer.tables.models.estimators import fit_forest, fit_linear
from tests.support.summed import summed_plan


def test_a_site_of_fourteen_rows_has_enough_validation_rows_to_share_its_errors():
    assert summed_plan().validation(14) == 2
    assert summed_plan(adaptive=True).validation(14) == LEAST_SHARED


def test_a_site_of_fourteen_rows_mixes_models_that_are_as_good():
    errors = np.sqrt(7) * np.eye(14)[:4, :, None]
    summary = summarise(dict(zip(ON_FOLDS, errors, strict=False)))
    assert fold_weights(summary, None).keys() == {*ON_FOLDS[2:4]}
    assert fold_weights(summary, None, adaptive=True).keys() == {*ON_FOLDS[:4]}


def test_a_label_that_drifts_is_not_explained_by_smooth_columns():
    def error(seed, adaptive):
        walks = np.random.default_rng(seed).normal(size=(40, 7)).cumsum(axis=0)
        # The columns are smooth, as a population is, and so nearly collinear.
        walks[:, 1:] = walks[:, 1:].cumsum(axis=0)
        walks = ((walks - walks[:28].mean(axis=0)) / walks[:28].std(axis=0)).astype(np.float32)
        x = walks[:, 1:]
        y = walks[:, 0]
        data = PeerData(x[:28], y[:28], x[28:], y[28:], 1, (6,), in_time=True)
        model = fit_linear(summed_plan(adaptive=adaptive), 0, data)
        return np.square(scores_of(model, x[28:])[:, 0] - y[28:]).mean()

    forward, by_one_row = (sum(error(seed, kind) for seed in range(60)) for kind in (True, False))
    assert forward < 0.95 * by_one_row


def test_a_forest_of_two_among_three_classes_gives_each_its_column():
    x = np.arange(20, dtype=np.float32)[:, None]
    y = np.repeat([2, 0], 10)
    plan = summed_plan(adaptive=True, task={"kind": "classification"})
    forest = fit_forest(plan, 0, PeerData(x, y, x, y, 3, (1,)), 5)
    assert np.array_equal(scores_of(forest, x), np.eye(3)[y])


@pytest.mark.parametrize(
    ("rows", "personal", "expected"),
    [
        (20, (1, 1), ["linear", "trees", "personal-linear", "personal-trees"]),
        (20, (1, 3), ["linear", "trees", "personal-linear"]),
        (20, (3, 3), []),
        (100, (1, 1), []),
    ],
)
def test_a_short_series_leans_towards_the_mean_of_the_models_that_fit(rows, personal, expected):
    names = ["linear", "trees", "personal-linear", "personal-trees"]
    folds = ErrorSummary.of(names, rows, np.diag([1.0, 1.0, *personal]) / 2)
    shares = towards_plain_mean({"network": 1.0}, folds)
    assert shares.pop("network") == (0.5 if expected else 1.0)
    assert shares == {name: 0.5 / len(expected) for name in expected}
