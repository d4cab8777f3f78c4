"""Models of a person's own at live peers: restarts, predictions, and what is refused before it is
written or told."""

from __future__ import annotations

from pathlib import Path
from typing import Any
from unittest import mock

import numpy as np
import pytest
import torch
from safetensors.torch import load_file

from peer.errors import UserError
from peer.export.model import export_model
from peer.learning.build import prepare
from peer.plan import Plan
from peer.storage.checkpoint import Checkpoint
from peer.storage.state import StateDirectory, newest_checkpoint
from tests.support import odd_models
from tests.support.hosted import run
from tests.support.odd_models import REFUSED
from tests.support.stacked import Laboratory


def make_plan(**changes: Any) -> Plan:
    return Plan.model_validate(
        {
            "n": 2,
            "rounds": 6,
            "method": "local",
            "matching": {"l": 1, "k": 1},
            "training": {"batch": 10},
            "partition": {"train_per_peer": 51, "test_per_peer": 40},
            "network": {"request_timeout": 0.1, "linger": 0.1},
            "data": "digits",
            "model": "custom",
        }
        | changes
    )


class CrashError(Exception):
    """What ends a peer in the middle of its life."""


@pytest.mark.ci
@pytest.mark.parametrize("name", ["cumulative_batchnorm", "counts", "integer_parameter"])
def test_a_peer_that_is_killed_and_started_again_learns_the_same(name: str, tmp_path: Path) -> None:
    plan, model = make_plan(), f"tests.support.odd_models:{name}"
    whole = run(plan, state=tmp_path / "whole", model=model)

    save = StateDirectory.save

    def crash(state: StateDirectory, checkpoint: Checkpoint) -> None:
        if (checkpoint.index, checkpoint.t) == (0, 4):  # its row is written already
            raise CrashError
        save(state, checkpoint)

    with mock.patch.object(StateDirectory, "save", crash), pytest.raises(CrashError):
        run(plan, state=tmp_path / "killed", model=model)
    kept = newest_checkpoint(tmp_path / "killed" / "replica-0")
    assert kept is not None
    assert kept.t == 3
    again = run(plan, state=tmp_path / "killed", model=model)
    for one, other in zip(again, whole, strict=True):
        assert np.array_equal(one.model, other.model)
        assert one.scores == other.scores
        ends = [newest_checkpoint(result.state) for result in (one, other)]
        assert ends[0] is not None
        assert ends[1] is not None
        assert ends[0].local.keys() == ends[1].local.keys() != set()
        for key, value in ends[0].local.items():
            assert np.array_equal(value, ends[1].local[key])


@pytest.mark.parametrize("name", ["cumulative_batchnorm", "assigned_buffer"])
def test_live_peers_and_the_laboratory_reach_the_same_weights(name: str, tmp_path: Path) -> None:
    plan = make_plan(method="random", rounds=3, network={})  # no model may come too late
    path = f"tests.support.odd_models:{name}"
    results = run(plan, state=tmp_path, model=path)
    torch.set_num_threads(1)  # as a device does
    with Laboratory(plan, plan.method, workers=0, exact=True, model=path) as laboratory:
        for _ in laboratory.run():
            pass
        for result in results:
            assert np.array_equal(result.model, laboratory.models[result.index])


@pytest.mark.parametrize(
    "name", ["assigned_buffer", "integer_parameter", "cumulative_batchnorm", "counts"]
)
def test_a_checkpoint_predicts_as_the_peer_did(name: str, tmp_path: Path) -> None:
    plan, path = make_plan(rounds=3), f"tests.support.odd_models:{name}"
    result = run(plan, state=tmp_path, model=path)[0]
    learner, card = prepare(plan, result.index, model=path)
    x, y = learner._test
    classes = result.predict(x.numpy())
    assert float((classes == y.numpy()).mean()) == pytest.approx(result.scores.accuracy)
    out = tmp_path / "model.safetensors"
    export_model(result.state, out)
    module = getattr(odd_models, name)(card.schema.shape, card.schema.classes)
    module.load_state_dict(load_file(out))
    left = load_file(next((result.state / "models").glob("*.safetensors")))
    assert left.keys() == module.state_dict().keys()


@pytest.mark.parametrize(
    "factory",
    [odd_models.fails_in_training, odd_models.starts_with_nan, odd_models.ends_the_process],
    ids=lambda factory: factory.__name__,
)
def test_what_cannot_be_trained_ends_before_anything_is_written(
    factory: Any, tmp_path: Path
) -> None:
    message, hint = REFUSED[factory]
    with pytest.raises(UserError, match=message) as refused:
        run(make_plan(), state=tmp_path, model=f"tests.support.odd_models:{factory.__name__}")
    assert hint in refused.value.hint
    files = {file.name for file in tmp_path.rglob("*") if file.is_file()}
    assert files <= {"identity.json", "health.json", "lock", "audit.jsonl"}
