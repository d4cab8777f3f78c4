"""What a run has come to: only what its peers have measured and found."""

import pytest

from peer.metrics.groups import Grouping
from peer.metrics.rows import MetricRow, TopologyRow
from peer.observing.federation_log import FederationLog
from peer.observing.outcome import result_of
from peer.plan import Plan
from tests.peer.views import test_bag_groups, test_groups

TRUE = {i: [j for j in range(i % 2, 8, 2) if j != i] for i in range(8)}
MIXED_UP = {i: [j for j in range(i // 4 * 4, i // 4 * 4 + 4) if j != i] for i in range(8)}


def log_of(bags=TRUE, rounds=(1, 2), clusters=2, attacker=None, **keys):
    """Return the log of a run in which only the even rounds are scored, with t / 10."""
    partition = {"kind": "rotation", "clusters": clusters}
    log = FederationLog(Plan.model_validate({"n": 8, "rounds": 2, "partition": partition} | keys))
    for t in rounds:
        for i, bag in bags.items():
            accuracy = None if t % 2 else 0.0 if i == attacker else t / 10
            row = MetricRow(t=t, index=i, accuracy=accuracy, attacker=i == attacker)
            log.add(row, TopologyRow(t=t, index=i, bag=bag, neighbours=bag))
    return log


@pytest.mark.parametrize(
    ("keys", "groups"),
    [
        ({}, 2),
        ({"bags": MIXED_UP}, 0),
        ({"clusters": 1}, 0),
        ({"method": "oracle"}, 0),
        ({"rounds": [1]}, 0),
    ],
)
def test_bags_are_groups_only_if_the_peers_found_the_true_clusters(keys, groups):
    assert result_of(log_of(**keys)).groups == groups


def test_groups_of_real_sites_need_a_test():
    own_plan, heard = test_bag_groups.own_plan, test_bag_groups.heard
    assert result_of(heard(own_plan())).groups == 2
    assert result_of(heard(own_plan("cfl"))).groups == 0
    plan, alike = test_groups.MODELS, Grouping(answer="alike", z=0)
    assert result_of(test_groups.heard(plan, test_groups.TWO)).groups == 2
    assert result_of(test_groups.heard(plan, alike)).groups == 0


def test_verdicts_give_the_baseline_and_a_device_speaks_for_itself():
    log = test_bag_groups.heard(test_bag_groups.own_plan(), test_bag_groups.LOSS, sites=[0])
    said = "This peer reached a test accuracy of 50.0 %, which is worse than 70.0 % alone."
    assert result_of(log).sentence.split() == said.split()


def test_an_unfinished_run_has_its_newest_score_and_the_baseline_of_that_round():
    log = log_of(rounds=[1], until=6)
    assert (result_of(log).score, result_of(log).is_finished) == (None, False)
    log = log_of(rounds=[1, 2, 3], until=6, attacker=3)
    log.alone = {2: 0.15, 3: 0.25}
    result = result_of(log)
    assert (result.score, result.alone) == pytest.approx((0.2, 0.15))


@pytest.mark.parametrize(("ahead", "who"), [(1, "1 of 8 peers has"), (3, "3 of 8 peers have")])
def test_the_first_peers_with_a_model_do_not_speak_for_all(ahead, who):
    log = log_of(rounds=[1], method="auto")
    for i in range(ahead):
        log.add(MetricRow(t=2, index=i, accuracy=0.99), TopologyRow(t=2, index=i))
    assert result_of(log).sentence.startswith(f"So far, {who} reached a ")


def test_a_score_that_only_the_node_has_told_keeps_its_warning():
    for method, is_optimistic in [("panm-loss", True), ("panm-grad", False)]:
        log = FederationLog(Plan(n=4, model="flower", method=method))
        assert result_of(log).is_optimistic == is_optimistic
