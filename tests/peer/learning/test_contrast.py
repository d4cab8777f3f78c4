"""The paired test by which a peer compares two models."""

import math

import numpy as np
import pytest
from scipy.stats import ttest_rel

from peer.base.contrast import Contrast


@pytest.mark.ci
@pytest.mark.parametrize("samples", [4, 20, 100, 2000])
@pytest.mark.parametrize("kind", ["normal", "lognormal", "right or wrong"])
def test_two_equally_good_models_differ_at_most_as_often_as_the_level_says(kind, samples):
    rng = np.random.default_rng(samples)
    tries = 1000
    # Some samples are hard for all models.
    losses = rng.normal(size=(tries, 3, samples)) + rng.normal(size=(tries, 1, samples))
    losses = {"normal": losses, "lognormal": np.exp(losses)}.get(kind, 1.0 * (losses > 1))
    chances = np.array([Contrast.of_losses(own).chance for own in losses])
    for level in (0.005, 0.05, 0.1):
        assert np.mean(chances < level) <= level + 3 * math.sqrt(level / tries)


@pytest.mark.parametrize("samples", [2, 20, 20_000])
def test_it_is_students_paired_test_in_any_unit(samples):
    losses = np.random.default_rng(samples).normal([[1.01], [1], [5]], size=(3, samples))
    found, moved = Contrast.of_losses(losses), Contrast.of_losses(1000 * losses - 7)
    assert found.chance == pytest.approx(ttest_rel(*losses[:2], alternative="greater").pvalue)
    assert moved == pytest.approx((1000 * found.excess, 1000 * found.scale, found.chance))


@pytest.mark.parametrize("broken", [math.inf, math.nan])
def test_a_model_without_a_finite_loss_is_behind_any_that_has_one(broken):
    sound, unsound = [1.0, 2.0], [1.0, broken]
    assert Contrast.of_losses(np.array([unsound, sound, sound])).excess == math.inf
    assert Contrast.of_losses(np.array([sound, unsound, sound])).excess == 0
    assert Contrast.of_losses(np.array([unsound, unsound, sound])).excess == 0
    assert Contrast.of_losses(np.array([[2.0, 3.0], sound, unsound])) == (1, 0.5, 0)


def test_one_sample_has_no_standard_error():
    assert Contrast.of_losses(np.array([[3.0], [1.0], [5.0]])) == (2, 4, None)
