"""A population on several shards has the choices, and with `exact` the bits, of one engine."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import numpy as np
import pytest

from peer.errors import UserError
from peer.network.wire.vectors import WIDTH
from peer.plan import Plan
from simulations.engine import sharded
from simulations.engine.shard import Shard
from simulations.engine.sharded import ShardedEngine
from simulations.populations.stacked import StackedPopulation
from tests.support.stacked import Laboratory


class LocalShards:
    """Shards in this process, which do every call at once."""

    def __init__(self, plan: Plan, cuts: Sequence[int], **options: Any) -> None:
        ranges = [range(*pair) for pair in itertools.pairwise(cuts)]
        self.count = len(ranges)
        self.shards = [Shard(plan, own, {"workers": 0, **options}) for own in ranges]

    def submit(self, shard: int, name: str, *arguments: Any) -> Any:
        return getattr(self.shards[shard], name)(*arguments)

    def results(self, submitted: Sequence[Any]) -> list[Any]:
        return list(submitted)

    def close(self) -> None:
        for own in self.shards:
            own.close()


def make_plan(method: str = "panm-grad", **changes: Any) -> Plan:
    table: dict[str, Any] = {
        "n": 9,
        "rounds": 6,
        "method": method,
        "matching": {"l": 4, "k": 2, "t1": 3, "tau": 1},
        "partition": {"kind": "rotation", "clusters": 2, "train_per_peer": 24, "test_per_peer": 40},
        "training": {"batch": 8},
    }
    for key, value in changes.items():
        table[key] = {**table[key], **value} if key in table and isinstance(value, dict) else value
    return Plan.model_validate(table)


@contextmanager
def engine(plan: Plan, cuts: Sequence[int] = (0, 2, 6, 9), **options: Any) -> Iterator[Any]:
    calls = LocalShards(plan, cuts, **options)
    made = ShardedEngine(plan, calls, exact=bool(options.get("exact")))
    yield made
    made.close()


def told(rows: list[list[dict[str, Any]]], *, exact: bool) -> list[list[dict[str, Any]]]:
    """Return rows without the figures that other orders of sums change in their last digits."""
    if exact:
        return rows
    keys = ("t", "index", "bag", "neighbours", "precision", "recall", "payload_received")
    return [[{key: row[key] for key in keys} for row in own] for own in rows]


PLANS = {
    "sketch": make_plan(),
    "vectors": make_plan(matching={"evidence": "exact"}),
    "loss": make_plan("panm-loss"),
    "weighted, local statistics": make_plan(
        "panm-loss",
        matching={"weighting": "samples"},
        model="cnn",
        training={"statistics": "local"},
    ),
    "float16, gate": make_plan("pens", network={"precision": "float16"}, defence={"gate": True}),
    "float32": make_plan("random", network={"precision": "float32"}),
}


@pytest.mark.ci(
    "sketch-stacked", "vectors-exact", "loss-stacked", "float16, gate-exact", "float32-stacked"
)
@pytest.mark.parametrize("exact", [False, True], ids=["stacked", "exact"])
@pytest.mark.parametrize("name", PLANS)
def test_shards_choose_as_one_engine_does(
    name: str, exact: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    plan = PLANS[name]
    # A model of room: every loss is computed by parts, and models cross in many columns.
    monkeypatch.setattr(sharded, "LENT", 3000)
    with Laboratory(plan, plan.method, workers=0, exact=exact) as whole:
        here = list(whole.run())
        models = np.array(whole.models)
    with engine(plan, exact=exact) as shards:
        population = StackedPopulation(plan, plan.method, engine=shards)
        there = list(population.run())
        assert told(there, exact=exact) == told(here, exact=exact)
        if exact:
            assert np.array_equal(shards.models, models)
        else:
            assert np.allclose(shards.models, models, atol=1e-3)


def test_what_crosses_is_what_must() -> None:
    plan = make_plan("oracle", matching={"k": 8, "l": 8, "t1": 1}, rounds=1)
    with engine(plan, cuts=(0, 4, 9)) as shards:
        next(StackedPopulation(plan, plan.method, engine=shards).run())
        # Clusters are i mod 2: both shards have members of both, so all models cross.
        whole = shards.manifest.size * WIDTH[plan.network.precision]
        assert shards.moved == shards.needed == 9 * whole


def test_no_shard_holds_the_models_of_others() -> None:
    plan = make_plan()
    with engine(plan, cuts=(0, 4, 9)) as shards:
        own = shards._calls.shards[0]
        assert own.models.shape == own.trained.shape == (4, shards.manifest.size)


@pytest.mark.parametrize(
    "plan",
    [make_plan("cfl"), make_plan(defence={"clip": 1.0}), make_plan(defence={"rule": "median"})],
    ids=["central", "clip", "median"],
)
def test_what_shards_do_not_run_is_refused(plan: Plan) -> None:
    with pytest.raises(UserError, match=r"several nodes|coordinator"):
        sharded.check(plan)
