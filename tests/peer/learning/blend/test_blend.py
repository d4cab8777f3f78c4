"""A blend is one model to its user: stored without pickle, it predicts and exports."""

from dataclasses import replace

import numpy as np
import pandas as pd
import pytest
import torch
from safetensors import safe_open
from safetensors.numpy import load_file, save_file

from peer import Plan, load_model
from peer.errors import UserError
from peer.learning.blend.access import concluded, summary_of
from peer.learning.blend.candidates import (
    CANDIDATES,
    FROM_SUMS,
    SECOND_NETWORK,
    SOFTENED,
    UNSPOILED,
)
from peer.learning.blend.summary import BASIC, ErrorSummary
from peer.learning.blend.weighing import weights
from peer.learning.build import make_learner, rebuild
from peer.learning.learner import local_state
from peer.learning.training.schedule import epoch_orders, validation
from peer.runtime.start.plan_check import check_own_learner, check_plan
from peer.storage.runs.rows import read_metrics
from peer.tables.models.own_models import OwnTableModels
from simulations.running.run import changed
from tests.peer.learning.blend.made_up import rows
from tests.support.bootstrapped import federate

DIGITS = Plan(n=2, rounds=4, method="auto", partition={"train_per_peer": 60})

SHARES = {"federated": 0.1, "tuned-lightly": 0.15, "network": 0.5, "tuned-heavily": 0.25}
OWN_SHARES = {"network": 0.125, "linear": 0.25, "trees": 0.5, "mean": 0.125}


def weigh(patch, shares, own_shares):
    patch.setattr(weights, "blend_weights", lambda *_, **__: np.array(shares))
    patch.setattr(OwnTableModels, "shares", own_shares)


def frame(seed, count, classes):
    x, y = rows(np.random.default_rng(seed), count, classes)
    table = pd.DataFrame(x * 10 + 50, columns=[*"abcd"])
    return table.assign(y=np.array(["low", "mid", "top"])[y] if classes else 1000 + 100 * y)


def learn(folder, classes=3, changes=None):
    for i in range(2):
        frame(i, 70, classes).to_csv(folder / f"{i}.csv", index=False)
    plan = Plan(
        n=2, rounds=4, method="auto", data="own", table={"label": "y"},
        task={"kind": "classification" if classes else "regression"},
        training={"optimiser": "adamw", "lr": 0.02, "steps": 8, "batch": 16},
    )  # fmt: skip
    return federate(changed(plan, changes or {}), folder, str(folder / "{}.csv"))[0]


@pytest.fixture(scope="module", params=[3, 0], ids=["classes", "numbers"])
def blended(request, tmp_path_factory):
    """A live peer's result with all candidates as parts, and new rows."""
    with pytest.MonkeyPatch.context() as patch:
        weigh(patch, [*SHARES.values()], OWN_SHARES)
        result = learn(tmp_path_factory.mktemp("blended"), request.param)
    return result, frame(9, 25, request.param).drop(columns="y")


def test_it_is_the_weighted_mean_of_its_parts(blended):
    result, new = blended
    model = load_model(result.state)
    assert result.scores.verdict.parts == SHARES | {n: w / 2 for n, w in OWN_SHARES.items()}
    of_modules = {*UNSPOILED, *SOFTENED, SECOND_NETWORK}
    assert result.scores.verdict.parts.keys() == CANDIDATES.keys() - {*FROM_SUMS, *of_modules}
    assert read_metrics(result.state)[-1].verdict == result.scores.verdict
    blend, whole, mean = model._learner.progress.blend, model.scores(new), 0
    for name, part in blend.parts.items():
        model._learner.progress.blend = replace(blend, weights={name: 1.0}, parts={name: part})
        assert not np.allclose(model.scores(new), whole)
        mean += blend.weights[name] * model.scores(new)
    np.testing.assert_allclose(mean, whole, rtol=1e-6, atol=1e-9)


def test_a_safetensors_export_is_all_of_it_and_no_more(blended, tmp_path):
    result, new = blended
    result.export(path := tmp_path / "model.safetensors")
    np.testing.assert_array_equal(
        load_model(path).scores(new), load_model(result.state).scores(new)
    )
    assert not any(name.startswith("making/") for name in load_file(path))


@pytest.mark.ci("classes-pt2", "numbers-onnx")
@pytest.mark.parametrize("ending", ["pt2", "onnx"])
def test_other_programs_get_the_same_scores(blended, tmp_path, ending):
    result, new = blended
    model, path = load_model(result.state), tmp_path / f"model.{ending}"
    expected = model.scores(new)
    model.export(path, {"pt2": "torch", "onnx": "onnx"}[ending])
    if ending == "pt2":
        found = torch.export.load(path).module()(torch.from_numpy(model.cells(new))).detach()
    else:
        from onnx.reference import ReferenceEvaluator

        session = ReferenceEvaluator(str(path))
        found = torch.tensor(session.run(None, {session.input_names[0]: model.cells(new)})[0])
    found = found.softmax(1) if expected.ndim == 2 else found[:, 0]
    np.testing.assert_allclose(found, expected, rtol=1e-4, atol=1e-5)
    np.testing.assert_array_equal(model.scores(new), expected)


@pytest.mark.parametrize(
    ("name", "change"),
    [
        ("trees/left", lambda a: a + 10**6),
        ("trees/levels", lambda _: np.arange(10**6, dtype=np.int32)),
        ("trees/values", lambda a: a.ravel()),
        ("linear/weight", lambda a: a[:-1]),
        ("linear/bias", None),
        ("trees.share", lambda a: a * np.nan),
        ("trees.share", None),
        ("federated/1.bias", None),
        ("network/1.weight", lambda a: a[:, :-1]),
        ("own.encoding", lambda a: a[:-1]),
        ("least.score", lambda _: np.array([np.nan])),
        (
            "own.encoding",
            lambda a: np.frombuffer(a.tobytes().replace(b'"d"', b'"d","indicator":true'), "u1"),
        ),
    ],
)
def test_a_damaged_export_is_refused(blended, tmp_path, name, change):
    blended[0].export(path := tmp_path / "model.safetensors")
    with safe_open(path, "numpy") as file:
        metadata, tensors = file.metadata(), load_file(path)
    value = tensors.pop(f"final/blend/{name}", None)
    tensors |= {} if change is None else {f"final/blend/{name}": change(value)}
    save_file(tensors, tmp_path / "damaged.safetensors", metadata)
    with pytest.raises(UserError, match="not a safetensors file of peer export"):
        load_model(tmp_path / "damaged.safetensors")


def test_parts_without_weight_are_dropped(tmp_path, monkeypatch):
    weigh(monkeypatch, [0, 0.7, 0.3, 0], {"linear": 1.0})
    stored = {name for name in load_model(learn(tmp_path).state).arrays if "/blend/" in name}
    parts = ["tuned-lightly.share", "linear.share", "linear/weight", "linear/bias", "own.encoding"]
    assert stored == {f"final/blend/{name}" for name in parts}


def test_a_key_asks_for_a_single_network(tmp_path):
    result = learn(tmp_path, changes={"final.single_network": True, "training.prior": False})
    model = load_model(result.state)
    assert model.arrays.keys() == {entry.name for entry in rebuild(model.card).manifest.entries}
    assert [*result.scores.verdict.parts.values()] == [1]


@pytest.mark.parametrize("model", ["sklearn-sgd", "sklearn-mlp"])
def test_scikit_learns_models_blend_too(tmp_path, model):
    result = learn(tmp_path, changes={"model": model, "training.optimiser": "sgd"})
    new = frame(9, 200, 3)
    assert sum(result.scores.verdict.parts.values()) == pytest.approx(1)
    assert (np.array(["low", "mid", "top"])[result.predict(new)] == new["y"]).mean() > 0.5


@pytest.mark.parametrize("method", ["panm-grad", "fedavg"])
@pytest.mark.parametrize("verdict", [None, False])
def test_a_device_with_its_own_data_has_a_verdict_unless_told_not_to(tmp_path, method, verdict):
    result = learn(tmp_path, changes={"method": method, "final.verdict": verdict})
    assert (result.scores.verdict is None) == (verdict is False)
    assert not any("/" in name for name in load_model(result.state).arrays)


def test_validation_samples_are_trained_on_only_later_and_cost_no_steps():
    held = set(validation(DIGITS, 1, 60))
    early, late = (np.concatenate([*epoch_orders(DIGITS, 1, t, 60)]) for t in (2, 3))
    assert (len(held), len(early), len(late)) == (12, 120, 120)
    assert held == set(late) - set(early)


@pytest.mark.parametrize("epochs", range(1, 7))
def test_no_epoch_is_of_a_single_sample(epochs):
    plan = changed(DIGITS, {"training.epochs": epochs})
    assert min(len(order) for m in range(2, 60) for order in epoch_orders(plan, 0, 1, m)) > 1


def test_a_model_that_was_spoiled_after_the_weighing_gets_no_weight():
    plan = changed(DIGITS, {"rounds": 16, "training.batch": 5})
    learner = make_learner(plan, 0)
    model = learner.initial()
    for t in range(1, 17):
        model = learner.fit(model, t)
    advice = weights.Advice(ErrorSummary.of(BASIC[:3], 300, np.diag([0.0, 1, 1])))
    assert summary_of(learner) is not None
    scores = learner.evaluate(concluded(learner, -model, advice))
    assert (scores.verdict.parts, scores.verdict.difference) == ({"network": 1}, 0)


def test_the_prior_is_the_peers_smoothed_class_shares():
    keys = {"method": "random", "partition.skew": "dirichlet", "partition.concentration": 0.1}
    plain, shifted = (
        make_learner(changed(DIGITS, keys | {"training.prior": on}), 0) for on in (False, True)
    )
    counts = np.bincount(plain._train[1], minlength=10) + 1
    x, w_0 = np.zeros((1, 1, 8, 8), np.float32), plain.initial()
    np.testing.assert_allclose(
        shifted.outputs(w_0, x)[0] - plain.outputs(w_0, x)[0], np.log(10 * counts / 70), atol=1e-6
    )
    assert shifted.manifest == plain.manifest  # so it never travels
    assert (local_state(shifted).keys(), local_state(plain)) == ({"final/prior"}, {})


@pytest.mark.parametrize(
    "key", ["training.prior", "final.blend", "final.single_network", "final.verdict"]
)
def test_privacy_and_own_learners_refuse_what_they_cannot_have(key):
    private = changed(DIGITS, {key: True, "privacy.noise": 1.0})
    if key == "training.prior":  # it enters the training; the others stay on the device
        with pytest.raises(UserError, match=f"privacy: {key}"):
            check_plan(private)
    else:
        check_plan(private)
        assert private.hides_scores
    with pytest.raises(UserError, match=key):
        check_own_learner(changed(DIGITS, {key: True}))


def test_the_methods_own_keys_give_way():
    private = changed(DIGITS, {"privacy.noise": 1.0})
    check_plan(private)
    assert (private.prior, private.blends, private.has_verdict, private.gated) == (False,) * 4
    custom = changed(DIGITS, {"data": "own", "task.kind": "custom"})
    assert (custom.prior, custom.blends, custom.gated) == (False, False, True)
    with pytest.raises(UserError, match="custom task cannot form an ensemble"):
        check_plan(changed(custom, {"final.blend": True}))
    with pytest.raises(UserError, match="only classification"):
        check_plan(changed(custom, {"training.prior": True}))
    with pytest.raises(UserError, match="sklearn-sgd cannot"):
        check_plan(changed(DIGITS, {"model": "sklearn-sgd", "training.prior": True}))
