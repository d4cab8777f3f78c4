"""Shared, personal and frozen tensors at one peer, and on the wire."""

import copy
import re

import numpy as np
import pytest
import torch
from safetensors.numpy import load_file, save_file
from torch import nn

from peer import Plan, export_model, load_model
from peer.errors import StateError, UserError
from peer.learning.build import make_learner, prepare
from peer.learning.learner import digest, frozen_tensors, local_state, restore, tensors_of
from peer.rounds import rules
from peer.storage.runs.rows import read_metrics
from simulations.reports.gallery import model_cosines
from simulations.running.run import changed
from tests.support.bootstrapped import federate
from tests.support.hosted import run
from tests.support.softmax_learner import Softmax

PLAN = changed(
    Plan(n=2, rounds=2, method="random"),
    {"matching.k": 1, "partition.train_per_peer": 40, "training.batch": 20},
)
CUSTOM = changed(PLAN, {"model": "custom"})
BASE = nn.Linear(64, 8).requires_grad_(requires_grad=False)
"""Loaded once, as a pretrained model is."""


def learner_of(factory, personal=(), index=0):
    plan = changed(CUSTOM, {"training.personal": personal})
    return prepare(plan, index, model=f"{__name__}:{factory.__name__}")[0]


def on_base(_shape, classes):
    return nn.Sequential(nn.Flatten(), BASE, nn.Linear(8, classes))


def on_copy(shape, classes):
    return copy.deepcopy(on_base(shape, classes))


def million(_shape, classes):
    base = nn.Linear(1000, 1000).requires_grad_(requires_grad=False)
    return nn.Sequential(base, nn.ReLU(), nn.Linear(1000, classes))


class HeadFirst(nn.Module):
    def __init__(self, _shape, classes):
        super().__init__()
        self.out = nn.Linear(8, classes, bias=False)
        self.body = nn.Sequential(nn.Flatten(), nn.Linear(64, 8), nn.LayerNorm(8), nn.Linear(8, 8))

    def forward(self, x):
        return self.out(self.body(x))


class Teacher(nn.Module):
    """Its teacher has no gradient, and follows the student every `period`-th step."""

    period = 1

    def __init__(self, _shape, classes):
        super().__init__()
        self.student = nn.Linear(64, classes)
        self.teacher = copy.deepcopy(self.student).requires_grad_(requires_grad=False)
        self.register_buffer("steps", torch.tensor(0))

    def forward(self, x):
        self.steps += self.training
        if self.training and self.steps % self.period == 0:
            self.teacher.weight.lerp_(self.student.weight.detach(), 0.5)
        return self.student(x.flatten(1)) + self.teacher(x.flatten(1))


class SlowTeacher(Teacher):
    period = 3


def normed(_shape, classes):
    base = nn.Sequential(nn.Linear(64, 8), nn.BatchNorm1d(8)).requires_grad_(requires_grad=False)
    return nn.Sequential(nn.Flatten(), base, nn.BatchNorm1d(8), nn.Linear(8, classes))


@pytest.mark.parametrize("personal", [[], "normalisation"])
def test_an_exported_program_with_batch_norm_runs_with_gradients_on(personal, tmp_path):
    plan = changed(CUSTOM, {"training.personal": personal})
    result, _ = run(plan, state=tmp_path, model=f"{__name__}:normed")
    export_model(str(result.state), str(tmp_path / "model.pt2"))
    x = np.random.default_rng(0).random((20, 1, 8, 8), dtype=np.float32)
    logits = torch.export.load(tmp_path / "model.pt2").module()(torch.tensor(x))
    np.testing.assert_allclose(logits.softmax(1).detach(), load_model(result.state).scores(x), 1e-4)


def test_a_model_of_2002_trained_values_sends_8_kb(tmp_path):
    x = np.random.default_rng(0).normal(size=(60, 1000)).astype(np.float32)
    np.savez(tmp_path / "rows.npz", x=x, y=(x[:, 0] > 0).astype(np.int64))
    keys = {"data": "own", "partition.train_per_peer": None, "final.verdict": False}
    plan = changed(CUSTOM, keys)
    data, model = f"npz:{tmp_path}/rows.npz", f"{__name__}:million"
    result, _ = run(plan, state=tmp_path / "state", data=data, model=model)
    assert [row.payload_received for row in read_metrics(result.state)] == [8008, 2 * 8008]
    assert max(file.stat().st_size for file in result.state.glob("checkpoint-*")) < 20_000
    result.export(tmp_path / "model.safetensors")
    module = million((1000,), 2)
    tensors = load_file(tmp_path / "model.safetensors")
    module.load_state_dict({name: torch.tensor(value) for name, value in tensors.items()})
    assert module(torch.tensor(x)).argmax(1).tolist() == result.predict(x).tolist()


@pytest.mark.parametrize("factory", [on_base, on_copy])
def test_a_process_has_frozen_tensors_once(factory):
    first, second = (learner_of(factory, index=i) for i in range(2))
    assert first.manifest.size == 90
    assert np.shares_memory(frozen_tensors(first)["1.weight"], frozen_tensors(second)["1.weight"])
    assert digest(first) == digest(second)


def test_other_frozen_weights_are_another_model(tmp_path, monkeypatch):
    before = digest(learner_of(on_copy))
    result, _ = run(CUSTOM, state=tmp_path, model=f"{__name__}:on_copy")
    monkeypatch.setitem(BASE._parameters, "bias", nn.Parameter(BASE.bias + 1, requires_grad=False))
    assert digest(learner_of(on_copy)) != before
    with pytest.raises(StateError, match="other frozen weights"):
        load_model(result.state)
    with pytest.raises(StateError, match="other frozen weights"):
        run(CUSTOM, state=tmp_path, model=f"{__name__}:on_copy")


def test_a_parameter_that_forward_changes_is_not_frozen():
    learner = learner_of(Teacher)
    assert [entry.name for entry in learner.manifest.frozen] == ["teacher.bias"]
    start = tensors_of(learner, learner.initial())
    np.testing.assert_array_equal(start["teacher.weight"], start["student.weight"])
    assert start["steps"] == 0
    trained = tensors_of(learner, learner.fit(learner.initial(), 1))
    assert not np.array_equal(trained["teacher.weight"], start["teacher.weight"])


def test_a_frozen_parameter_that_changes_later_is_refused():
    learner = learner_of(SlowTeacher)
    with pytest.raises(UserError, match=r"changes its frozen parameter teacher\.weight"):
        learner.fit(learner.initial(), 1)


@pytest.mark.parametrize(
    ("patterns", "names"),
    [
        ("head", ["out.weight"]),
        ("normalisation", ["body.2.bias", "body.2.weight"]),
        (["normalization", "out"], ["body.2.bias", "body.2.weight", "out.weight"]),
        ("*.bias", ["body.1.bias", "body.2.bias", "body.3.bias"]),
        ("body.3", ["body.3.bias", "body.3.weight"]),
    ],
)
def test_patterns_name_tensors(patterns, names):
    manifest = learner_of(HeadFirst, patterns).manifest
    assert list(manifest.personal) == names
    assert not {entry.name for entry in manifest.entries}.intersection(names)


@pytest.mark.parametrize(
    ("factory", "patterns", "message", "hint"),
    [
        (HeadFirst, "fc", "'fc' names no tensor", "out.weight, .*or write head or normalisation"),
        (HeadFirst, "*", "no trained tensor to share", "local"),
        (on_copy, 1, "'1' names frozen tensors only", "they never travel"),
        (on_copy, "normalisation", "names no tensor", "are 2.weight, 2.bias; or write head$"),
    ],
)
def test_patterns_that_cannot_be_meant_are_refused(factory, patterns, message, hint):
    with pytest.raises(UserError, match=message) as refusal:
        learner_of(factory, patterns)
    assert re.search(hint, refusal.value.hint)


@pytest.mark.parametrize(
    "changes",
    [
        {},
        {"model": "sklearn-mlp"},
        {"training.optimiser": "adamw"},
        {"privacy.noise": 1.0, "privacy.repeatable": True, "privacy.epsilon": 100},
    ],
)
def test_alone_it_is_the_training_of_the_whole_model(changes):
    plan = changed(PLAN, changes)
    whole, parted = (make_learner(changed(plan, {"training.personal": p}), 0) for p in ([], "head"))
    w, v = whole.initial(), parted.initial()
    assert w.size - v.size == 2010
    for t in (1, 2):
        parted.fit(2 * v, t)  # a round that is trained again begins where it began
        w, v = whole.fit(w, t), parted.fit(v, t)
    np.testing.assert_equal(tensors_of(parted, v), tensors_of(whole, w))
    assert parted.evaluate(v) == whole.evaluate(w)
    assert parted.train_losses([v], 1) == whole.train_losses([w], 1)


def test_a_training_that_diverges_leaves_the_personal_tensors():
    learner = learner_of(HeadFirst, "head")
    before, wild = local_state(learner), np.full_like(learner.initial(), 1e30)
    assert rules.train(lambda w: learner.fit(w, 1), wild, wild, PLAN).diverged
    np.testing.assert_equal(local_state(learner), before)
    with pytest.raises(ValueError, match=r"out\.weight"):
        restore(learner, {"out.weight": np.zeros((3, 8), np.float32)})


def test_a_learner_of_ones_own_has_personal_tensors_too(tmp_path):
    personal = Softmax(PLAN, 0).manifest.entries[-1]
    plan = changed(PLAN, {"training.personal": personal.name})
    result, _ = run(plan, state=tmp_path, make_learner=Softmax)
    assert result.model.size == Softmax(PLAN, 0).manifest.size - personal.size
    assert load_file(result.state / "models/peer-000.safetensors")[personal.name].any()


@pytest.mark.parametrize("method", ["panm-loss", "cfl"])
def test_peers_have_heads_of_different_sizes(method, tmp_path):
    rng = np.random.default_rng(0)
    x = rng.normal(size=(400, 6)).astype(np.float32)
    for i, classes in enumerate((2, 5)):
        np.savez(tmp_path / f"{i}.npz", x=x, y=x[:, :classes].argmax(1))
    keys = {"method": method, "rounds": 4, "data": "own", "partition.train_per_peer": None}
    plan = changed(PLAN, keys | {"training.personal": "head"})
    results = federate(plan, tmp_path, f"npz:{tmp_path}/{{}}.npz")
    for result, classes in zip(results, (2, 5), strict=True):
        assert result.score > 0.8
        assert read_metrics(result.state)[-1].payload_received >= 4 * 4 * result.model.size
        assert load_model(result.state).scores(x).shape == (400, classes)
        for name in ("model.safetensors", "model.pt2"):
            result.export(tmp_path / name)
        assert load_model(tmp_path / "model.safetensors").predict(x).tolist() == [
            *result.predict(x)
        ]
        program = torch.export.load(tmp_path / "model.pt2").module()
        assert program(torch.tensor(x)).argmax(1).tolist() == [*result.predict(x)]


def test_a_report_compares_the_tensors_that_all_models_have(tmp_path):
    (tmp_path / "models").mkdir()
    for i, body in enumerate((1, 1, -2)):
        tensors = {"body": np.full(4, body, np.float32), "head": np.ones(2 + i, np.float32)}
        save_file(tensors, tmp_path / "models" / f"peer-00{i}.safetensors")
    _, cosines = model_cosines(tmp_path)
    np.testing.assert_allclose(cosines[0], [1, 1, -1])
