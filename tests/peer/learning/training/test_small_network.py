"""A small `nn.Sequential` of a tailored plan learns in numpy what it learns by autograd."""

import numpy as np
import pytest
import torch
from threadpoolctl import threadpool_limits
from torch import nn

from peer.data.dataset.calling import Calling
from peer.data.dataset.partition import PeerData
from peer.learning.training.torch_learner import TorchLearner
from peer.plan import Plan

CLASSES = 3


def images():
    return nn.Sequential(
        nn.Sequential(nn.Conv2d(2, 4, (3, 2), (2, 1), bias=False), nn.BatchNorm2d(4), nn.ReLU()),
        nn.Conv2d(4, 5, 2, stride=2, padding=(1, 0), dilation=(1, 2)),
        nn.Dropout(0.3),
        nn.Flatten(),
        nn.Linear(30, CLASSES),
    )


def pooled_images():
    return nn.Sequential(nn.Conv2d(2, CLASSES, 3, padding=1), nn.AdaptiveAvgPool2d(1), nn.Flatten())


def signals():
    return nn.Sequential(
        nn.Dropout(0.1),
        nn.BatchNorm1d(2, momentum=0.3),
        nn.Conv1d(2, 6, 4, stride=3, padding=2),
        nn.ReLU(inplace=True),
        nn.AdaptiveAvgPool1d(1),
        nn.Flatten(),
        nn.Linear(6, CLASSES, bias=False),
    )


class Named(nn.Sequential):
    pass


class Residual(nn.Sequential):
    def forward(self, x):
        return x + super().forward(x)


def vectors():
    relu = nn.ReLU()
    return Named(
        nn.Linear(7, 7), nn.BatchNorm1d(7), relu, nn.Linear(7, 7), relu, nn.Linear(7, CLASSES)
    )


def learner_of(make, shape, *, tailored):
    rng = np.random.default_rng(0)
    x = rng.normal(size=(40, *shape)).astype(np.float32)
    y = rng.choice(CLASSES, 40, p=[0.7, 0.2, 0.1])
    data = PeerData(x, y, x, y, CLASSES, shape, calling=Calling())
    training = {"steps": 3, "batch": 8, "lr": 0.1, "prior": True}
    plan = Plan(n=2, model="custom", data="own", tailored=tailored, training=training)
    with torch.random.fork_rng():
        torch.manual_seed(0)
        return TorchLearner(make(), data, plan, 0)


def trained(make, shape, *, tailored=True):
    """Return the vector and the local state after a round, and how often autograd has run."""
    learner = learner_of(make, shape, tailored=tailored)
    passes = []
    backward = torch.Tensor.backward
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(torch.Tensor, "backward", lambda loss: passes.append(backward(loss)))
        vector = learner.fit(learner.initial(), 1)
    assert np.abs(vector - learner.initial()).max() > 0.001
    return vector, learner.local_state(), len(passes)


@pytest.mark.ci
@pytest.mark.parametrize(
    ("make", "shape"),
    [(images, (2, 7, 8)), (pooled_images, (2, 4, 5)), (signals, (2, 17)), (vectors, (7,))],
)
def test_it_differs_from_autograd_only_by_rounding_and_not_by_threads(make, shape):
    vector, state, passes = trained(make, shape)
    usual, usual_state, usual_passes = trained(make, shape, tailored=False)
    assert (passes, usual_passes) == (0, 3)
    np.testing.assert_allclose(vector, usual, atol=1e-5)
    np.testing.assert_equal(state, usual_state)
    with threadpool_limits(2, "blas"):
        assert np.array_equal(trained(make, shape)[0], vector)


@pytest.mark.ci
@pytest.mark.parametrize(
    ("make", "shape"), [(images, (2, 7, 8)), (signals, (2, 17)), (vectors, (7,))]
)
def test_models_are_compared_as_by_torch_and_no_state_changes(make, shape, monkeypatch):
    learner = learner_of(make, shape, tailored=True)
    rival = learner.fit(learner.initial(), 1)
    model = learner.fit(rival, 2)
    state = learner.local_state()
    usual = learner_of(make, shape, tailored=False).contrast(rival, model, 1, held=False)
    monkeypatch.setattr(nn.functional, "linear", None)
    assert learner.contrast(rival, model, 1, held=False) == pytest.approx(usual, rel=1e-3)
    np.testing.assert_equal(learner.local_state(), state)


class Doubled(nn.Linear):
    def forward(self, x):
        return 2 * super().forward(x)


def hook_on_gradient(module):
    module[0].weight.register_hook(lambda gradient: gradient / 2)


CHANGES = {
    "hook": lambda module: module[0].register_forward_hook(lambda _, __, y: 2 * y),
    "hook on a gradient": hook_on_gradient,
    "subclass": lambda module: module.insert(0, Doubled(7, 7)),
    "residual": lambda module: module.insert(0, Residual(nn.Linear(7, 7))),
    "own forward": lambda module: setattr(module[2], "forward", torch.tanh),
    "other layer": lambda module: module.insert(1, nn.Tanh()),
    "frozen": lambda module: module[0].requires_grad_(False),
    "resting": lambda module: module[1].eval(),
    "tied": lambda module: setattr(module[3], "weight", module[0].weight),
    "cumulative statistics": lambda module: setattr(module[1], "momentum", None),
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_module_that_does_anything_else_keeps_autograd(change):
    def make():
        module = vectors()
        CHANGES[change](module)
        return module

    assert trained(make, (7,))[2] == 3


@pytest.mark.parametrize(
    ("make", "shape"),
    [
        (pooled_images, (2, 64, 64)),
        (lambda: nn.Sequential(nn.Linear(4, 2), nn.Flatten(), nn.Linear(10, CLASSES)), (5, 4)),
    ],
    ids=["large", "linear on sequences"],
)
def test_large_and_unusual_batches_keep_autograd(make, shape):
    assert trained(make, shape)[2] == 3
