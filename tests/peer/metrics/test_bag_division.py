"""Bags give groups only where they fall clearly apart: rates on seeded, generated bags."""

from itertools import accumulate, pairwise
from random import Random

import pytest

from peer.metrics.bag_division import divide


def planted(draw, sizes, kept, wrong):
    """Return groups, and bags that hold a member with the chance `kept`, and others `wrong`."""
    sites = draw.sample(range(sum(sizes)), sum(sizes))
    groups = sorted(sorted(sites[a:b]) for a, b in pairwise([0, *accumulate(sizes)]))
    bags = {
        i: [j for j in sites if j != i and draw.random() < (kept if j in group else wrong)]
        for group in groups
        for i in group
    }
    return groups, bags


def at_random(draw, n, size):
    return [[*range(n)]], {i: draw.sample([*range(i), *range(i + 1, n)], size) for i in range(n)}


def on_a_line(draw, n, reach, kept):
    """Each site prefers those near it, so that preferences overlap."""
    near = {i: [j for j in range(n) if 0 < abs(i - j) <= reach] for i in range(n)}
    return [[*range(n)]], {i: [j for j in near[i] if draw.random() < kept] or near[i] for i in near}


def share_right(make, *arguments, seeds=20):
    cases = (make(Random(seed), *arguments) for seed in range(seeds))
    return sum(divide(bags) == groups for groups, bags in cases) / seeds


@pytest.mark.parametrize(
    ("bags", "groups"),
    [
        ([], []),
        ([[1], [0]], [[0, 1]]),
        ([[], []], [[0], [1]]),
        ([[1], []], [[0], [1]]),
        ([[2], [3], [0], [1]], [[0, 2], [1, 3]]),
        ([[1, 2], [0, 2], []], [[0, 1], [2]]),
        ([[1], [0], [0, 1]], [[0, 1], [2]]),
        ([[1], [0], [0]], [[0, 1, 2]]),
        ([[1], [0], [3], [2], [0, 1, 2, 3]], [[0, 1], [2, 3], [4]]),
        ([[0, 1, 9], [0], [9]], [[0, 1]]),
    ],
)
def test_few_sites(bags, groups):
    assert divide(dict(enumerate(bags))) == groups


@pytest.mark.parametrize(("n", "size"), [(6, 2), (8, 3), (12, 1), (16, 2), (16, 8), (40, 5)])
def test_random_bags_are_one_group(n, size):
    assert share_right(at_random, n, size) >= 0.95


@pytest.mark.parametrize("line", [(8, 1, 1), (12, 3, 0.9), (30, 5, 0.9)])
def test_overlapping_preferences_are_one_group(line):
    assert share_right(on_a_line, *line) >= 0.95


@pytest.mark.parametrize("sizes", [[6], [20], [4, 4], [8, 8], [4, 16], [5, 5, 5, 5]])
def test_groups_are_found_in_spite_of_mistakes(sizes):
    assert share_right(planted, sizes, 0.85, 0.03) >= 0.9


@pytest.mark.parametrize("sizes", [[100], [50, 50], [25] * 4])
def test_incomplete_bags_suffice(sizes):
    assert share_right(planted, sizes, 0.3, 0.01, seeds=3) == 1


def test_the_clusters_of_a_coordinator_come_back_as_they_are():
    assert share_right(planted, [1, 1, 2, 2, 3, 20], 1, 0) == 1


def test_a_site_that_nearly_nobody_keeps_stands_by_itself():
    groups, bags = planted(Random(0), [12], 0.9, 0)
    bags[12] = range(12)
    bags[0].append(12)
    assert divide(bags) == [*groups, [12]]
