"""Kept models, and checkpoints that refer to the round before, under crashes and damage."""

import errno
import os
from functools import partial
from itertools import count

import numpy as np
import pytest

from panmesh import Plan
from peer.network.wire.counters import Counters
from peer.storage.checkpoint import Checkpoint, PeerState, newest_checkpoint, usable_checkpoint
from peer.storage.generations import directory_in_use
from peer.storage.kept_models import kept_models, pin_model
from peer.storage.recorder import Recorder
from peer.storage.state import StateDirectory
from tests.peer.storage.test_crashes import Halfway, model
from tests.support.faults import copied, killed

PLAN = Plan(n=2, rounds=1, until="open", renew=1, pace=60, method="local")


def learn(path, until, plan=PLAN):
    """Save rounds as a peer does, from where it was."""
    with StateDirectory(path) as state:
        recorder = Recorder(
            plan=plan, index=0, manifest=Halfway(plan, 0).manifest, state=state,
            counters=Counters(), budget=None, on_round=None,
        )  # fmt: skip
        with recorder._writer:
            if found := state.newest():
                recorder.resume(found)
            for t in range(found.t + 1 if found else 1, until + 1):
                recorder.save(PeerState(t, model(t), -model(t), {}, previous=model(t - 1)))


def kept_rounds(path):
    return [usable_checkpoint(folder).t for folder in kept_models(path)]


def resumed(path):
    with StateDirectory(path) as state:
        return state.newest()


def test_a_kill_at_any_file_operation_loses_no_kept_model(tmp_path):
    def pin_and_renew(path):
        pin_model(path, 2)
        learn(path, 7)

    before = tmp_path / "before"
    learn(before, 1)
    pin_model(before, 1)
    learn(before, 6)
    for operation in count():
        path = copied(before, tmp_path / str(operation))
        if not killed(operation, path, partial(pin_and_renew, path)):
            break
        assert usable_checkpoint(directory_in_use(path)).t in (1, 2)
        assert {2, 3, 4, 5, 6} <= {*kept_rounds(path)}
        pin_model(path, 2)
        learn(path, 8)
        assert kept_rounds(path) == [2, 4, 5, 6, 7, 8]
        assert not list(path.glob("kept/.*"))
    assert operation > 20


def test_models_are_kept_without_hard_links_too(tmp_path, monkeypatch):
    def refuse(*_):
        raise OSError(errno.EPERM, "no links")

    monkeypatch.setattr(os, "link", refuse)
    learn(tmp_path, 6)
    assert kept_rounds(tmp_path) == [2, 3, 4, 5, 6]


def test_a_damaged_pin_lets_no_model_be_removed(tmp_path):
    (tmp_path / "pin.json").write_text("{")
    learn(tmp_path, 6)
    assert kept_rounds(tmp_path) == [1, 2, 3, 4, 5, 6]


def test_at_rest_the_round_before_gives_the_other_vectors(tmp_path):
    learn(tmp_path, 3)
    assert newest_checkpoint(tmp_path).previous is None
    found = resumed(tmp_path)
    np.testing.assert_equal([found.model, found.own, found.previous], [*map(model, (3, 2, 2))])


def test_without_a_pace_a_checkpoint_has_all_vectors(tmp_path):
    learn(tmp_path, 3, PLAN.model_copy(update={"pace": 0}))
    found = newest_checkpoint(tmp_path)
    np.testing.assert_equal([found.model, found.own, found.previous], [*map(model, (3, -3, 2))])


@pytest.mark.parametrize(("damaged", "t"), [(0, 3), (1, 2)])
def test_either_checkpoint_is_enough_to_go_on(tmp_path, damaged, t):
    learn(tmp_path, 3)
    (tmp_path / f"checkpoint-{damaged}.safetensors").write_text("damaged")
    found = resumed(tmp_path)
    np.testing.assert_equal([found.model, found.own, found.previous], [model(t), model(t), None])


def test_tensors_that_repeat_the_model_are_written_once(tmp_path):
    weights = np.arange(10_000, dtype=np.float32)
    local = {"same": weights[1000:].reshape(90, 100), "other": weights[:600:2]}
    with StateDirectory(tmp_path) as state:
        state.save(Checkpoint("", 0, 1, weights, weights, {}, {}, local=local, personal=weights))
        found = state.newest()
    np.testing.assert_equal([found.model, found.personal, found.local], [weights, weights, local])
    assert (tmp_path / found.file_name).stat().st_size < 1.1 * weights.nbytes
