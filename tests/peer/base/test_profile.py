"""A profile tells the means of a site's classes, and no single sample."""

import numpy as np
import pytest

from peer.base.profile import FEWEST, MOST_CLASSES, WIDTH, profile_of, size_of

SEEDS = range(5)


def site(seed, counts=(20, 12, 9), width=6):
    labels = np.repeat(np.arange(len(counts)), counts)
    noise = np.random.default_rng(seed).normal(size=(len(labels), width))
    return np.float32(noise + labels[:, None]), labels


def assert_same(one, other):
    assert one[:-1] == other[:-1]
    assert np.array_equal(one.values, other.values)


def test_it_has_the_means_and_the_covariance_within_the_classes():
    x, y = site(0, (500, 500))
    profile = profile_of([x], y, 0)
    assert (profile.classes, profile.counts) == ((0, 1), (500, 500))
    assert profile.means == pytest.approx(np.array([x[:500].mean(0), x[500:].mean(0)]), abs=0.01)
    assert profile.covariance == pytest.approx(np.eye(6), abs=0.12)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_class_with_few_samples_adds_nothing(seed):
    x, y = site(seed, (20, 12, FEWEST - 1))
    assert_same(profile_of([x], y, 0), profile_of([x[y < 2]], y[y < 2], 0))


@pytest.mark.parametrize("seed", SEEDS)
def test_neither_copies_nor_one_subject_make_a_class_large(seed):
    x, y = site(seed, (20, 12, 30))
    without = profile_of([x[y < 2]], y[y < 2], 0)
    subjects = np.where(y < 2, np.arange(len(y)), 100 + np.arange(len(y)) % (FEWEST - 1))
    assert_same(profile_of([x], y, 0, subjects), without)
    x[y == 2] = x[-1]
    assert_same(profile_of([x], y, 0), without)


@pytest.mark.parametrize("width", [6, 3 * WIDTH])
@pytest.mark.parametrize("seed", SEEDS)
def test_a_feature_that_few_samples_have_leaves_no_trace(seed, width):
    x, y = site(seed, width=width)
    x[:, 2] = 0
    usual = profile_of([x], y, 0)
    x[np.random.default_rng(seed).choice(len(y), FEWEST - 1, replace=False), 2] = 1e4
    assert_same(profile_of([x], y, 0), usual)


@pytest.mark.parametrize("seed", SEEDS)
def test_it_does_not_tell_how_far_out_a_sample_lies(seed):
    x, y = site(seed)
    x[0] = 50
    far = profile_of([x], y, 0)
    x[0] = 5000
    assert_same(profile_of([x], y, 0), far)


@pytest.mark.parametrize("fault", ["one class", "small classes", "not finite", "no layer"])
def test_there_is_none_without_two_classes_of_sound_features(fault):
    x, y = site(0, {"one class": (30, 2), "small classes": (4,) * 10}.get(fault, (9, 9)))
    x[0, 0] = np.nan if fault == "not finite" else 0
    assert profile_of([] if fault == "no layer" else [x], y, 0) is None


def test_its_size_is_bounded():
    x, y = site(0, (FEWEST,) * (MOST_CLASSES + 9), width=200)
    profile = profile_of([x, x[:, :100]], y, 0)
    assert profile.values.size == size_of(MOST_CLASSES, 2 * WIDTH)
