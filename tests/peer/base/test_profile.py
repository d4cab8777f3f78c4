"""A profile tells the means of a site's classes, and no single sample."""

import numpy as np
import pytest
from scipy.linalg import eigh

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
    assert (profile.classes, profile.counts) == ((0, 1), pytest.approx((500, 500), abs=5))
    assert profile.means == pytest.approx(np.array([x[:500].mean(0), x[500:].mean(0)]), abs=0.01)
    assert profile.covariance == pytest.approx(np.eye(6), abs=0.2)


def guesses(before, after, count):
    """Return what two (mean of class 0, covariance) show of the sample that the second one adds to
    so many of that class: by the sums, by the difference, and by the ratio of the covariances."""
    (mean, covariance), (new_mean, new_covariance) = before, after
    covariance = covariance + 1e-9 * np.eye(len(mean))
    return (
        (count + 1) * (new_mean - mean),
        eigh(new_covariance - covariance)[1][:, -1],
        covariance @ eigh(new_covariance, covariance)[1][:, -1],
    )


def exact(x, y):
    means = np.array([x[y == c].mean(axis=0) for c in (0, 1)])
    return means[0], np.cov((x - means[y]).T)


def as_told(x, y):
    profile = profile_of(np.hsplit(np.float32(x), 2), y, 0)
    return profile.means[0], profile.covariance


@pytest.mark.parametrize("tails", [3, 1000])
@pytest.mark.parametrize("decay", [0, 1])
@pytest.mark.parametrize(("samples", "width"), [(20, 96), (100, 96), (600, 96), (60, 24)])
def test_two_profiles_do_not_show_the_sample_that_they_differ_by(samples, width, decay, tails):
    """The mean of five samples explains a fifth of each. Exact statistics explain nearly all."""
    y = np.arange(samples + 1) % 2
    explained = {exact: [], as_told: []}
    for seed in range(12):
        rng = np.random.default_rng(seed)
        mixing = np.linalg.qr(rng.normal(size=(width, width)))[0]
        mixing *= np.arange(1, width + 1)[:, None] ** (-decay / 2)
        causes = rng.standard_t(tails, (samples + 1, width))
        x = causes @ mixing
        for tell, shares in explained.items():
            found = guesses(tell(x[:-1], y[:-1]), tell(x, y), samples // 2)
            whitened = np.linalg.solve(mixing.T, np.transpose(found)).T
            shares.append(np.corrcoef(causes[-1], whitened)[0, 1:] ** 2)
    assert np.mean(explained[as_told], axis=0).max() < 0.3
    assert np.mean(explained[exact], axis=0).max() > 0.8


def test_the_counts_do_not_show_its_class():
    def grown(seed):
        x, y = site(seed, (20,) * 5)
        counts = [profile_of([x[first:]], y[first:], 0).counts for first in (0, 1)]
        return np.subtract(*counts).argsort(kind="stable")[-1]

    assert np.mean([grown(seed) == 0 for seed in range(100)]) < 0.4  # a guess has 0.2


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
