"""Under `auto`, a peer that was left stays out until a test lets it in.

A test that cannot be made lets nobody in, whoever is absent and whatever a site can measure.
"""

import json

import numpy as np
import pytest

from peer import Plan
from peer.base.contrast import Contrast
from peer.matching.base import MatcherSettings, PulledModels
from peer.matching.indices import others
from peer.matching.registry import create_matcher
from peer.rounds.program import Adopt
from tests.peer.matching.auto.small_fleet import TASKS, Fleet, plan_of, samples_of
from tests.peer.matching.auto.test_gated_panm import blind_pull

ODD, PARTNER = 1, 2
"""The labels of peer 0 conflict with those of the first, and agree with those of the second."""


def parted_fleet(task=TASKS[0]):
    """Return three sites without validation samples, once peer 0 has left the odd one."""
    fleet = Fleet([60] * 3, 0, task, {ODD}).without_validation()
    fleet.rounds(8)
    assert (fleet.matchers[0].bag, fleet.matchers[0].apart) == ({PARTNER}, {ODD})
    return fleet


def restart(matcher):
    matcher.restore(json.loads(json.dumps(matcher.state())))


def lose_the_measure(learner):
    learner.train_losses = lambda models, _: [1.0] * len(models)
    learner.contrast = lambda *_, **__: Contrast(0.0, 0.0)


def bags_of_peer_0(fleet, rounds):
    """Run some rounds, each after a restart of peer 0, and return its bags."""
    bags = []
    for _ in range(rounds):
        restart(fleet.matchers[0])
        bags.append(fleet.rounds(1)[0][0]["bag"])
    return bags


@pytest.mark.parametrize("task", TASKS)
def test_a_peer_stays_out_while_the_only_partner_is_absent(task):
    fleet = parted_fleet(task)
    fleet.absent = {PARTNER}
    assert bags_of_peer_0(fleet, 8) == [[PARTNER]] * 8


def test_a_peer_stays_out_once_nothing_measures_its_network():
    fleet = parted_fleet()
    lose_the_measure(fleet.learners[0])
    assert bags_of_peer_0(fleet, 3) == [[PARTNER]] * 3


def test_a_returning_peer_without_a_measure_adopts_no_model_of_a_peer_that_it_has_left():
    fleet = parted_fleet()
    lose_the_measure(fleet.learners[0])
    assert fleet.peers[0].adopt(Adopt(9, {ODD: fleet.models[ODD]}, or_own=True)) == 0


def test_a_peer_whose_labels_were_corrected_comes_back_without_the_partner():
    fleet = parted_fleet()
    fleet.absent = {PARTNER}
    odd = fleet.learners[ODD]
    odd.x, odd.y = samples_of(fleet.plan, ODD, odd.samples)
    bags = bags_of_peer_0(fleet, 17)
    assert (bags[1], bags[-1]) == ([PARTNER], [ODD, PARTNER])


def test_a_network_that_was_left_for_its_norm_comes_back_with_a_usual_one():
    settings, rng = MatcherSettings.from_plan(plan_of(3), 0), np.random.default_rng(0)
    matcher, models = create_matcher("auto", settings), rng.normal(size=(3, 50))
    for t, factor, bag in [(1, 1000, {2}), (2, 1000, {2}), (3, 1, {1, 2})]:
        restart(matcher)
        matcher.settle(t, others(3, 0), {}, rng)
        matcher.weigh(blind_pull(models * [[1], [factor], [1]]), rng)
        assert matcher.bag == bag


def neighbours_by_fit(matcher, t, losses):
    """Return whom peer 0 averages with in round t, if its rules are those of built-in models and
    it has no validation samples. `losses` are those of the peers that are present."""
    rng, known = np.random.default_rng(t), sorted({*losses} - {0})
    restart(matcher)
    heard = matcher.candidates(t, known, rng)
    chosen = matcher.settle(t, known, {j: 1 / losses[j] for j in heard}, rng)
    # A model stands for its loss, and without validation samples both measures are one.
    return matcher.weigh(PulledModels(chosen, [], losses.get, list, list), rng).neighbours


@pytest.mark.parametrize("first_absence", [2, 6, 14], ids=["everybody", "nsmc", "naem"])
def test_a_model_that_has_not_fitted_stays_out_until_it_fits(first_absence):
    matcher = create_matcher("auto", MatcherSettings.from_plan(Plan(n=3, method="auto"), 0))
    for t in range(1, first_absence):
        assert neighbours_by_fit(matcher, t, {0: 0.4, ODD: 2.0, PARTNER: 0.5}) == [PARTNER]
    for t in range(first_absence, 20):
        assert neighbours_by_fit(matcher, t, {0: 0.4, ODD: 2.0}) == []
        assert ODD not in matcher.bag
    assert neighbours_by_fit(matcher, 20, {0: 0.4, ODD: 0.5}) == [ODD]
