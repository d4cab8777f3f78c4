"""Models under differential privacy: what Opacus cannot do, or does without a word, is refused."""

from __future__ import annotations

import warnings
from typing import Any

import numpy as np
import pytest
import torch
from torch import Tensor, nn
from torch.nn.functional import linear

from peer.data.dataset.partition import PeerData
from peer.errors import UserError
from peer.learning.training.torch_learner import TorchLearner
from peer.plan import Plan

layers = pytest.importorskip("opacus.layers")

PLAN = Plan.model_validate(
    {
        "n": 2,
        "rounds": 3,
        "method": "random",
        "matching": {"l": 1, "k": 1},
        "training": {"batch": 10},
        "privacy": {"noise": 1.0, "epsilon": 100.0, "clip": 1.0},
    }
)


class Part(nn.Module):
    """One layer, whatever it is, and a linear one."""

    def __init__(self, part: nn.Module | None = None, width: int = 4) -> None:
        super().__init__()
        if part is not None:
            self.part = part
        self.output = nn.Linear(width, 3)

    def forward(self, x: Tensor) -> Tensor:
        return self.output(self.part(x))


class Recurrent(Part):
    def forward(self, x: Tensor) -> Tensor:
        return self.output(self.part(x[:, None])[0][:, -1])


class Attentive(Part):
    def forward(self, x: Tensor) -> Tensor:
        x = x[:, None]
        return self.output(self.part(x, x, x)[0][:, 0])


class Bag(Part):
    def forward(self, x: Tensor) -> Tensor:
        return self.output(self.part(x.abs().long().clamp(max=3)))


class Raw(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.w = nn.Parameter(torch.randn(3, 4))

    def forward(self, x: Tensor) -> Tensor:
        return x @ self.w.T


class Functional(Part):
    """Uses a layer's weight once more, past the layer."""

    def forward(self, x: Tensor) -> Tensor:
        return self.output(linear(torch.relu(self.part(x)), self.part.weight))


class Twice(Part):
    def forward(self, x: Tensor) -> Tensor:
        return self.output(self.part(torch.relu(self.part(x))))


class Unused(Part):
    def forward(self, x: Tensor) -> Tensor:
        return self.output(x)


class Mixing(Part):
    """Takes the mean of its batch."""

    def forward(self, x: Tensor) -> Tensor:
        return self.output(x - x.mean(0))


class Averaging(Part):
    """Keeps a running mean."""

    def __init__(self) -> None:
        super().__init__()
        self.register_buffer("centre", torch.zeros(4))

    def forward(self, x: Tensor) -> Tensor:
        if self.training:
            self.centre = 0.9 * self.centre + 0.1 * x.mean(0)
        return self.output(x - self.centre)


def frozen() -> nn.Module:
    module = Part(nn.Linear(4, 4))
    module.part.requires_grad_(requires_grad=False)
    return module


def tied() -> nn.Module:
    one, other = nn.Linear(4, 4), nn.Linear(4, 4)
    other.weight = one.weight
    return Part(nn.Sequential(one, nn.ReLU(), other))


def make_learner(module: nn.Module) -> TorchLearner:
    rng = np.random.default_rng(0)
    x = rng.normal(size=(40, 4)).astype(np.float32)
    y = np.arange(40) % 3
    return TorchLearner(module, PeerData(x, y, x, y, 3, (4,)), PLAN, 0)


@pytest.mark.parametrize(
    ("module", "message", "hint"),
    [
        (Recurrent(nn.LSTM(4, 4, batch_first=True)), "nn.LSTM", "opacus.layers.DPLSTM"),
        (Recurrent(nn.GRU(4, 4, batch_first=True)), "nn.GRU", "opacus.layers.DPGRU"),
        (Attentive(nn.MultiheadAttention(4, 2)), "nn.Multihead", "opacus.layers.DPMultihead"),
        (Bag(nn.EmbeddingBag(4, 4)), "ValueError", "no EmbeddingBag"),
        (Part(nn.BatchNorm1d(4)), "BatchNorm cannot support", "GroupNorm"),
        (
            Part(nn.Sequential(nn.Unflatten(1, (1, 4)), nn.InstanceNorm1d(
                1, affine=True, track_running_stats=True), nn.Flatten())),
            "running stats",
            "track_running_stats=False",
        ),
        (Part(nn.Sequential(nn.Linear(4, 4), nn.ReLU(inplace=True))), "inplace", "inplace=True"),
        (Functional(nn.Linear(4, 4)), "of part.weight by sample do not add up", "its own layer"),
        (Mixing(), "what it computes of a sample depends on others", "sample by sample"),
        (Averaging(), "changes its buffer centre in training", "statistics"),
    ],
    ids=lambda value: type(value).__name__ if isinstance(value, nn.Module) else "",
)  # fmt: skip
def test_what_dp_sgd_cannot_do_is_one_line(module: nn.Module, message: str, hint: str) -> None:
    with warnings.catch_warnings(), pytest.raises(UserError, match=message) as refused:
        warnings.simplefilter("error")
        make_learner(module).try_step()
    assert str(refused.value).startswith("privacy: ")
    assert hint in refused.value.hint
    assert "\n" not in str(refused.value)


@pytest.mark.parametrize(
    "module",
    [
        Part(nn.LayerNorm(4)), Part(nn.Dropout(0.5)), Part(nn.PReLU()), Raw(), frozen(), tied(),
        Twice(nn.Linear(4, 4)), Unused(nn.Linear(4, 4)),
        Recurrent(layers.DPLSTM(4, 4, batch_first=True)),
    ],
    ids=lambda module: type(module).__name__,
)  # fmt: skip
def test_what_dp_sgd_can_do_is_tried_for_nothing(module: Any) -> None:
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        learner = make_learner(module)
        before = learner.local_state()
        learner.try_step()
        assert learner._budget.spent == []
        assert learner.local_state().keys() == before.keys()
        assert np.array_equal(learner._flat.vector(), learner.initial())
        trained = learner.fit(learner.initial(), 1)
    assert np.isfinite(trained).all()
    assert not np.array_equal(trained, learner.initial())
