"""The dual form of the first layer trains what a device trains."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pytest

from peer.base.sources import Sources
from peer.plan import Plan
from simulations.engine.dual import DualLinear, is_cheaper
from simulations.engine.pool import Engine
from simulations.populations.reference import make_learners
from simulations.running.run import changed


@pytest.mark.parametrize(
    "changes",
    [
        {},
        {"training.momentum": 0.0, "training.epochs": 3},
        {"defence.gate": True},
        {"training.epochs": 1},
    ],
)
def test_it_agrees_with_plain_sgd(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, changes: dict[str, Any]
) -> None:
    images = np.random.default_rng(0).integers(256, size=(300, 20, 20), dtype=np.uint8)
    np.savez(tmp_path / "images.npz", x=images, y=np.arange(300) % 5)
    data = f"npz:{tmp_path / 'images.npz'}"
    keys = {"partition.train_per_peer": 45, "training.batch": 20, "training.lr": 0.01}
    plan = changed(Plan(n=3, method="random", data="own"), keys | changes)
    finish, rounds = DualLinear.finish, []
    monkeypatch.setattr(DualLinear, "finish", lambda layer: rounds.append(finish(layer)))
    learners = make_learners(plan, sources=Sources(data=data))
    with Engine(plan, data=data, workers=0) as engine:
        for t in (1, 2):
            expected = [own.fit(w, t) for own, w in zip(learners, engine.models, strict=True)]
            engine.train(t)
            np.testing.assert_allclose(engine.trained, expected, atol=1e-6)
            engine.reset(expected)
    assert len(rounds) == 2


def test_it_is_taken_where_it_is_faster() -> None:
    assert is_cheaper((200, 784), 500, 1000)
    assert is_cheaper((200, 784), 500, 500)
    assert not is_cheaper((200, 784), 500, 250)
    assert not is_cheaper((200, 784), 5000, 10_000)
