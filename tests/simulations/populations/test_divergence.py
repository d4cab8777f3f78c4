"""Trainings that diverge: one rule for live peers, the laboratory and the virtual network."""

from __future__ import annotations

import math
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from peer import run
from peer.cli.process import run_command
from peer.data.dataset.partition import PeerData
from peer.learning.learner import Vector
from peer.learning.training.sklearn_learner import EstimatorLearner
from peer.metrics.rows import WENT_BACK, MetricRow, is_untrained
from peer.plan import Plan, TrainingPlan
from peer.rounds.large_values import is_usable
from peer.rounds.rules import train
from peer.storage.runs.rows import read_metrics, read_topology
from peer.storage.state import Checkpoint, StateDirectory, newest_checkpoint
from simulations.populations.central import CentralPopulation, LearnerClients
from simulations.populations.lockstep import Row
from simulations.populations.reference import ReferencePopulation
from simulations.running.divergence import tell_divergence
from simulations.scenarios.run_scenario import make_federation
from simulations.scenarios.spec.scenario import Scenario
from tests.support.learners_training import LearnersLearning
from tests.support.softmax_learner import Softmax
from tests.support.stacked import Laboratory

MIXED = {(0, 3), (1, 3), (1, 4), (2, 6)}
"""Peer and round of trainings that diverge unless they begin with the peer's own model."""
ALL = {(3, 2), (2, 4)}
"""Those that diverge from wherever they begin."""


class Diverging(Softmax):
    """A learner whose training ends in NaN at chosen peers and rounds."""

    def __init__(self, plan: Plan, index: int, *_: Any) -> None:
        super().__init__(plan, index)
        self._index, self._own = index, self.initial()

    def fit(self, model: Vector, t: int) -> Vector:
        own = np.array_equal(model, self._own)
        place = (self._index, t)
        if place in ALL or (place in MIXED and not own):
            return np.full_like(model, np.nan)
        self._own = super().fit(model, t)
        return self._own


def four(method: str, **changes: Any) -> Plan:
    table = {
        "n": 4,
        "rounds": 6,
        "seed": 3,
        "method": method,
        "matching": {"l": 3, "k": 2, "t1": 2},
        "partition": {"kind": "rotation", "clusters": 2},
        "training": {"lr": 0.005},
    }
    return Plan.model_validate(table | changes)


def check(live: list[MetricRow], simulated: list[MetricRow] | list[Row]) -> None:
    """Compare what rows tell of the learning."""
    names = ("t", "diverged", "accuracy", "loss", "notes", "epsilon")
    told = [row if isinstance(row, dict) else row.model_dump() for row in simulated]
    assert [[row.model_dump()[name] for name in names] for row in live] == [
        [row[name] for name in names] for row in told
    ]


@pytest.mark.parametrize("method", ["panm-grad", "panm-loss"])
def test_divergence_is_the_same_live_in_the_reference_and_on_the_virtual_network(
    tmp_path: Path, method: str
) -> None:
    plan = four(method, defence={"clip": 2.0})  # lengths are measured by one's own update
    results = run(plan, state=tmp_path, make_learner=Diverging)
    population = ReferencePopulation(
        plan, method, learners=[Diverging(plan, i) for i in range(plan.n)]
    )
    rows = [row for rows in population.run() for row in rows]
    scenario = Scenario.model_validate({"plan": plan.model_dump(exclude_none=True)})
    virtual = make_federation(scenario, LearnersLearning([Diverging(plan, i) for i in range(4)]))
    virtual_rows = list(virtual.run())
    for result in results:
        i, metrics = result.index, read_metrics(result.state)
        np.testing.assert_array_equal(result.model, population.models[i])
        np.testing.assert_array_equal(result.model, virtual.models[i])
        own = [row for row in rows if row["index"] == i]
        check(metrics, own)
        check(metrics, [metric for metric, _ in virtual_rows if metric.index == i])
        neighbours = [row.neighbours for row in read_topology(result.state)]
        assert neighbours == [row["neighbours"] for row in own]
        assert result.diverged == sum(row.diverged for row in metrics) > 0
        assert not result.untrained
    noted = {(row["index"], row["t"]) for row in rows if row["notes"].get(WENT_BACK)}
    assert {(row["index"], row["t"]) for row in rows if row["diverged"]} == noted | ALL
    assert noted == MIXED


@pytest.mark.parametrize("method", ["fedavg", "ifca", "cfl"])
def test_what_diverges_is_left_out_by_a_coordinator_and_the_row_says_so(method: str) -> None:
    plan = four(method)
    learners = [Diverging(plan, i) for i in range(plan.n)]
    clients = LearnerClients(learners)
    central = CentralPopulation(plan, method, clients)
    rows = [row for rows in central.run() for row in rows]
    scenario = Scenario.model_validate({"plan": plan.model_dump(exclude_none=True)})
    virtual = make_federation(scenario, LearnersLearning([Diverging(plan, i) for i in range(4)]))
    told = sorted((metric for metric, _ in virtual.run()), key=lambda row: (row.t, row.index))
    check(told, rows)
    assert [row.payload_sent for row in told[-4:]] == [
        sum(row["payload_sent"] for row in rows if row["index"] == i) for i in range(4)
    ]
    assert {(row["index"], row["t"]) for row in rows if row["diverged"]} >= ALL
    assert all(np.isfinite(model).all() for model in central.models)


@pytest.mark.parametrize("evidence", ["sketch", "exact"])
def test_real_models_with_huge_values_diverge_alike_in_every_engine(evidence: str) -> None:
    plan = four("panm-grad", rounds=3, matching={"l": 3, "k": 2, "t1": 2, "evidence": evidence})
    plan = plan.model_copy(update={"partition": plan.partition.model_copy(
        update={"train_per_peer": 60})})  # fmt: skip
    population = ReferencePopulation(plan, plan.method)
    population_rows = population.run()
    next(population_rows), next(population_rows)
    population.peers[1].state.model = np.full_like(population.initial, 1e30)
    expected = next(population_rows)
    assert [row["diverged"] for row in expected] == [i == 1 for i in range(4)]
    assert expected[1]["notes"][WENT_BACK]
    for exact in (True, False):
        with Laboratory(plan, plan.method, workers=0, exact=exact) as laboratory:
            rounds = laboratory.run()
            next(rounds), next(rounds)
            laboratory.models[1] = 1e30
            if laboratory._reference is not None:
                laboratory._reference.peers[1].state.model = laboratory.models[1].copy()
            rows = next(rounds)
            for one, other in zip(expected, rows, strict=True):
                for key in ("diverged", "notes", "neighbours", "bag", "payload_received"):
                    assert one[key] == other[key], key
            if exact:
                np.testing.assert_array_equal(laboratory.models, np.stack(population.models))
            else:
                np.testing.assert_allclose(
                    laboratory.models, np.stack(population.models), atol=1e-4
                )


def test_a_restart_does_not_lose_what_is_gone_back_to(tmp_path: Path) -> None:
    """After a restart training goes back to the last own model, not to w_0."""
    plan = four("local", rounds=2, n=2)

    class Late(Diverging):
        """Its training of round 2 diverges from everything but what a checkpoint says it trained
        last."""

        def fit(self, model: Vector, t: int) -> Vector:
            if np.array_equal(model, own[self._index]):
                return Softmax.fit(self, model, t)
            return np.full_like(model, np.nan)

    own = [Softmax(plan, i).fit(Softmax(plan, i).initial(), 1) for i in range(2)]
    for i in range(2):
        with StateDirectory(tmp_path / f"replica-{i}") as state:
            state.keep_identity(state.identity().model_copy(update={"index": i}))
            state.save(Checkpoint(plan.digest, i, 1, own[i] + 1, own[i], {}, {}))
    for result in run(plan, state=tmp_path, make_learner=Late):
        expected = Softmax(plan, result.index).fit(own[result.index], 2)
        np.testing.assert_array_equal(result.model, expected)
        (row,) = read_metrics(result.state)
        assert row.diverged
        assert row.notes[WENT_BACK]
        # By this method no other model is mixed in: the file needs to hold one.
        kept = newest_checkpoint(result.state)
        assert kept is not None
        np.testing.assert_array_equal(kept.own, kept.model)


def test_a_training_from_where_one_has_diverged_is_not_tried_again() -> None:
    tried = []

    def fit(model: Vector) -> Vector:
        tried.append(model)
        return model * np.float32(np.inf)

    one, two = np.ones(3, np.float32), np.full(3, 2, np.float32)
    plan = Plan(n=2)
    assert not train(lambda model: model + 1, one, two, plan).diverged
    assert train(fit, one, one.copy(), plan).model is not one
    assert len(tried) == 1
    result = train(fit, one, two, plan)
    assert len(tried) == 3
    assert result.model is result.start is two
    assert result.diverged
    assert not result.went_back
    assert train(fit, one, two, plan, first=two) == (one, two, False, False)


def test_untrained_is_one_of_whose_trainings_nothing_came() -> None:
    lost, back, apart = (True, {}), (True, {WENT_BACK: True}), (False, {"took_part": False})
    assert is_untrained([lost, lost, apart])
    assert not is_untrained([lost, back])
    assert not is_untrained([lost, (False, {})])
    assert not is_untrained([apart])


WILD = """
n = 2
rounds = 2
method = "random"
matching = { l = 1, k = 1 }
partition = { train_per_peer = 60 }
training = { lr = 1e38, epochs = 2 }
network = { linger = 3 }
"""


def command(arguments: list[str], app: Any, capsys: pytest.CaptureFixture[str]) -> tuple[int, str]:
    """Run a command in this process; return its exit code and what it said of errors."""
    with pytest.raises(SystemExit) as ended:
        run_command(lambda: app(arguments, standalone_mode=False))
    assert isinstance(ended.value.code, int)
    return ended.value.code, capsys.readouterr().err


def test_a_peer_that_never_learned_ends_with_a_hint_and_leaves_its_files(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    from peer.cli.main import app

    plan, state = tmp_path / "plan.toml", tmp_path / "state"
    plan.write_text(WILD)
    flags = ["--plan", str(plan), "--index", "0", "--replicas", "2", "--state", str(state)]
    code, said = command(flags, app, capsys)
    assert code == 2
    assert "error: training diverged in every round of peers 0, 1\nhint: inputs far from" in said
    assert "training diverged in round 1" in said
    for replica in ("replica-0", "replica-1"):
        assert [row.diverged for row in read_metrics(state / replica)] == [True, True]
        assert (state / replica / "models").is_dir()


@pytest.mark.parametrize(
    "backend", ["one-process", pytest.param("laboratory", marks=pytest.mark.ci)]
)
def test_a_simulated_run_of_which_all_diverges_fails(
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    backend: str,
) -> None:
    from simulations.cli.main import app

    monkeypatch.setattr("simulations.cli.runs.write_report", lambda out, **_: [out])  # it is slow
    plan, out = tmp_path / "plan.toml", tmp_path / "run"
    plan.write_text(WILD)
    flags = ["run", str(plan), "--backend", backend, "--out", str(out)]
    code, said = command(flags, app, capsys)
    assert code == 2
    assert "warning: training diverged at 2 of 2 peers, in 4 of their rounds" in said
    assert "error: training diverged in every round of every peer\nhint: inputs far" in said
    assert len(read_metrics(out)) == 4


def test_a_comparison_warns_and_fails_where_nothing_was_learned_at_all(
    capsys: pytest.CaptureFixture[str],
) -> None:
    good = {"peers": 4, "diverged_rounds": 0, "diverged_peers": 0, "untrained_peers": 0}
    bad = {"peers": 4, "diverged_rounds": 8, "diverged_peers": 4, "untrained_peers": 4}
    tell_divergence([good, {"peers": 4}])
    assert not capsys.readouterr().err
    tell_divergence([good, bad])
    line = "warning: training diverged in 1 of 2 runs, at 4 of 4 peers, in 8 of their rounds"
    assert line in capsys.readouterr().err
    with pytest.raises(Exception, match="in every round of every peer"):
        tell_divergence([bad, bad])


def test_a_model_that_nobody_would_take_has_diverged_as_well() -> None:
    """Others refuse a norm above network.norm_limit, and take who sends it for an attacker."""
    plan = Plan.model_validate({"n": 2, "network": {"norm_limit": 10.0}})
    small, large = np.ones(4, np.float32), np.full(4, 5.01, np.float32)
    assert not train(lambda _: 2.4 * small, small, small, plan).diverged
    assert train(lambda _: large, small, small, plan).diverged
    assert not is_usable(large, plan)
    assert is_usable(2.4 * small, plan)


@pytest.mark.parametrize("kind", ["sklearn-mlp", "sklearn-sgd"])
def test_an_estimator_diverges_as_any_other_model(kind: str) -> None:
    pytest.importorskip("sklearn")
    plan = Plan(n=2, model=kind, training=TrainingPlan(lr=0.1))
    x = np.random.default_rng(0).normal(size=(40, 4)).astype(np.float32) * np.float32(1e30)
    y = np.arange(40) % 3
    learner = EstimatorLearner(kind, PeerData(x, y, x, y, 3, (4,)), plan, 0)
    w = learner.initial()
    result = train(lambda model: learner.fit(model, 1), w, w, plan)
    assert result.diverged
    np.testing.assert_array_equal(result.model, w)
    for broken in (np.full_like(w, np.nan), np.full_like(w, np.inf)):
        assert not np.isfinite(learner.fit(broken, 2)).all()
        assert learner.train_losses([broken], 1) == [math.inf]
        assert 0 <= learner.evaluate(broken).accuracy <= 1
        assert len(learner.predict(broken, x)) == 40


class Broken(Softmax):
    """Peer 2 has a sample that makes every training diverge."""

    def __init__(self, plan: Plan, index: int, *_: Any) -> None:
        super().__init__(plan, index)
        self._is_broken = index == 2

    def fit(self, model: Vector, t: int) -> Vector:
        return super().fit(model, t) * np.float32(np.nan if self._is_broken else 1)


@pytest.mark.parametrize("method", ["auto", "panm-grad", "panm-loss", "random", "dpsgd"])
def test_nobody_gets_a_model_of_a_training_that_has_diverged(method):
    plan = four(method, rounds=3)
    population = ReferencePopulation(plan, method, learners=[Broken(plan, i) for i in range(4)])
    rows = [row for rows in population.run() for row in rows]
    assert {j for row in rows for j in row["neighbours"]} == {0, 1, 3}
