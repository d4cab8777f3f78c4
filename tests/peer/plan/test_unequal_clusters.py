"""Clusters of different sizes: one definition for live peers, the laboratory and scenarios."""

from __future__ import annotations

from collections import Counter
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peer.errors import UserError
from peer.plan import Plan
from peer.storage.runs.rows import read_metrics, read_topology
from simulations.reports.purity_theory import stage_one
from simulations.running.maker import ComputeOptions, PopulationMaker
from simulations.running.run import run_population


def plan_of(sizes: list[int] | None, **more: Any) -> Plan:
    clusters = len(sizes or [0, 0])
    partition = {"kind": "label-permutation", "clusters": clusters, "train_per_peer": 20}
    if sizes is not None:
        partition["sizes"] = sizes
    return Plan.model_validate(
        {"n": sum(sizes or [6]), "rounds": 3, "partition": partition, **more}
    )


@given(sizes=st.lists(st.integers(1, 12), min_size=1, max_size=5).filter(lambda s: sum(s) > 1))
def test_clusters_have_their_sizes_and_any_first_peers_are_balanced(sizes: list[int]) -> None:
    plan = plan_of(sizes)
    clusters = [plan.cluster_of(i) for i in range(plan.n)]
    assert Counter(clusters) == Counter(dict(enumerate(sizes)))
    for m in range(1, plan.n + 1):
        for c, size in enumerate(sizes):
            assert abs(clusters[:m].count(c) - size * m / plan.n) < 2


def test_equal_sizes_are_what_a_plan_without_sizes_has() -> None:
    assert [plan_of([3, 3]).cluster_of(i) for i in range(6)] == [0, 1, 0, 1, 0, 1]
    assert [plan_of(None).cluster_of(i) for i in range(6)] == [0, 1, 0, 1, 0, 1]


def test_a_plan_without_sizes_keeps_the_digest_that_it_had_before_there_were_any() -> None:
    assert Plan(n=2).digest == "c12d410f4ec385a613cda467355be975"
    assert plan_of([3, 3]).digest != plan_of(None).digest
    assert Plan.from_toml(plan_of([2, 4]).to_toml()) == plan_of([2, 4])
    assert plan_of([2, 4]).partition.label == "label-permutation-2(2,4)"


@pytest.mark.parametrize(
    ("partition", "n", "message"),
    [
        ({"clusters": 2, "sizes": [2, 3, 1]}, 6, "sizes has 3 numbers for clusters = 2"),
        ({"clusters": 2, "sizes": [2, 3]}, 6, "partition.sizes are 5 peers in sum, not n = 6"),
        ({"clusters": 2, "sizes": [0, 6]}, 6, "partition.sizes"),
    ],
)
def test_sizes_that_do_not_fit_are_mistakes(
    tmp_path: Path, partition: dict[str, Any], n: int, message: str
) -> None:
    file = tmp_path / "plan.toml"
    keys = "\n".join(f"{key} = {value}" for key, value in partition.items())
    file.write_text(f'n = {n}\n[partition]\nkind = "rotation"\n{keys}\n')
    with pytest.raises(UserError, match=message):
        Plan.load(file)


def test_a_run_of_unequal_clusters_counts_precision_and_recall_by_them(tmp_path: Path) -> None:
    plan = plan_of([2, 5], method="oracle", matching={"l": 3, "k": 1})
    with PopulationMaker(ComputeOptions(reference=True)) as maker:
        run_population(plan, tmp_path, maker=maker)
    clusters = [plan.cluster_of(i) for i in range(7)]
    for row, choice in zip(read_metrics(tmp_path), read_topology(tmp_path), strict=True):
        assert (row.cluster, row.precision, row.recall) == (clusters[row.index], 1.0, 1.0)
        own = [j for j in range(7) if clusters[j] == clusters[row.index] and j != row.index]
        assert choice.bag == own
    assert stage_one(plan) is None
