"""Sites are divided by what their classes look like, whatever their shares of these classes."""

import numpy as np
import pytest

from peer.base.profile import profile_of
from peer.matching.accounts import Account
from peer.matching.auto.borders import UNMATCHED
from peer.matching.auto.division import by_class_means, by_updates, have_equal_shares

CLASSES, WIDTH = 6, 12
NAMES = [[0, 1, 2, 3, 4, 5], [1, 0, 2, 3, 4, 5], [0, 1, 3, 4, 5, 2]]
GROUP_OF = [0] * 7 + [1] * 3 + [2] * 2


def accounts_of(seed, group_of, *, skew=None, differ="labels", offset=0.0):
    rng = np.random.default_rng(seed)
    means = rng.normal(0, 0.7, (3, CLASSES, WIDTH))
    accounts = {}
    for site, group in enumerate(group_of):
        shares = rng.dirichlet([skew] * CLASSES) if skew else None
        y = rng.choice(CLASSES, 200, p=shares)
        x = means[group if differ == "inputs" else 0, y] + rng.normal(size=(len(y), WIDTH))
        x += offset * rng.normal(size=WIDTH)
        labels = np.array(NAMES[group if differ == "labels" else 0])[y]
        accounts[site] = Account(1, profile_of([np.float32(x)], labels, 0))
    return accounts


def groups_in(division, me):
    return sorted(map(sorted, [division.mates | {me}, *(group for group, _ in division.others)]))


@pytest.mark.parametrize("offset", [0, 2])
@pytest.mark.parametrize("skew", [None, 2])
@pytest.mark.parametrize("seed", range(3))
def test_unequal_groups_and_their_names_are_found(seed, skew, offset):
    division = by_class_means(accounts_of(seed, GROUP_OF, skew=skew, offset=offset), 0)
    assert division.mates == {*range(1, 7)}
    assert division.others == [({7, 8, 9}, {0: 1, 1: 0}), ({10, 11}, {2: 3, 3: 4, 4: 5, 5: 2})]


@pytest.mark.parametrize("seed", range(3))
def test_other_inputs_are_no_renaming_and_all_peers_find_the_same_groups(seed):
    accounts = accounts_of(seed, GROUP_OF, differ="inputs")
    for me in (0, 8, 11):
        division = by_class_means(accounts, me)
        assert groups_in(division, me) == [[*range(7)], [7, 8, 9], [10, 11]]
        assert [renaming for _, renaming in division.others] == [None, None]


@pytest.mark.parametrize("skew", [None, 0.5])
@pytest.mark.parametrize("sites", [2, 8, 24])
def test_at_most_one_fleet_in_twenty_is_divided_without_a_conflict(sites, skew):
    fleets = (accounts_of(seed, [0] * sites, skew=skew) for seed in range(20))
    divisions = [by_class_means(accounts, 0) for accounts in fleets]
    assert sum(bool(division and division.others) for division in divisions) <= 1


def test_a_class_that_no_profile_has_keeps_its_label_only_if_most_do():
    (_, swapped), (_, shifted) = by_class_means(accounts_of(0, GROUP_OF), 0, CLASSES + 1).others
    assert (swapped.get(CLASSES), shifted.get(CLASSES)) == (None, UNMATCHED)


def test_few_samples_leave_classes_unmatched_and_seldom_match_them_wrongly():
    is_right = []
    for seed in range(30):
        rng = np.random.default_rng(seed)
        means = rng.normal(0, 0.7, (10, WIDTH))
        accounts = {}
        for site in range(8):
            y = rng.integers(10, size=45)
            x = np.float32(means[y] + rng.normal(size=(len(y), WIDTH)))
            accounts[site] = Account(1, profile_of([x], (y + site % 2) % 10, 0))
        division = by_class_means(accounts, 0, 10)
        for members, renaming in division.others if division else ():
            if renaming and members == {1, 3, 5, 7}:
                pairs = ((c, renaming.get(c, c)) for c in range(10))
                is_right += [other == (c + 1) % 10 for c, other in pairs if other != UNMATCHED]
    assert len(is_right) > 30
    assert np.mean(is_right) > 0.95


def test_one_site_can_be_a_group():
    assert by_class_means(accounts_of(0, [0] * 5 + [1]), 0).others == [({5}, {0: 1, 1: 0})]
    assert by_class_means(accounts_of(0, [0] * 5 + [1], differ="inputs"), 0).others == [({5}, None)]


@pytest.mark.parametrize("unit", [1e-50, 1e50])
def test_an_absurd_profile_parts_no_other_sites(unit):
    accounts = accounts_of(0, [0] * 8)
    accounts[7] = Account(1, accounts[7].profile._replace(unit=unit))
    assert by_class_means(accounts, 0).mates >= {*range(1, 7)}


def test_uneven_shares_are_noticed():
    assert have_equal_shares(accounts_of(0, [0] * 8), 0)
    assert not have_equal_shares(accounts_of(0, [0] * 8, skew=2), 0)


@pytest.mark.parametrize("seed", range(3))
def test_updates_divide_sites_in_clear_groups_but_not_by_degrees(seed):
    rng = np.random.default_rng(seed)
    directions, noise = rng.normal(size=(9, 500)), rng.normal(size=(24, 500))

    def divided(mixtures):
        updates = np.float16(mixtures @ directions + noise)
        return by_updates({j: Account(1, update=own) for j, own in enumerate(updates)}, 0)

    found = groups_in(divided(np.eye(9)[np.arange(24) % 3]), 0)
    assert found == [[*range(first, 24, 3)] for first in range(3)]
    assert divided(3 * rng.dirichlet([0.5] * 9, 24)) is None


@pytest.mark.parametrize("seed", range(3))
def test_many_updates_show_a_conflict_that_no_pair_shows(seed):
    rng = np.random.default_rng(seed)
    pull, noise = 0.25 * rng.normal(size=500), rng.normal(size=(24, 500))

    def divided(sides):
        updates = np.float16(np.outer(sides, pull) + noise)
        return by_updates({j: Account(1, update=own) for j, own in enumerate(updates)}, 0)

    assert groups_in(divided(np.resize([1, -1], 24)), 0) == [[*range(0, 24, 2)], [*range(1, 24, 2)]]
    assert divided(np.zeros(24)) is None
    assert divided(np.linspace(-3, 3, 24)) is None
