"""Tasks, class weights, AdamW and steps, against scikit-learn and torch."""

from __future__ import annotations

import copy
import subprocess
import sys
from dataclasses import replace
from typing import Any

import numpy as np
import pytest
import torch
from sklearn import metrics

from panmesh import Plan, Task
from peer.data.dataset.dataset import Dataset
from peer.errors import UserError
from peer.learning.build import prepare, rebuild
from peer.learning.learner import Scores, columns_of
from peer.learning.modules.models import build_model
from peer.learning.training.privacy import Sampling
from peer.learning.training.schedule import batches, epoch_orders, held_out
from peer.learning.training.tasks import CLASSIFICATION, REGRESSION, Regression, task_for
from peer.metrics.rows import METRICS
from peer.plan.tables.data import Encoding, Scale
from peer.runtime.start.plan_check import check_plan

MODELS = ["mlp", "sklearn-sgd", "sklearn-mlp"]
NUMBER = {"kind": "regression"}
PRIVATE = {"noise": 1.0, "repeatable": True}


def plan_of(**keys: Any) -> Plan:
    return Plan.model_validate({"n": 2, "data": "own", "method": "random", **keys})


def table(kind: str, width: int = 4, threshold: float = 0.0) -> Dataset:
    rng = np.random.default_rng(0)
    x = (0.7 * rng.normal(size=(900, width)) + 0.7 * rng.normal(size=(900, 1))).astype(np.float32)
    y: Any = x[:, :4].mean(axis=1)
    if kind == "regression":
        encoding = Encoding(target=Scale(centre=1000, scale=50))
        return Dataset(x[:300], y[:300], x[300:], y[300:], 1, (width,), encoding=encoding)
    y = (y + 0.6 * rng.normal(size=900) > threshold).astype(np.int64)
    return Dataset(x[:300], y[:300], x[300:], y[300:], 2, (width,), ("ok", "worn"))


def trained(plan: Plan, data: Dataset, rounds: int = 4) -> tuple[Any, Any, Any]:
    learner, card = prepare(plan, 0, dataset=data)
    w = learner.initial()
    for t in range(1, rounds + 1):
        w = learner.fit(w, t)
    return learner, w, card


@pytest.mark.quick
def test_tasks_are_imported_without_torch_or_scikit_learn() -> None:
    code = "import sys; from panmesh import Task; print({'torch', 'sklearn'} & set(sys.modules))"
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "set()\n"


@pytest.mark.parametrize("classes", [2, 5])
def test_class_metrics_are_scikit_learns(classes: int) -> None:
    rng = np.random.default_rng(classes)
    y, p = rng.integers(classes, size=80), CLASSIFICATION.scores(rng.normal(size=(80, classes)))
    two, predicted = classes == 2, p.argmax(axis=1)
    recalls = metrics.recall_score(y, predicted, average=None)
    assert CLASSIFICATION.metrics(y, p) == pytest.approx(
        {
            "accuracy": metrics.accuracy_score(y, predicted),
            "balanced_accuracy": metrics.balanced_accuracy_score(y, predicted),
            "auc": metrics.roc_auc_score(y, p[:, 1] if two else p, multi_class="ovr"),
            "f1": metrics.f1_score(y, predicted, average="binary" if two else "macro"),
        }
        | (dict(zip(("specificity", "sensitivity"), recalls, strict=True)) if two else {})
    )


@pytest.mark.parametrize("digits", [0, 1, 2, 9])
@pytest.mark.parametrize("rows", [2, 3, 300])
def test_the_auc_has_the_bits_of_scikit_learns_also_with_ties(rows: int, digits: int) -> None:
    y = np.arange(rows) % 2
    p = np.random.default_rng(rows).random((rows, 2)).round(digits)
    assert CLASSIFICATION.metrics(y, p)["auc"] == metrics.roc_auc_score(y, p[:, 1])


# What an earlier test left open may be collected during this one.
@pytest.mark.filterwarnings("error", "ignore::ResourceWarning")
@pytest.mark.parametrize("rows", [2, 9, 5000])
def test_regression_metrics_are_scikit_learns(rows: int) -> None:
    labels, scores = np.random.default_rng(rows).normal(1e6, 30, (2, rows))
    assert REGRESSION.metrics(labels, scores) == pytest.approx(
        {
            "rmse": metrics.root_mean_squared_error(labels, scores),
            "mae": metrics.mean_absolute_error(labels, scores),
            "r2": metrics.r2_score(labels, scores),
        },
        rel=1e-12,
    )


def test_undefined_metrics_are_none_without_a_warning() -> None:
    found = CLASSIFICATION.metrics(np.array([0]), np.array([[0.9, 0.1]]))
    undefined = dict.fromkeys(("auc", "f1", "sensitivity"))
    assert found == {"accuracy": 1, "balanced_accuracy": 1, "specificity": 1, **undefined}
    found = CLASSIFICATION.metrics(np.array([0, 2]), np.array([[0.3, 0.6, 0.1], [0.1, 0.1, 0.8]]))
    assert (found["auc"], found["balanced_accuracy"]) == (1, 0.5)
    assert CLASSIFICATION.metrics(np.arange(30), np.eye(30))["f1"] == 1
    assert CLASSIFICATION.metrics(np.arange(2), np.full((2, 2), np.nan))["auc"] is None
    assert REGRESSION.metrics(np.ones(2), np.full(2, 3.0)) == {"rmse": 2, "mae": 2, "r2": None}
    assert set(REGRESSION.metrics(np.ones(1), np.array([np.inf])).values()) == {None}


def test_scores_have_three_fields_and_a_registered_metric_wins(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(METRICS, "f1", lambda _, predicted: 7.0 * predicted.ndim)
    learner, w, _ = trained(plan_of(task={"metric": "auc"}), table("classification"), 1)
    accuracy, loss, own = scores = copy.deepcopy(learner.evaluate(w))
    assert scores == Scores(accuracy, loss, own)
    assert (own, scores.metrics["f1"], scores.metrics["accuracy"]) == ((7,), 7, accuracy)
    assert columns_of(scores)["metrics"].keys() == {
        "balanced_accuracy",
        "auc",
        "f1",
        "sensitivity",
        "specificity",
    }


def test_a_plan_without_a_task_computes_few_metrics() -> None:
    for data, names in (("digits", []), ("own", ["balanced_accuracy"])):
        learner, w, _ = trained(plan_of(data=data), table("classification"), 0)
        assert list(learner.evaluate(w).metrics) == ["accuracy", *names]


@pytest.mark.parametrize("model", MODELS)
@pytest.mark.parametrize("width", [4, 500])
def test_regression_survives_a_wild_label_and_a_wide_table(model: str, width: int) -> None:
    data = table("regression", width)
    data.train_y[0] = 1e9
    learner, w, card = trained(plan_of(model=model, task=NUMBER), data, 10)
    scores, predicted = learner.evaluate(w), rebuild(card).predict(w, data.test_x)
    assert scores.accuracy is None
    assert scores.metrics["r2"] > (0.9 if width == 4 else 0.2)
    errors = predicted - (1000 + 50 * data.test_y)
    assert scores.metrics["rmse"] == pytest.approx(np.sqrt(np.mean(errors**2)), abs=1e-3)
    outputs = torch.tensor(learner.outputs(w, data.test_x), dtype=torch.float32)
    assert scores.loss == pytest.approx(
        float(REGRESSION.loss(outputs, torch.tensor(data.test_y)).mean()), abs=1e-6
    )


@pytest.mark.parametrize("model", MODELS)
@pytest.mark.parametrize("weights", ["balanced", {"worn": 30}])
def test_class_weights_find_a_rare_class(model: str, weights: Any) -> None:
    data, found = table("classification", threshold=1.8), []
    for task in ({}, {"class_weights": weights}):
        learner, w, _ = trained(plan_of(model=model, task=task), data)
        found.append(learner.evaluate(w).metrics["balanced_accuracy"])
    assert found[1] > found[0] + 0.1


@pytest.mark.parametrize("factory", [None, "peer.compute.architectures:mlp"])
@pytest.mark.parametrize("task", [NUMBER, {}, {"class_weights": "balanced"}])
def test_adamw_with_steps_and_a_proximal_term_is_torchs(factory: str | None, task: Any) -> None:
    training = {"optimiser": "adamw", "steps": 9, "lr": 0.01, "weight_decay": 0.1}
    plan = plan_of(
        model="custom" if factory else "mlp", method="ditto", task=task, training=training
    )
    data = table(plan.task.kind, threshold=1)
    learner: Any = prepare(plan, 0, dataset=data, model=factory)[0]
    x, y = torch.tensor(data.train_x), torch.tensor(data.train_y)
    weights = 150 / y.bincount()[y] if plan.task.class_weights else torch.ones(300)
    module, w = build_model("mlp", (4,), data.classes, plan.seed), learner.initial()
    for t in (1, 2):
        optimiser = torch.optim.AdamW(
            module.parameters(), 0.01 * 0.99 ** (t - 1), eps=1e-3, weight_decay=0.1
        )
        for rows in np.concatenate([*epoch_orders(plan, 0, t, 300)]).reshape(9, 50):
            optimiser.zero_grad()
            loss: Any = (task_for(plan).loss(module(x[rows]), y[rows]) * weights[rows]).mean()
            (
                loss + plan.proximal / 2 * sum(p.square().sum() for p in module.parameters())
            ).backward()
            optimiser.step()
        w = learner.fit_near(w, np.zeros_like(w), t)
    expected = torch.nn.utils.parameters_to_vector(module.parameters())
    np.testing.assert_allclose(w, expected.detach(), atol=1e-5)


def test_scikit_learns_network_takes_the_same_first_step_of_adamw() -> None:
    training = {"optimiser": "adamw", "steps": 1, "weight_decay": 0.5}
    ours, theirs = (
        trained(plan_of(model=m, task=NUMBER, training=training), table("regression"), 0)[0]
        for m in ("mlp", "sklearn-mlp")
    )

    def converted(w: Any) -> Any:
        return np.concatenate([a.T.ravel() for a in theirs.manifest.unflatten(w).values()])

    w = theirs.initial()
    np.testing.assert_allclose(converted(theirs.fit(w, 1)), ours.fit(converted(w), 1), atol=1e-5)


def test_steps_are_full_batches_without_held_out_samples() -> None:
    for samples, size, steps in np.random.default_rng(0).integers(1, 40, (60, 3)).tolist():
        plan = plan_of(method="kith", training={"steps": steps, "batch": size})
        held = set(held_out(plan, 0, samples))
        found = [
            set(b) for order in epoch_orders(plan, 0, 1, samples) for b in batches(order, size)
        ]
        assert [len(b - held) for b in found] == [min(size, samples - len(held))] * steps
        assert Sampling.of(plan, samples).steps == steps


def test_private_regression_spends_by_its_steps() -> None:
    (by_epochs, w, _), (by_steps, same, _), (fewer, _, _) = (
        trained(
            plan_of(
                task=NUMBER,
                privacy=PRIVATE,
                training={"optimiser": "adamw", "lr": 0.01, "steps": steps},
            ),
            table("regression"),
            1,
        )
        for steps in (None, 12, 3)
    )
    np.testing.assert_array_equal(w, same)
    assert by_epochs.epsilon == by_steps.epsilon > fewer.epsilon
    assert by_steps.evaluate(w).metrics["r2"] > 0.5


@pytest.mark.parametrize("model", MODELS)
@pytest.mark.parametrize("kind", ["classification", "regression"])
def test_one_training_row_and_no_test_row(model: str, kind: str) -> None:
    data = table(kind)
    x, y = data.train_x, data.train_y
    data = replace(data, train_x=x[:1], train_y=y[:1], test_x=x[:0], test_y=y[:0])
    learner, w, _ = trained(plan_of(model=model, task={"kind": kind}), data, 1)
    before, after = learner.train_losses([learner.initial(), w], 1)
    assert after < before
    assert columns_of(learner.evaluate(w)) == {"accuracy": None, "loss": None, "metrics": {}}
    assert learner.predict(w, x[:0]).shape == (0,)


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"task": {"metric": "rmse"}}, "has no metric 'rmse'"),
        ({"task": NUMBER | {"class_weights": "balanced"}}, "class_weights is for classes"),
        ({"task": NUMBER, "partition": {"kind": "label-swap"}}, "is for classes"),
        ({"task": NUMBER, "partition": {"skew": "dirichlet"}}, "is for classes"),
        ({"task": NUMBER, "data": "digits"}, "digits has classes"),
        ({"task": {"class_weights": "balanced"}, "privacy": PRIVATE}, "epsilon does not count"),
        ({"task": {"kind": "custom"}, "model": "sklearn-mlp"}, "custom loss"),
        ({"training": {"optimiser": "adamw"}, "model": "sklearn-sgd"}, "has no adamw"),
    ],
)
def test_plans_that_cannot_work_are_refused(keys: Any, message: str) -> None:
    with pytest.raises(UserError, match=message):
        check_plan(plan_of(**keys))


def test_a_weight_of_an_unknown_class_is_refused() -> None:
    with pytest.raises(UserError, match="no class warn"):
        trained(plan_of(task={"class_weights": {"warn": 2}}), table("classification"))


class Averaged(Task):
    def loss(self, outputs: Any, labels: Any) -> Any:
        return (outputs[:, 0] - labels).square().mean()


class Negative(Task):
    def loss(self, outputs: Any, labels: Any) -> Any:
        return outputs[:, 0] - labels


class Listed(Regression):
    def metrics(self, labels: Any, scores: Any) -> Any:
        return {"mine": list(labels - scores)}


@pytest.mark.parametrize(
    ("name", "message"),
    [
        (None, "task is custom"),
        ("regression", "custom, not regression"),
        ("regresion", "there is no task"),
        (f"{__name__}:nothing", "has no 'nothing'"),
        (f"{__name__}:MODELS", "is not a task"),
        (f"{__name__}:Task", "cannot be made"),
        (f"{__name__}:Averaged", "not a tensor of shape"),
        (f"{__name__}:Negative", "is negative"),
        (f"{__name__}:Listed", "metrics failed"),
        (f"{__name__}:Regression", "has no metric 'mine'"),
    ],
)
def test_a_faulty_task_is_refused_before_training(name: str | None, message: str) -> None:
    plan = plan_of(task={"kind": "custom", "metric": "mine"})
    with pytest.raises(UserError, match=message):
        prepare(plan, 0, dataset=table("regression"), task=name)
