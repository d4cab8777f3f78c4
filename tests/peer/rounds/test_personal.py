"""The model that a peer exports: a moving average, or Ditto's personal model."""

from __future__ import annotations

import signal
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch

from peer.data.dataset.partition import deal
from peer.data.loading.loading import load_dataset
from peer.errors import UserError
from peer.export.model import load_model
from peer.learning.modules.models import build_model
from peer.learning.training.schedule import batches, epoch_orders
from peer.learning.training.torch_learner import TorchLearner
from peer.plan import Plan
from peer.runtime.start.plan_check import check_plan
from simulations.populations.reference import ReferencePopulation
from simulations.running.run import changed
from tests.peer.storage.test_crashes import life_until, whole_run

PLAN = changed(Plan(n=2, rounds=6, method="random"), {"partition.train_per_peer": 60})


def test_the_moving_average_is_exported_and_changes_no_shared_model() -> None:
    plain = ReferencePopulation(PLAN, "random")
    averaged = ReferencePopulation(changed(PLAN, {"matching.ema": 0.7}), "random")
    mean = None
    for _, rows in zip(plain.run(), averaged.run(), strict=True):
        mean = plain.models[0] if mean is None else 0.7 * mean + 0.3 * plain.models[0]
        np.testing.assert_array_equal(averaged.models, plain.models)
        np.testing.assert_allclose(averaged.exported[0], mean, atol=1e-6)
        assert rows[0]["loss"] == pytest.approx(plain.learners[0].evaluate(mean).loss, rel=1e-5)


def test_ditto_is_sgd_on_the_papers_objective() -> None:
    plan = changed(PLAN, {"method": "ditto", "matching.proximal": 0.7})
    data = deal(load_dataset("digits", seed=0), plan, 0, own=False)
    module, twin = (build_model("mlp", data.shape, data.classes, 0) for _ in range(2))
    learner = TorchLearner(twin, data, plan, 0)
    anchor = learner.initial() + np.float32(0.1)
    optimiser = torch.optim.SGD(module.parameters(), plan.training.lr, plan.training.momentum)
    x, y = torch.from_numpy(data.train_x), torch.from_numpy(data.train_y)
    for order in epoch_orders(plan, 0, 1, len(y)):
        for batch in batches(order, plan.training.batch):
            optimiser.zero_grad()
            apart = torch.nn.utils.parameters_to_vector(module.parameters()) - torch.tensor(anchor)
            loss = torch.nn.functional.cross_entropy(module(x[batch]), y[batch])
            (loss + 0.7 / 2 * apart.square().sum()).backward()
            optimiser.step()
    expected = torch.nn.utils.parameters_to_vector(module.parameters()).detach()
    np.testing.assert_allclose(learner.fit_near(learner.initial(), anchor, 1), expected, atol=1e-6)


@pytest.mark.parametrize("changes", [{"model": "sklearn-sgd"}, {"privacy.noise": 1.0}])
def test_ditto_says_what_it_cannot_train(changes: dict[str, Any]) -> None:
    with pytest.raises(UserError, match="ditto"):
        check_plan(changed(PLAN, {"method": "ditto", **changes}))


@pytest.mark.release
def test_kith_with_a_moving_average_goes_on_after_kill_9(tmp_path: Path) -> None:
    keys = {"method": "kith", "rounds": 12, "matching.ema": 0.999, "network.linger": 5}
    plan, file, state = changed(PLAN, keys), tmp_path / "plan.toml", tmp_path / "state"
    file.write_text(plan.to_toml())
    moment = {"operation": 1, "times": 6, "name": "replica-0/.checkpoint-"}
    assert life_until(file, state, **moment) == -signal.SIGKILL
    assert whole_run(file, state, text=plan.to_toml()).returncode == 0
    saved = load_model(state / "replica-0").checkpoint
    assert (saved.t, [j for j, _ in saved.matcher["likeness"]]) == (12, [1])
    undisturbed = ReferencePopulation(plan, "kith")
    list(undisturbed.run())
    # The average is nearly the model of round 1, which only the checkpoint can have kept.
    np.testing.assert_allclose(saved.exported, undisturbed.exported[0], atol=2e-3)
