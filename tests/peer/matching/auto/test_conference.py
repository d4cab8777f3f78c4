"""Many sites together find groups, keep only the borders that pay, and share what they can."""

import json

import numpy as np
import pytest

from peer.matching.accounts import HEARD, MOST_Z, Account, Finding
from peer.matching.auto.borders import UNMATCHED, Borders, Group
from peer.matching.auto.conference import early_rounds
from peer.matching.base import MatcherSettings
from peer.rounds.program import Confer
from tests.peer.matching.auto.small_fleet import CLASSES, Fleet, samples_of

NEXT_CLASS = {c: (c + 1) % CLASSES for c in range(CLASSES)}


def halves(n, samples=60, seed=0, **keys):
    return Fleet([samples] * n, seed, conflicting=range(1, n, 2), **keys)


def precision_and_recall(fleet):
    n = len(fleet.matchers)
    right = [sum(j % 2 == i % 2 for j in own.bag) for i, own in enumerate(fleet.matchers)]
    return sum(right) / sum(len(own.bag) for own in fleet.matchers), sum(right) / (n * (n / 2 - 1))


def borders_of(matcher):
    return matcher.state()["conference"]["groups"]


@pytest.mark.ci("8")
@pytest.mark.parametrize("n", [8, 50])
def test_groups_are_found_among_few_and_many_with_bounded_traffic(n, monkeypatch):
    fleet, heard = halves(n).with_profiles(), []
    answer = fleet._answer

    def counting(requests):
        heard.extend(len(own.peers) for own in requests if isinstance(own, Confer))
        return answer(requests)

    monkeypatch.setattr(fleet, "_answer", counting)
    rows = fleet.rounds(6)[-1]
    precision, recall = precision_and_recall(fleet)
    assert precision > 0.99
    assert recall > 0.9
    assert max(heard) == min(n - 1, HEARD)
    assert {row["notes"]["differ"] for row in rows} == {"labels"}


@pytest.mark.ci
def test_groups_with_other_names_learn_as_if_they_had_none():
    def loss(fleet):
        fleet.rounds(12)
        losses = []
        for learner, model in zip(fleet.learners, fleet.models, strict=True):
            conflicts = bool(fleet.matchers[0].apart) and learner.index % 2
            learner.x, learner.y = samples_of(fleet.plan, 99, 2000, conflicts=conflicts)
            _, scores = learner.forward([*fleet.manifest.unflatten(model).values()], learner.x)
            losses.append(-scores[np.arange(2000), learner.y].mean())
        return np.mean(losses)

    fleet = halves(8).with_profiles()
    assert loss(fleet) < 1.1 * loss(Fleet([60] * 8).with_profiles())
    assert fleet.matchers[0].renamings == dict.fromkeys((1, 3, 5, 7), NEXT_CLASS)


@pytest.mark.ci
@pytest.mark.parametrize("task", ["classification", "regression"])
def test_without_profiles_the_sites_own_measure_confirms_what_updates_show(task):
    fleet = halves(12, task=task, measure=lambda losses: 1e4 * losses - 3e6)
    fleet.rounds(12)
    assert precision_and_recall(fleet) == (1, 1)
    (border,) = borders_of(fleet.matchers[0])
    assert (border["members"], border["trial_until"]) == ([*range(1, 12, 2)], 0)


@pytest.mark.ci
def test_sites_that_differ_and_still_help_each_other_are_together_after_the_trial():
    fleet = Fleet([300] * 12).with_profiles()
    for learner in fleet.learners[1::2]:
        learner.x *= 1.25
    fleet.rounds(1)
    assert borders_of(fleet.matchers[0])
    fleet.rounds(2 * early_rounds(MatcherSettings.from_plan(fleet.plan, 0)) - 1)
    assert not any(map(borders_of, fleet.matchers))
    assert len(fleet.final_groups()) == 1


@pytest.mark.ci
def test_groups_unite_once_their_data_are_alike():
    fleet = halves(12, task="regression")
    fleet.rounds(8)
    assert all(map(borders_of, fleet.matchers))
    for learner in fleet.learners[1::2]:
        learner.x, learner.y = samples_of(fleet.plan, learner.index, learner.samples)
    assert len(fleet.final_groups()) == 1


@pytest.mark.ci
def test_a_site_whose_labels_change_moves_to_the_other_group():
    fleet = halves(8).with_profiles()
    fleet.rounds(8)
    changed = fleet.learners[7]
    changed.x, changed.y = samples_of(fleet.plan, 7, changed.samples)
    assert fleet.final_groups() == ((0, 2, 4, 6, 7), (1, 3, 5))


@pytest.mark.ci
def test_a_restart_in_every_round_changes_nothing():
    steady, restarted = halves(6).with_profiles(), halves(6).with_profiles()
    for _ in range(7):
        for matcher in restarted.matchers:
            matcher.restore(json.loads(json.dumps(matcher.state())))
        assert restarted.rounds(1) == steady.rounds(1)
    assert np.array_equal(restarted.models, steady.models)


def test_only_round_1_tells_a_profile():
    fleet = halves(4).with_profiles()
    for t in (1, 2):
        fleet.rounds(1)
        assert (fleet.peers[0].account.profile is not None) == (t == 1)


def judged(z_of_sites, t=2, own_sites=6):
    """Return the groups of peer 0 after findings. Of twelve, the others are beyond its border."""
    own, beyond = (*range(own_sites),), (*range(own_sites, 12),)
    borders = Borders([Group({*beyond}, trial_until=5, shares_until=9)])
    accounts = {
        j: Account(t, findings=(Finding(own if j in beyond else beyond, z),))
        for j, z in z_of_sites.items()
    }
    borders.judge(t, accounts, {*own}, grace=4, reviews=False)
    return borders.groups


def test_findings_that_prove_nothing_alone_confirm_a_border_together():
    assert judged(dict.fromkeys(range(12), 0.8))[0].trial_until == 0
    assert judged(dict.fromkeys(range(12), 0.7))[0].trial_until == 5


@pytest.mark.parametrize(("z", "trial_until"), [(0.1, 0), (-0.1, 5)])
def test_beside_other_inputs_that_pay_any_gain_confirms_a_border(z, trial_until):
    tried = Group({2, 3}, trial_until=5, shares_until=9, differ="inputs")
    borders = Borders([tried, Group({4, 5}, trial_until=0, shares_until=9, differ="inputs")])
    accounts = dict.fromkeys((0, 1), Account(3, findings=(Finding((2, 3), z),)))
    borders.judge(3, accounts, {0, 1}, grace=4, reviews=False)
    assert tried.trial_until == trial_until


def test_only_a_promising_trial_goes_on_and_not_for_ever():
    assert judged(dict.fromkeys(range(12), 0.3), t=5) == []
    assert judged(dict.fromkeys(range(12), 0.7), t=8)[0].trial_until == 5
    assert judged(dict.fromkeys(range(12), 0.7), t=9) == []


@pytest.mark.parametrize(("few", "trial_until"), [(4, 0), (6, 5)])
def test_only_an_outnumbered_side_decides_by_itself(few, trial_until):
    findings = dict.fromkeys(range(12), -0.5) | dict.fromkeys(range(few), 1.4)
    assert judged(findings, own_sites=few)[0].trial_until == trial_until


def test_neither_two_liars_nor_strangers_confirm_a_border():
    liars = dict.fromkeys((3, 9, 20, 21, 22), MOST_Z)
    assert judged(dict.fromkeys(range(12), 0.0) | liars, t=9) == []


def test_a_stranger_joins_the_group_of_its_mates_only_if_that_is_clear():
    borders = Borders([group := Group({3, 4, 5}, 0, 9)])
    mates = {7: (1, 2, 30), 8: (4, 5), 9: (1, 2, 4, 5), 10: (), 11: (4, 30, 31)}
    assert borders.place({j: Account(2, mates=own) for j, own in mates.items()}, {0, 1, 2}) == {7}
    assert group.members == {3, 4, 5, 8}


def test_after_crossing_a_border_the_names_are_those_of_the_new_group():
    joined = Group({1}, 0, 9, renaming={0: 1, 1: 2, 2: 0})
    third = Group({2}, 0, 9, renaming={0: 3, 3: 0, 2: UNMATCHED})
    Borders([joined, third]).cross(joined, {5})
    assert (joined.members, joined.renaming) == ({5}, {1: 0, 2: 1, 0: 2})
    assert third.renaming == {1: 3, 2: 1, 0: UNMATCHED, 3: 0}
