"""Circles keep a fleet's mean, and bring its networks together."""

from dataclasses import replace

import numpy as np
import pytest

from peer.aggregation.mean import HEAVIEST, bounded
from peer.matching.auto.circles import circle
from peer.matching.base import MatcherSettings
from tests.peer.matching.auto.small_fleet import Fleet

SETTINGS = MatcherSettings(index=0, n=200, seed=0, l=6, k=3, t1=10, tau=5)


def circles_of(members, k, t, seed=0):
    """Return each member's circle, itself included."""
    found = []
    for i in members:
        own = replace(SETTINGS, index=i, seed=seed)
        found.append(sorted([i, *circle(own, t, [j for j in members if j != i], k)]))
    return found


@pytest.mark.parametrize("seed", range(10))
def test_members_agree_on_circles_of_k_others_except_for_those_left_over(seed):
    rng = np.random.default_rng(seed)
    n, k, t = rng.integers([2, 1, 1], [40, 10, 100]).tolist()
    members = sorted(rng.choice(SETTINGS.n, n, replace=False).tolist())  # the others are absent
    found = dict(zip(members, circles_of(members, k, t, seed), strict=True))
    assert all(len({*own} & {*members}) == len(own) == min(k + 1, n) for own in found.values())
    left_over = [i for i, own in found.items() if any(found[j] != own for j in own)]
    assert len(left_over) == (n % (k + 1) if n > k else 0)


@pytest.mark.ci
@pytest.mark.parametrize(("n", "k"), [(8, 3), (32, 3), (100, 3), (30, 9), (7, 3), (33, 3)])
def test_distances_shrink_and_whole_circles_keep_the_weighted_mean(n, k):
    rng = np.random.default_rng(n)
    values, weights = rng.normal(size=(n, 50)), rng.integers(20, 60, n)
    mean, spread = np.average(values, 0, weights), values.var(0).mean()
    for t in range(1, 7):
        found = circles_of(range(n), k, t)
        values = np.array([np.average(values[own], 0, weights[own]) for own in found])
    assert values.var(0).mean() < spread / (k + 1) ** 5
    if n % (k + 1) == 0:
        np.testing.assert_allclose(np.average(values, 0, weights), mean, atol=1e-12)


@pytest.mark.ci
def test_the_members_of_a_circle_take_one_mean_in_which_no_site_is_too_heavy():
    fleet = Fleet([40] * 7 + [600], **{"matching.outer_momentum": 0, "network.quantisation": 0})
    rows = fleet.rounds(8)[-1]
    for own, model in zip(circles_of(range(8), 3, 8), fleet.models, strict=True):
        assert all(sorted([i, *rows[i]["neighbours"]]) == own for i in own)
        trained = [fleet.peers[i].state.own for i in own]
        weights = [HEAVIEST if i == 7 else 1 for i in own]
        np.testing.assert_allclose(model, np.average(trained, 0, weights), atol=1e-6)


@pytest.mark.parametrize("seed", range(5))
def test_only_counts_far_above_the_median_are_bounded(seed):
    usual = np.random.default_rng(seed).integers(50, 150, 2 + seed).tolist()
    assert bounded(usual) == usual
    assert bounded([*usual, 2**40]) == [*usual, HEAVIEST * np.median([*usual, 2**40])]


def test_counts_that_are_mostly_zero_leave_a_weight():
    assert bounded([0, 0, 7]) == [0, 0, 7]
