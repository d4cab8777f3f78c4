"""The final step, by its first use: training.fine_tune."""

import numpy as np
import pytest

from peer import Plan, load_model
from peer.learning.build import make_learner
from peer.plan.methods import METHODS
from peer.rounds.finisher import fine_tuned
from peer.storage.runs.rows import read_metrics
from peer.storage.state import StateDirectory
from simulations.engine.sharded import ShardedEngine
from simulations.populations.reference import ReferencePopulation
from simulations.running.maker import ComputeOptions
from simulations.running.run import changed
from tests.simulations.engine.test_sharded import LocalShards
from tests.simulations.test_roles_parity import check_live, check_simulations, four, laboratory
from tests.support.bootstrapped import federate
from tests.support.hosted import run
from tests.support.stacked import Laboratory

TUNED = {"training.fine_tune": 2}
PLAIN = {"model": "mlp", "training.personal": []}


@pytest.mark.ci("auto", "cfl", "fedavg", "panm-grad", "panm-loss")
@pytest.mark.parametrize("method", METHODS)
def test_every_method_ends_with_it_in_every_driver(method, tmp_path):
    losses, _ = check_simulations(four(method, TUNED | {"rounds": 2}), tmp_path)
    before, _ = laboratory(four(method, {"rounds": 2}), tmp_path / "untuned")
    assert {t for (t, i), loss in losses.items() if loss != before[t, i]} == {2}


@pytest.mark.ci("panm-grad")
@pytest.mark.parametrize("method", ["panm-grad", "fedavg"])
def test_live_peers_do_it_once(method, tmp_path):
    plan = four(method, TUNED)
    _, models = check_live(plan, tmp_path)
    again = federate(
        plan, tmp_path / "live", model="tests.simulations.test_roles_parity:three_roles"
    )
    np.testing.assert_equal(load_model(again[0].state).arrays, models["peer-000.safetensors"])


def test_alone_it_is_more_rounds():
    tuned = ReferencePopulation(four("local", PLAIN | TUNED), "local")
    longer = ReferencePopulation(four("local", PLAIN | {"rounds": 6}), "local")
    assert [*tuned.run()][-1][0]["loss"] == [*longer.run()][-1][0]["loss"]
    np.testing.assert_array_equal(tuned.exported, longer.exported)


@pytest.mark.parametrize("method", ["panm-grad", "ditto", "fedavg"])
def test_stacks_agree_to_rounding(method, tmp_path):
    plan = four(method, PLAIN | TUNED)
    _, expected = laboratory(plan, tmp_path / "reference", ComputeOptions(reference=True))
    _, found = laboratory(plan, tmp_path / "stacked", ComputeOptions())
    for name, tensors in expected.items():
        np.testing.assert_allclose(found[name]["3.weight"], tensors["3.weight"], atol=1e-4)


@pytest.mark.parametrize("where", ["shards", pytest.param("workers", marks=pytest.mark.ci)])
def test_other_engines_do_it_too(where):
    plan = four("panm-grad", PLAIN | TUNED)
    reference = ReferencePopulation(plan, plan.method)
    list(reference.run())
    engine = None
    if where == "shards":
        engine = ShardedEngine(plan, LocalShards(plan, (0, 1, 4)), exact=False)
    with Laboratory(plan, plan.method, workers=2, engine=engine) as population:
        list(population.run())
        np.testing.assert_allclose(population.exported, reference.exported, atol=1e-4)
        population.engine.close()


def test_a_round_of_it_that_diverges_is_left_out():
    plan = four("local", PLAIN | TUNED | {"training.lr": 1e9})
    learner = make_learner(plan, 0)
    np.testing.assert_array_equal(fine_tuned(plan, learner, learner.initial()), learner.initial())


def test_its_epsilon_is_counted_and_kept(tmp_path):
    private = {"privacy.noise": 2.0, "privacy.epsilon": 100, "partition.train_per_peer": 40}
    plan = changed(Plan(n=2, rounds=2, method="local"), private | {"training.fine_tune": 1})
    tuned, _ = run(plan, state=tmp_path / "tuned")
    longer, _ = run(
        changed(plan, {"rounds": 3, "training.fine_tune": 0}), state=tmp_path / "longer"
    )
    assert read_metrics(tuned.state)[-1].epsilon == read_metrics(longer.state)[-1].epsilon
    with StateDirectory(tuned.state) as one, StateDirectory(longer.state) as other:
        assert one.spent() == other.spent()
