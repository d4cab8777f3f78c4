"""The models from sums learn what pooled ones learn, and survive false totals."""

import numpy as np
import pytest
from sklearn.ensemble import HistGradientBoostingRegressor
from sklearn.linear_model import LogisticRegression, Ridge

from peer.data.dataset.partition import PeerData
from peer.learning.blend.estimator import scores_of
from peer.learning.training.folds import fold_of_each
from peer.masking.requests import Regrouped, Sum
from peer.masking.requests import in_one_place as fitted
from peer.plan import Plan
from peer.rounds.program import resume
from peer.tables.common.common import Common, common_models
from peer.tables.common.personal import linear_forms, tree_forms
from peer.tables.common.rows import Rows
from peer.tables.common.site.summed import estimator_of
from peer.tables.models.estimators import fit_forest
from tests.support.summed import rule, site


def program_of(sites, serial=1):
    return common_models(sites, 0, tuple(own.member for own in sites), serial)


def pooled(sites):
    return np.vstack([own.x for own in sites]), np.concatenate([own.y for own in sites])


def error(form, new):
    scores = scores_of(estimator_of(form, new.classes), new.x)
    truth = new.y[:, None] if new.classes == 1 else np.eye(new.classes)[new.y]
    return np.square(scores - truth).sum(axis=1).mean()


@pytest.fixture(scope="module")
def numbers():
    sites = [site(j, 150) for j in range(6)]
    return sites, fitted(program_of(sites))


def test_trees_find_thresholds_that_no_site_finds_alone(numbers):
    (sites, common), new = numbers, site(99, 3000)
    rival = HistGradientBoostingRegressor().fit(sites[0].x, sites[0].y).predict(new.x)
    assert error(common.trees, new) < 0.5 * np.square(rival - new.y).mean()
    assert error(common.trees, new) < 0.15 * error(common.linear, new)


@pytest.mark.parametrize("classes", [1, 2, 3])
def test_the_linear_model_is_as_good_as_the_pooled_one(classes):
    sites = [site(j, 200, classes)._replace(pretrained=True) for j in range(4)]
    common, new = fitted(program_of(sites)), site(99, 3000, classes)
    if classes == 1:
        errors = Ridge().fit(*pooled(sites)).predict(new.x)[:, None] - new.y[:, None]
    else:
        errors = LogisticRegression().fit(*pooled(sites)).predict_proba(new.x)
        errors -= np.eye(classes)[new.y]
    assert common.trees is None
    assert error(common.linear, new) < 1.02 * np.square(errors).sum(axis=1).mean()


def test_the_level_of_a_site_does_not_bend_the_common_slopes():
    sites = [site(j, 100, shift=j - 2.0) for j in range(5)]
    # The last input only tells the sites apart, and says nothing within one.
    sites = [own._replace(x=own.x + np.float32([0, 0, 0, own.member - 2])) for own in sites]
    assert Ridge().fit(*pooled(sites)).coef_[3] > 0.6
    assert abs(fitted(program_of(sites)).linear[:, 0, 3].mean()) < 0.25


def test_a_late_site_gets_its_level_and_its_own_rule(numbers):
    def unlike(own):
        return own._replace(y=own.y + 1 - 0.5 * own.x[:, 2])

    common, rows, new = numbers[1], Rows([unlike(site(7, 200))], [7], 0, 0), unlike(site(99, 3000))
    for given, forms in (
        (common.linear, linear_forms(rows, common.linear)),
        (common.trees, tree_forms(rows, common.trees)),
    ):
        assert error(forms[1], new) + 0.1 < error(forms[0], new) < error(given, new) - 0.8


def test_a_fold_has_not_seen_its_rows():
    def noise(own):
        return own._replace(y=np.float32(rule(own.x) + np.random.default_rng(0).normal(size=100)))

    sites = [noise(site(j, 100)) for j in range(4)]
    trees, (x, y) = fitted(program_of(sites)).trees, pooled(sites)
    squares = [
        np.square(scores_of(estimator_of(trees, 1, slice(k, k + 1)), x)[:, 0] - y) for k in range(5)
    ]
    held = np.arange(400) % 5 == np.arange(5)[:, None]
    least = np.square(y - rule(x)).mean()
    assert np.mean(squares, where=held) > least > np.mean(squares, where=~held)


def after_counts(program, answer=None):
    """Return a site's next question after the count of its inputs, which three sites have."""
    return program.send(Sum(3 * program.send(answer).small))


@pytest.mark.parametrize("step", [0, 1, 25])
def test_no_question_is_put_again_to_a_list_that_differs_by_one(step):
    """Otherwise a member's answers before and after the dropout would be the same."""
    program = common_models([site(0, 200)], 0, (0, 1, 2, 3), 1)
    first = after_counts(program)
    for _ in range(step):
        first = program.send(first)
    second = after_counts(program, Regrouped((0, 1, 2)))
    before, after = (np.concatenate(own) for own in (first, second))
    assert (before != after)[before != 0].mean() > 0.8


def test_another_fit_or_another_secret_draws_other_rows():
    usual, other = (
        after_counts(program_of([site(0)._replace(secret=own)])).large for own in (1, 2)
    )
    assert (usual != other).mean() > 0.8
    first, second = (after_counts(program_of([site(0)], serial)).large for serial in (1, 2))
    assert (first != second).mean() > 0.8


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("classes", [1, 2, 3])
@pytest.mark.parametrize("first", [0, 3, 22, 36])
def test_any_totals_give_models_that_can_be_stored(classes, first):
    rng, program = (
        np.random.default_rng(first),
        program_of([site(j, 40, classes) for j in range(3)]),
    )
    request, step = next(program), 0
    while isinstance(request, Sum):
        if (step := step + 1) > first:
            small, large = (rng.integers(-1, 2, len(own)) for own in request)
            request = Sum(small * (2**31 - 1), large * 2**51)
        request = resume(program, request)
    assert Common.of(request.tensors(), 4, classes).members == (0, 1, 2)


@pytest.mark.parametrize(
    "change",
    [
        lambda own: {"feature": own["feature"] + np.int16(4)},
        lambda own: {"values": own["values"] * np.float32("nan")},
        lambda own: {"values": own["values"][1:]},
        lambda own: {"linear": own["linear"].astype(np.float64)},
        lambda own: {"fit": own["fit"][:3]},
        lambda own: {"feature": np.zeros((), np.int16)},
        lambda own: {"more": own["fit"]},
    ],
)
def test_false_common_models_are_refused(numbers, change):
    tensors = numbers[1].tensors()
    np.testing.assert_equal(Common.of(tensors, 4, 1).tensors(), tensors)
    with pytest.raises(ValueError, match="common models"):
        Common.of(tensors | change(tensors), 4, 1)


def data_of(own, **ties):
    return PeerData(own.x, own.y, own.x[:0], own.y[:0], own.classes, (4,), **ties)


def test_folds_follow_subjects_and_time_and_stay_when_rows_are_appended():
    def folds(index, rows, **ties):
        return fold_of_each(Plan(n=2), index, data_of(site(0, rows), **ties), 5)

    subjects = np.arange(60) // 3 + 1000
    by_subject = folds(0, 60, train_unit=subjects)
    assert (np.ptp(by_subject.reshape(-1, 3), axis=1) == 0).all()
    assert len({*folds(0, 600, train_unit=np.arange(600) // 3)}) == 5
    np.testing.assert_array_equal(folds(1, 30, train_unit=subjects[30:]), by_subject[30:])
    np.testing.assert_array_equal(folds(0, 60, in_time=True), np.arange(60) // 12)
    np.testing.assert_array_equal(folds(0, 73)[:60], folds(0, 60))
    assert [*np.bincount(folds(0, 60))] == [12] * 5


@pytest.mark.parametrize("classes", [1, 3])
def test_own_trees_of_20000_rows_are_small(classes):
    own = site(0, 20_000, classes)
    own = own._replace(y=np.random.default_rng(0).permutation(own.y))  # the largest trees
    assert sum(part.nbytes for part in fit_forest(Plan(n=2), 0, data_of(own))) < 6e6
