"""Under `auto`, a peer that was left stays out until a test lets it in.

A test that cannot be made lets nobody in, whoever is absent and whatever a site can measure.
"""

import json

import numpy as np
import pytest

from peer.base.contrast import Contrast
from peer.matching.base import MatcherSettings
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
