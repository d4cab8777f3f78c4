"""Odd models in the laboratory: what the device trains, both engines train alike; what it refuses,
they refuse with the same words."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from torch import nn

from peer.base.sources import Sources
from peer.errors import UserError
from peer.learning import from_samples
from peer.learning.build import prepare
from peer.plan import Plan
from simulations.engine.pool import Engine
from simulations.populations.reference import ReferencePopulation, make_learners
from simulations.populations.stacked import StackedPopulation
from simulations.running.launcher import ManagedProcess
from simulations.running.maker import ComputeOptions, PopulationMaker
from simulations.running.run import run_population, run_processes
from simulations.scenarios.run_scenario import run_real, run_scenario
from simulations.scenarios.spec.scenario import Scenario
from tests.support import odd_models
from tests.support.odd_models import REFUSED, WORKING
from tests.support.stacked import Laboratory


def make_plan(**changes: Any) -> Plan:
    return Plan.model_validate(
        {
            "n": 2,
            "rounds": 2,
            "method": "random",
            "matching": {"l": 1, "k": 1},
            "training": {"batch": 10},
            "partition": {"train_per_peer": 51, "test_per_peer": 20},
            "data": "digits",
            "model": "custom",
        }
        | changes
    )


def models_of(population: Any) -> Any:
    for _ in population.run(evaluate_every=2):
        pass
    return np.array(population.models)


@pytest.mark.parametrize("factory", WORKING, ids=lambda factory: factory.__name__)
def test_the_laboratory_trains_as_devices_do(factory: Any) -> None:
    plan, path = make_plan(), f"tests.support.odd_models:{factory.__name__}"
    reference = models_of(
        ReferencePopulation(
            plan, plan.method, learners=make_learners(plan, sources=Sources(model=path))
        )
    )
    with Laboratory(plan, plan.method, workers=0, exact=True, model=path) as laboratory:
        assert np.array_equal(models_of(laboratory), reference)
    with Laboratory(plan, plan.method, workers=0, model=path) as laboratory:
        assert np.allclose(models_of(laboratory), reference, atol=1e-4)


def twice(shape: tuple[int, ...], classes: int) -> nn.Module:
    """Uses one ReLU twice, as Python allows."""
    relu = nn.ReLU()
    return odd_models.layers(shape, classes, relu, nn.Linear(8, 8), relu)


def test_a_layer_without_weights_that_is_used_twice_is_stacked_twice() -> None:
    plan, path = make_plan(), f"{__name__}:twice"
    with Laboratory(plan, plan.method, workers=0, exact=True, model=path) as laboratory:
        exact = models_of(laboratory)
    with Laboratory(plan, plan.method, workers=0, model=path) as laboratory:
        assert laboratory.engine.stacked
        assert np.allclose(models_of(laboratory), exact, atol=1e-4)


@pytest.mark.parametrize("factory", REFUSED, ids=lambda factory: factory.__name__)
def test_the_laboratory_refuses_what_devices_refuse(factory: Any) -> None:
    plan, path = make_plan(), f"tests.support.odd_models:{factory.__name__}"
    told = []
    with pytest.raises(UserError) as live:
        prepare(plan, 0, model=path)
    for exact in (True, False):
        with pytest.raises(UserError) as refused:
            Laboratory(plan, plan.method, workers=0, exact=exact, model=path)
        told.append((refused.value.message, refused.value.hint))
    assert told == 2 * [(live.value.message, live.value.hint)]


@pytest.mark.parametrize("exact", [True, False])
def test_a_gate_without_samples_is_refused_for_the_peer_that_lacks_them(*, exact: bool) -> None:
    plan = make_plan(model="mlp", defence={"gate": True}, partition={"train_per_peer": 3})
    with pytest.raises(UserError) as live:
        prepare(plan, 0)
    with pytest.raises(UserError) as refused:
        Laboratory(plan, plan.method, workers=0, exact=exact)
    assert str(refused.value) == str(live.value)
    with pytest.raises(UserError) as reference:
        make_learners(plan)
    assert str(reference.value) == str(live.value)


def test_a_factory_that_makes_another_model_each_time_is_refused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    plan, path = make_plan(), "tests.support.odd_models:another_each_time"
    with pytest.raises(UserError, match="makes another model every time") as refused:
        make_learners(plan, sources=Sources(model=path))
    assert "torch's generator" in refused.value.hint
    # A large model is not built twice to find that out: then peers differ.
    monkeypatch.setattr(from_samples, "_LARGE", 0)
    with pytest.raises(UserError, match="peer 1's model has the digest") as refused:
        make_learners(plan, sources=Sources(model=path))
    assert "torch's generator" in refused.value.hint
    with pytest.raises(UserError, match="peer 0's model has the digest"):
        Laboratory(plan, plan.method, workers=0, model=path)


def test_a_run_that_cannot_begin_leaves_an_earlier_one_where_it_was(tmp_path: Path) -> None:
    plan, out = make_plan(), tmp_path / "run"
    with PopulationMaker(
        ComputeOptions(reference=True, sources=Sources(model="tests.support.odd_models:plain"))
    ) as maker:
        run_population(plan, out, maker=maker)
    before = {file: file.read_bytes() for file in out.rglob("*") if file.is_file()}
    for reference in (False, True):
        compute = ComputeOptions(
            reference=reference, sources=Sources(model="tests.support.odd_models:fails_in_training")
        )
        with (
            PopulationMaker(compute) as maker,
            pytest.raises(UserError, match="cannot be trained: RuntimeError: this model"),
        ):
            run_population(plan, out, maker=maker, overwrite=True)
        with (
            PopulationMaker(compute) as maker,
            pytest.raises(UserError, match="cannot be trained: RuntimeError: this model"),
        ):
            run_population(plan, tmp_path / "new", maker=maker)
    assert {file: file.read_bytes() for file in out.rglob("*") if file.is_file()} == before
    assert not (tmp_path / "new").exists()


def test_the_virtual_network_refuses_with_the_same_words(tmp_path: Path) -> None:
    scenario = Scenario.model_validate({"name": "odd", "plan": make_plan().model_dump()})
    compute = ComputeOptions(sources=Sources(model="tests.support.odd_models:fails_in_training"))
    with pytest.raises(UserError, match="cannot be trained: RuntimeError: this model"):
        run_scenario(scenario, tmp_path / "run", compute=compute, workers=0)
    assert not (tmp_path / "run").exists()


def test_what_a_process_says_it_ended_by_is_said_by_the_federation(tmp_path: Path) -> None:
    said = "import sys; sys.stderr.write('so\\nerror: too few\\nhint: add some\\n'); sys.exit(2)"
    worker = ManagedProcess("peer-0", [sys.executable, "-c", said], tmp_path / "peer-0")
    assert worker.mistake() is None
    worker.start()
    assert worker.process is not None
    worker.process.wait(60)
    mistake = worker.mistake()
    assert mistake is not None
    assert (mistake.message, mistake.hint) == ("too few", "add some")
    worker.command[2] = "import sys; print('error: too few', file=sys.stderr); sys.exit(1)"
    worker.start()
    worker.process.wait(60)
    assert worker.mistake() is None


@pytest.mark.release
def test_real_processes_refuse_with_the_same_words(tmp_path: Path) -> None:
    plan = make_plan(model="mlp", defence={"gate": True}, partition={"train_per_peer": 3})
    with pytest.raises(UserError) as live:
        prepare(plan, 0)
    with pytest.raises(UserError) as refused:
        run_processes(plan, tmp_path / "run")
    assert (refused.value.message, refused.value.hint) == (live.value.message, live.value.hint)
    scenario = Scenario.model_validate({"name": "few", "plan": plan.model_dump()})
    with pytest.raises(UserError) as refused:
        run_real(scenario, tmp_path / "real")
    assert (refused.value.message, refused.value.hint) == (live.value.message, live.value.hint)


def test_every_run_on_an_engine_begins_with_the_same_local_state() -> None:
    plan = make_plan()
    with Engine(plan, model="tests.support.odd_models:cumulative_batchnorm", workers=0) as engine:
        runs = [models_of(StackedPopulation(plan, plan.method, engine=engine)) for _ in range(2)]
    assert np.array_equal(*runs)
