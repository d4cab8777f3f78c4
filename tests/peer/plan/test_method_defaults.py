"""What a method decides where the plan says nothing, and what the plan may say instead."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest

from peer.errors import UserError
from peer.learning.trial import check_samples
from peer.plan import Plan
from simulations.populations.reference import ReferencePopulation
from simulations.running.maker import ComputeOptions, PopulationMaker


def plan(method: str, **tables: Any) -> Plan:
    return Plan.model_validate({"n": 4, "rounds": 6, "method": method, **tables})


def test_a_number_that_is_written_counts_and_the_rest_is_the_methods() -> None:
    usual = plan("kith")
    assert usual.gated
    assert usual.defence_in_use.gate_numbers() == usual.traits.gate
    written = plan("kith", defence={"gate_ratio": 1.05}).defence_in_use.gate_numbers()
    assert (written.ratio, written.samples) == (1.05, 20)
    assert plan("panm-grad", defence={"gate": True}).held_out(1000) == 60
    assert plan("panm-grad", defence={"gate": True}).held_out(100) == 25
    assert [usual.held_out(samples) for samples in (1000, 100, 5, 3)] == [20, 10, 1, 0]


def test_equal_runs_have_equal_digests_and_others_not() -> None:
    usual = plan("kith")
    for same in (
        plan("kith", defence={"gate": True}),
        plan("kith", matching={"merge": "bag", "outer_momentum": 0.5, "sketch_buckets": 512}),
        Plan.from_toml(usual.to_toml()),
    ):
        assert same.digest == usual.digest
    for other in (
        plan("kith", defence={"gate": False}),
        plan("kith", network={"quantisation": 0}),
        plan("kith", matching={"ema": 0.5}),
        plan("kith", defence={"gate_ratio": 1.05}),
        plan("kith", matching={"merge": "none"}),
        plan("kith", matching={"merge_rounds": 2}),
        plan("kith", matching={"outer_momentum": 0.0}),
    ):
        assert other.digest != usual.digest


def test_momentum_rests_while_peers_merge() -> None:
    assert [plan("kith").outer_momentum_in(t) for t in range(1, 7)] == [0.5] * 3 + [0.0] * 3
    steady = plan("kith", matching={"merge": "none"})
    assert [steady.outer_momentum_in(t) for t in (1, 6)] == [0.5, 0.5]


def test_local_has_nothing_to_merge_and_privacy_no_gate() -> None:
    alone = plan("local", matching={"merge": "all", "outer_momentum": 0.5})
    assert (alone.merge, alone.outer_momentum) == (None, 0.0)
    assert not plan("kith", privacy={"noise": 1.0}).gated


def test_only_a_gate_that_was_asked_for_refuses_small_peers() -> None:
    check_samples(plan("kith"), 3)
    with pytest.raises(UserError, match="3 are too few"):
        check_samples(plan("kith", defence={"gate": True}), 3)


@pytest.mark.parametrize("samples", [3, 8])
def test_peers_too_small_to_judge_take_part_without_a_gate(samples: int) -> None:
    small = plan(
        "kith",
        partition={"train_per_peer": samples, "test_per_peer": 20},
        training={"batch": 4},
        network={"quantisation": 0},
    )
    reference = ReferencePopulation(small, "kith")
    expected = list(reference.run())
    with PopulationMaker(workers=0) as maker:
        population = maker.make(small)
        rows = list(population.run())
        assert np.allclose(np.stack([*population.models]), np.stack(reference.models), atol=1e-3)
    for own, other in zip(rows, expected, strict=True):
        assert [row["neighbours"] for row in own] == [row["neighbours"] for row in other]


@pytest.mark.parametrize(("method", "gate"), [("kith", True), ("kith", False), ("fedfomo", None)])
def test_a_shared_engine_holds_out_what_the_plan_does(method: str, gate: bool | None) -> None:
    own = plan(method, rounds=2, defence={"gate": gate}, partition={"train_per_peer": 60})
    with PopulationMaker(ComputeOptions(exact=True), workers=0) as maker:
        assert list(maker.make(own).run()) == list(ReferencePopulation(own, method).run())


def test_a_remembered_digest_passes_to_no_other_plan() -> None:
    plan = Plan(n=4)
    digests = {plan.digest}
    for seed in range(1, 50):  # each copy is freed, and the next takes its place in memory
        digests.add(plan.model_copy(update={"seed": seed}).digest)
    assert len(digests) == 50
    assert (plan, vars(plan)) == (Plan(n=4), vars(Plan(n=4)))
