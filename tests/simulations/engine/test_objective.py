"""Sites of unequal size, regression, class weights and AdamW: batched as on a device."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pytest
from torch import nn

from peer.learning.learner import Scores
from peer.plan import Plan
from simulations.engine.pool import Engine
from simulations.engine.shares import Holding
from simulations.running.run import changed

SIZES = (3, 9, 21, 41, 42, 130)
REGRESSION = {"task.kind": "regression"}
ADAMW = {"training.optimiser": "adamw", "training.lr": 0.01, "training.weight_decay": 0.1}
WEIGHTS = {"task.class_weights": "balanced"}
CASES = {
    "regression, damped": REGRESSION | {"training.lr": 0.2, "training.weight_decay": 0.01},
    "regression, adamw": REGRESSION | ADAMW,
    "regression, adamw, steps": REGRESSION | ADAMW | {"training.steps": 5},
    "regression, proximal": REGRESSION | {"method": "ditto"},
    "classes, adamw, proximal": ADAMW | {"method": "ditto"},
    "class weights": WEIGHTS,
    "class weights, prior, adamw": WEIGHTS | ADAMW | {"training.prior": True},
}


def sites(folder: Path, keys: dict[str, Any]) -> tuple[Plan, str]:
    rng, lines = np.random.default_rng(0), ["a,b,c,y,site"]
    for site, size in enumerate(SIZES):
        for x in rng.normal(site / 3, 1 + site / 2, (size, 3)):
            y = x[0] - x[1] + rng.standard_t(2)  # some errors lie beyond Huber's threshold
            label = y if keys.get("task.kind") else "abc"[int(y > 0) + int(y > 2)]
            lines.append(",".join(map(str, [*x, label, f"s{site}"])))
    (folder / "t.csv").write_text("\n".join(lines))
    plan = {"n": len(SIZES), "method": "random", "data": "own", "partition": {"kind": "sites"}}
    plan |= {"table": {"label": "y", "group": "site"}, "training": {"batch": 8}}
    return changed(Plan.model_validate(plan), keys), str(folder / "t.csv")


def figures(scores: Scores) -> dict[str, float]:
    found = {"accuracy": scores.accuracy, "loss": scores.loss, **scores.named}
    return {name: value for name, value in found.items() if value is not None}


def assert_alike(batched: Engine, exact: Engine, t: int) -> None:
    everyone = range(len(batched.peers))
    for engine in (batched, exact):
        engine.train(t)
    assert np.abs(exact.trained - exact.models).max(axis=1).min() > 1e-3
    np.testing.assert_allclose(batched.trained, exact.trained, rtol=0, atol=2e-5)
    pairs = [(i, j) for i in everyone for j in (0, everyone[-1])]
    assert batched.losses(t, pairs) == pytest.approx(exact.losses(t, pairs), rel=1e-4)
    for engine in (batched, exact):
        engine.reset(exact.trained)
    for one, other in zip(batched.evaluate(), exact.evaluate(), strict=True):
        assert figures(one) == pytest.approx(figures(other), rel=1e-4)


@pytest.mark.parametrize("case", CASES)
def test_batched_sites_train_compare_and_evaluate_as_devices_do(tmp_path: Path, case: str) -> None:
    plan, data = sites(tmp_path, CASES[case])
    with (
        Engine(plan, data=data, workers=0) as batched,
        Engine(plan, data=data, workers=0, exact=True) as exact,
    ):
        assert (batched.stacked, exact.stacked) == (True, False)
        for t in (1, 2):
            assert_alike(batched, exact, t)
        if plan.proximal:
            near = [own.fit_alone(5, exact.models[5], 3, exact.initial) for own in (batched, exact)]
            np.testing.assert_allclose(*near, rtol=0, atol=2e-5)


def normed(shape: tuple[int, ...], outputs: int) -> nn.Module:
    hidden = nn.Linear(shape[0], 16, bias=False), nn.BatchNorm1d(16), nn.ReLU(), nn.Dropout(0.3)
    return nn.Sequential(*hidden, nn.Linear(16, outputs))


@pytest.mark.parametrize("shard", [None, range(3, 6)])
def test_batch_norm_and_dropout_with_adamw_also_in_a_shard(tmp_path: Path, shard: range) -> None:
    plan, data = sites(tmp_path, CASES["class weights, prior, adamw"] | {"model": "custom"})
    options = {"data": data, "workers": 0, "model": f"{__name__}:normed", "shard": shard}
    with Engine(plan, **options) as batched, Engine(plan, exact=True, **options) as exact:
        assert batched.stacked
        assert_alike(batched, exact, 1)


@pytest.mark.parametrize("case", ["regression, damped", "class weights, prior, adamw"])
def test_other_data_bring_their_own_damping_weights_and_prior(tmp_path: Path, case: str) -> None:
    plan, data = sites(tmp_path, CASES[case])
    options = {"data": data, "workers": 0}
    options["holdings"] = [Holding(i, plan.cluster_of(i)) for i in (*range(plan.n), 5)]
    with Engine(plan, **options) as batched, Engine(plan, exact=True, **options) as exact:
        assert_alike(batched, exact, 1)
        for engine in (batched, exact):
            engine.hold(1, plan.n)
        assert_alike(batched, exact, 2)
