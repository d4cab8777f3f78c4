"""A learner of an adjusted plan can still train as one of the founding plan does."""

import numpy as np
import pytest

from peer.learning.build import make_learner
from peer.plan import Plan
from peer.plan.adjustment import with_values


@pytest.mark.parametrize("model", ["mlp", "sklearn-mlp"])
@pytest.mark.parametrize("task", ["classification", "regression"])
@pytest.mark.parametrize(
    "edit", [{"training.lr": 50.0}, {"training.optimiser": "adamw", "training.batch": 5}]
)
def test_nothing_of_an_edit_enters_training_by_the_founding_plan(tmp_path, model, task, edit):
    x = np.random.default_rng(0).normal(size=(60, 3)).astype(np.float32)
    np.savez(tmp_path / "own.npz", x=x, y=x[:, 0] if task == "regression" else (x[:, 0] > 0) * 1)
    data = f"npz:{tmp_path / 'own.npz'}"
    founding = Plan(n=2, method="local", model=model, data="own", task={"kind": task})
    before = make_learner(founding, 0, data=data)
    after = make_learner(with_values(founding, edit).founded_as(founding), 0, data=data)
    start = before.initial()
    assert np.array_equal(after.following(founding).fit(start, 1), before.fit(start, 1))
    assert not np.array_equal(after.fit(start, 1), before.fit(start, 1))
