"""kith when a peer's data become another cluster's, and when nothing changes."""

from __future__ import annotations

import numpy as np
import pytest

from peer.plan import Plan
from simulations.engine.sharded import ShardedEngine
from simulations.populations.reference import ReferencePopulation
from simulations.populations.stacked import StackedPopulation
from simulations.running.maker import ComputeOptions
from simulations.running.run import changed
from simulations.scenarios.run_scenario import make_federation
from simulations.scenarios.spec.scenario import Scenario
from simulations.scenarios.virtual.deferred_training import EngineLearning
from tests.simulations.engine.test_sharded import LocalShards
from tests.support.stacked import Laboratory

PLAN = Plan.model_validate(
    {
        "n": 20,
        "rounds": 30,
        "method": "kith",
        "partition": {"kind": "rotation", "clusters": 4, "train_per_peer": 50},
        "training": {"batch": 10},
    }
)


@pytest.mark.parametrize(
    "i", [0, *(pytest.param(i, marks=pytest.mark.release) for i in range(1, 20))]
)
def test_a_peer_whose_data_turn_has_its_new_cluster_within_ten_rounds(i: int) -> None:
    plan, turn = changed(PLAN, {"seed": i}), 12 + i % 5
    drift = {"round": turn, "do": "drift", "peers": [i], "cluster": (i + 2) % 4}
    scenario = Scenario.model_validate(
        {"plan": plan.model_dump(exclude_none=True), "script": [drift]}
    )
    with EngineLearning(scenario, ComputeOptions(), workers=0) as learning:
        rows = [row for row, _ in make_federation(scenario, learning, evaluate_every=30).run()]
    later = [row for row in rows if row.index == i and row.t >= turn + 10]
    assert {(row.precision, row.recall) for row in later} == {(1.0, 1.0)}
    assert (later[-1].accuracy or 0.0) > 0.87
    assert {row.index for row in rows if "took_over" in row.notes} == {i}


@pytest.mark.release
def test_nobody_moves_in_400_quiet_rounds() -> None:
    with Laboratory(changed(PLAN, {"rounds": 400}), "kith", workers=0) as population:
        rows = [row for own in population.run(evaluate_every=400) for row in own]
    assert not any("took_over" in row["notes"] for row in rows)
    assert {(row["precision"], row["recall"]) for row in rows if row["t"] >= 10} == {(1.0, 1.0)}


def test_shards_quantise_and_take_over_as_the_reference_does() -> None:
    plan = changed(PLAN, {"n": 8, "rounds": 12, "matching.ema": 0.9})
    engine = ShardedEngine(plan, LocalShards(plan, (0, 3, 8), exact=True), exact=True)
    both = ReferencePopulation(plan, "kith"), StackedPopulation(plan, "kith", engine=engine)
    rows = []
    for population in both:
        for _ in range(6):
            population.step()
        misled = population.matchers[5]
        misled.restore(misled.state() | {"likeness": [[0, 1.0]], "alarms": 1, "quiet": 9})
        rows.append(list(population.run()))
    assert rows[0][0][5]["notes"]["took_over"] == 1
    assert rows[0][0][5]["loss"] < 0.7 * rows[0][0][1]["loss"]  # its average began anew
    assert rows[0] == rows[1]
    np.testing.assert_array_equal(both[0].exported, both[1].exported)
    engine.close()
