"""`auto` on digits: every peer gains, or at least does not lose."""

import numpy as np
import pytest

from peer import Plan
from peer.storage.runs.rows import read_metrics
from simulations.populations.attacks import Threat
from simulations.running.launcher import FederationProcesses
from simulations.running.maker import ComputeOptions, PopulationMaker
from simulations.running.run import changed
from simulations.scenarios.run_scenario import run_scenario
from simulations.scenarios.spec.scenario import Scenario
from tests.support.live_federation import finished, rows
from tests.support.stacked import Laboratory

PLAN = Plan(
    n=4, rounds=20, method="auto", training={"batch": 10},
    partition={"kind": "label-swap", "clusters": 2, "train_per_peer": 50},
)  # fmt: skip


def last_rows(changes, threat=None):
    plan = changed(PLAN, changes)
    with Laboratory(plan, plan.method, workers=0, threat=threat) as population:
        *_, last = population.run(evaluate_every=plan.rounds)
    return last


def gains(last):
    return np.array([100 * row["verdict"].difference for row in last])


@pytest.mark.parametrize("seed", range(3))
def test_two_hidden_pairs_all_gain(seed):
    last = last_rows({"seed": seed})
    assert [row["bag"] for row in last] == [[2], [3], [0], [1]]
    assert gains(last).min() > 0


def test_two_peers_gain():
    assert gains(last_rows({"n": 2, "partition.kind": "none", "partition.clusters": 1})).min() > 0


@pytest.mark.parametrize("seed", range(3))
def test_a_peer_unlike_all_loses_nothing(seed):
    last = last_rows(
        {"n": 5, "seed": seed, "partition.kind": "rotation", "partition.sizes": [4, 1]}
    )
    (alone,) = (row for row in last if row["cluster"] == 1)
    assert (alone["bag"], alone["verdict"].parts) == ([], {"network": 1.0})
    assert sorted(gains(last))[0] == 0 < sorted(gains(last))[1]


@pytest.mark.ci("3-rotation", "6-label-permutation")
@pytest.mark.parametrize("kind", ["rotation", "label-permutation"])
@pytest.mark.parametrize("seed", [3, 6])
def test_a_peer_unlike_all_loses_nothing_with_too_few_samples_to_leave(kind, seed):
    small = {"partition.sizes": [4, 1], "partition.train_per_peer": 30}
    last = last_rows({"n": 5, "seed": seed, "partition.kind": kind} | small)
    odd, *others = sorted(gains(last))
    assert odd >= -1 and min(others) > 0


@pytest.mark.ci("auto", "cfl")
@pytest.mark.parametrize("method", ["auto", "fedavg", "cfl"])
def test_sign_flips_and_false_summaries_cost_no_honest_peer_a_point(method):
    plan, threat = (
        changed(PLAN, {"n": 10, "method": method, "final.blend": True}),
        Threat("sign-flip"),
    )
    with PopulationMaker(ComputeOptions(threat=threat), workers=0) as maker:
        *_, last = maker.make(plan).run(evaluate_every=plan.rounds)
    honest = [row for row in last if row["index"] not in threat.attackers(plan)]
    assert gains(honest).min() >= -1


@pytest.mark.release
def test_with_label_skew_it_finds_the_clusters():
    skewed = {"n": 12, "partition.skew": "dirichlet", "partition.train_per_peer": 80}
    last = last_rows(skewed | {"partition.kind": "rotation"})
    assert min(np.mean([row[key] for row in last]) for key in ("precision", "recall")) >= 0.9
    assert gains(last).mean() > 1


@pytest.mark.parametrize("staleness", [0, "async"])
def test_late_and_dead_peers_leave_the_others_their_gain(staleness, tmp_path):
    plan = changed(PLAN, {"n": 6, "network.staleness": staleness})
    script = [
        {"round": 3, "do": "kill", "peers": [0, 1]},
        {"round": 13, "do": "restart", "peers": [1]},
    ]
    table = {"plan": plan.model_dump(exclude_none=True), "script": script, "peers": {"speed": 20}}
    run_scenario(Scenario.model_validate(table), tmp_path, compute=ComputeOptions(), workers=0)
    verdicts = {row.index: row.verdict for row in read_metrics(tmp_path) if row.verdict}
    assert verdicts.keys() == {1, 2, 3, 4, 5}
    assert min(own.difference for own in verdicts.values()) > 0


@pytest.mark.release
def test_live_processes_gain_after_kill_9(tmp_path):
    plan = changed(PLAN, {"rounds": 30, "training.epochs": 10, "network.history": 8})
    # With 50 rows and so many epochs, one peer is as good alone, to one test row, even without a
    # kill. The processor's rounding would then decide this test.
    plan = changed(plan, {"partition.train_per_peer": 30})
    with FederationProcesses(plan, tmp_path) as federation:
        victim = federation.peers[1]
        federation.wait_for(lambda: finished(victim) >= 16, 120)
        victim.kill()
        assert finished(victim) < plan.rounds
        victim.start()
        federation.wait(120)
    assert min(rows(peer)[-1].verdict.difference for peer in federation.peers) > 0
