"""The mlp's written-out gradient learns what autograd does."""

import numpy as np
import pytest
from threadpoolctl import threadpool_limits

from peer.compute.architectures import mlp
from peer.data.dataset.partition import PeerData
from peer.learning.training.optimisation import MlpGradient
from peer.learning.training.torch_learner import TorchLearner
from peer.plan import Plan
from peer.plan.methods import TABLE_TRAINING


@pytest.mark.parametrize(
    ("classes", "task"),
    [(1, {"kind": "regression"}), (2, {}), (20, {}), (3, {"class_weights": "balanced"})],
)
@pytest.mark.parametrize("training", [TABLE_TRAINING, {"batch": 8}], ids=["adamw", "sgd"])
def test_it_differs_only_by_rounding_and_not_by_threads(classes, task, training, monkeypatch):
    rng = np.random.default_rng(0)
    x = rng.normal(size=(75, 9)).astype(np.float32)
    y = 2 * x[:, 0] if classes == 1 else rng.integers(classes, size=75)
    data = PeerData(x, y, x, y, classes, (9,))
    keys = {"n": 3, "method": "auto", "data": "own", "task": task, "training": training}
    written_out = TorchLearner(mlp((9,), classes), data, Plan(**keys), 0)
    monkeypatch.setattr(MlpGradient, "applies", lambda *_: False)
    usual = TorchLearner(mlp((9,), classes), data, Plan(**keys), 0)
    assert written_out._written_out and not usual._written_out
    start = rng.normal(0, 0.1, usual.initial().size).astype(np.float32)
    trained = written_out.fit(start, 1)
    assert np.abs(trained - start).max() > 0.01
    assert np.abs(trained - usual.fit(start, 1)).max() < 1e-5
    with threadpool_limits(2, "blas"):
        assert np.array_equal(written_out.fit(start, 1), trained)
