"""Tasks: what a model's outputs mean, their loss and their metrics.

torch and scikit-learn are imported when a loss or a metric is first computed.
"""

from __future__ import annotations

import math
import operator
from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Any, get_args

import numpy as np
import numpy.typing as npt

from peer.base.user_code import check_importable, import_module, user_code_errors
from peer.errors import UserError
from peer.learning.task_check import TASK_METRICS, check_task, check_without_classes, task_kind
from peer.plan import Plan
from peer.plan.catalog import LANGUAGE_MODEL
from peer.plan.tables.data import Scale, Targets

if TYPE_CHECKING:
    from torch import Tensor

Array = npt.NDArray[Any]
Metrics = dict[str, float | None]

HUBER = 2.0
"""Error, in units of the label's scale, beyond which regression's loss grows linearly."""


class Task(ABC):
    """What is learned. A task of one's own defines `loss`, and whatever else differs.

    `targets` says how labels arrive. "numbers": the label columns as they are, float32 [m, labels].
    "classes": class numbers, int64 [m]. "number": one standardised number, float32 [m].
    Peers may share an instance, so it must keep no state.

    Examples:
        >>> import torch
        >>> from panmesh import Task
        >>> class AbsoluteError(Task):  # task=AbsoluteError(), or --task MODULE:AbsoluteError
        ...     def loss(self, outputs, labels):
        ...         return (outputs - labels).abs().mean(dim=1)
        >>> AbsoluteError().loss(torch.zeros(2, 1), torch.tensor([[1.0], [-3.0]]))
        tensor([1., 3.])
    """

    targets: Targets = "numbers"

    def outputs(self, classes: int) -> int:
        """Return k, the number of a model's outputs, for so many classes or label columns."""
        return classes

    @abstractmethod
    def loss(self, outputs: Tensor, labels: Tensor) -> Tensor:
        """Return the loss of each sample [m], of outputs [m, k].

        It must not be negative, and should be near 1 at the start: peers compare ratios of losses.
        """

    def scores(self, outputs: Array, target: Scale | None = None) -> Array:
        """Return what `predict` and `metrics` see of outputs [m, k].

        `target` is the scale by which the labels were standardised, if they were.
        """
        return unscaled(outputs, target)

    def predict(self, scores: Array) -> Array:
        """Return the prediction of each sample, [m] or [m, labels]."""
        return scores

    def metrics(self, labels: Array, scores: Array) -> Metrics:  # noqa: ARG002
        """Return metrics by name, None where undefined. Labels are in their own unit."""
        return {}


class Classification(Task):
    """One class per sample, by cross-entropy. Of two classes, class 1 is the positive one."""

    targets: Targets = "classes"

    def loss(self, outputs: Tensor, labels: Tensor) -> Tensor:
        """Return the cross-entropy [m] of logits [m, classes], in nats."""
        from torch.nn.functional import cross_entropy

        return cross_entropy(outputs, labels, reduction="none")

    def scores(self, outputs: Array, target: Scale | None = None) -> Array:  # noqa: ARG002
        """Return probabilities [m, classes]."""
        with np.errstate(all="ignore"):  # a model that diverged has no finite logits
            odds: Array = np.exp(outputs.astype(np.float64) - outputs.max(axis=1, keepdims=True))
            odds /= odds.sum(axis=1, keepdims=True)
        return odds

    def predict(self, scores: Array) -> Array:
        """Return the most probable class, int64 [m]."""
        classes: Array = scores.argmax(axis=1)
        return classes

    def metrics(self, labels: Array, scores: Array) -> Metrics:
        """Return accuracy, balanced_accuracy, auc and f1; of two classes also sensitivity and
        specificity.

        With more than two classes, auc is the mean of one against the rest over the classes among
        the labels, and f1 the mean over those among labels or predictions.
        """
        found: Metrics = dict.fromkeys(TASK_METRICS["classification"])
        if not len(labels):
            return found
        found |= class_metrics(labels, self.predict(scores), scores.shape[1])
        present = np.unique(labels)
        if len(present) > 1 and np.isfinite(scores).all():
            positives = present[1:] if scores.shape[1] == 2 else present
            areas = [_area_under_roc(labels == c, scores[:, c]) for c in positives]
            found["auc"] = float(np.mean(areas))
        return found


def _area_under_roc(is_positive: Array, scores: Array) -> float:
    """Return scikit-learn's `roc_auc_score` of scores [m]. Its checks take 30 times as long."""
    order = np.argsort(scores)[::-1]
    ends = np.append(np.flatnonzero(np.diff(scores[order])), len(scores) - 1)
    hits = np.cumsum(is_positive[order])[ends]
    counts = np.stack([hits, ends + 1 - hits])
    # Points within a straight line are left out, so that the sum is rounded as scikit-learn's is.
    is_corner = np.ones(len(ends), np.bool_)
    is_corner[1:-1] = np.diff(counts, 2).any(axis=0)
    true, false = np.insert(counts[:, is_corner] / counts[:, -1:], 0, 0, axis=1)
    return float((np.diff(false) * (true[1:] + true[:-1]) / 2).sum())


def class_metrics(labels: Array, predicted: Array, classes: int) -> Metrics:
    """Return the metrics that need only labels [m] and predicted classes [m], for m >= 1."""
    # Every round needs these. scikit-learn's checks take far longer than the counting, and a peer
    # with a torch model would import the library for nothing else.
    seen = np.union1d(labels, predicted)

    def counts(values: Array) -> Array:
        return np.bincount(np.searchsorted(seen, values), minlength=len(seen))

    support = counts(labels)
    hits = counts(labels[labels == predicted])
    recall = hits / support.clip(1)
    f1 = 2 * hits / (support + counts(predicted))
    binary: Metrics = {}
    if classes == 2:
        f1 = f1[seen == 1]
        recalls = dict(zip(seen[support > 0].tolist(), recall[support > 0].tolist(), strict=True))
        binary = {"sensitivity": recalls.get(1), "specificity": recalls.get(0)}
    return {
        "accuracy": float((labels == predicted).mean()),
        "balanced_accuracy": float(recall[support > 0].mean()),
        "f1": float(f1.mean()) if len(f1) else None,
        **binary,
    }


class Regression(Task):
    """One number per sample. Huber's loss bounds what a wild label can do to a step."""

    targets: Targets = "number"

    def outputs(self, classes: int) -> int:  # noqa: ARG002
        """Return 1."""
        return 1

    def loss(self, outputs: Tensor, labels: Tensor) -> Tensor:
        """Return half the squared error [m] of standardised labels, linear beyond `HUBER`."""
        from torch.nn.functional import huber_loss

        return huber_loss(outputs.squeeze(1), labels, reduction="none", delta=HUBER)

    def scores(self, outputs: Array, target: Scale | None = None) -> Array:
        """Return the predictions [m] in the label's unit."""
        return unscaled(outputs[:, 0], target)

    def metrics(self, labels: Array, scores: Array) -> Metrics:
        """Return rmse and mae in the label's unit, and r2, which needs labels that differ."""
        if not len(labels) or not np.isfinite(scores).all():
            return dict.fromkeys(TASK_METRICS["regression"])
        # scikit-learn's functions take twenty times as long, and a verdict asks hundreds of times.
        labels = labels.astype(np.float64)
        squares = np.square(labels - scores).mean()
        return {
            "rmse": float(np.sqrt(squares)),
            "mae": float(np.abs(labels - scores).mean()),
            "r2": float(1 - squares / labels.var()) if np.ptp(labels) else None,
        }


class LanguageModel(Task):
    """Every token of a text, from those before it. A model's one output is the negative
    log-likelihood of the text, and its label is the number of tokens that it predicts."""

    def loss(self, outputs: Tensor, labels: Tensor) -> Tensor:  # noqa: ARG002
        """Return each text's loss [m], summed over its tokens; see `loss_units`."""
        return outputs[:, 0]

    def metrics(self, labels: Array, scores: Array) -> Metrics:
        """Return the perplexity of all tokens together."""
        if not len(labels):
            return {"perplexity": None}
        return {"perplexity": math.exp(min(scores.sum(dtype=float) / labels.sum(), 700.0))}


def loss_units(task: Task, labels: Array | Tensor) -> float:
    """Return what a sum of losses is divided by: the samples, or a language model's tokens."""
    return float(labels.sum()) if task is NEXT_TOKEN else len(labels)


def output_count(task: Task, classes: int) -> int:
    """Return `task.outputs(classes)`. Raises UserError unless that is a positive whole number."""
    with user_code_errors("the task's outputs(classes) failed"):
        count = operator.index(task.outputs(classes))
    if count < 1:
        raise UserError(f"the task asks for {count} outputs", "a model needs at least 1")
    return count


def unscaled(values: Array, target: Scale | None) -> Array:
    """Return standardised values in the label's unit; without a `target`, as they are."""
    return values if target is None else values.astype(np.float64) * target.scale + target.centre


CLASSIFICATION, REGRESSION, NEXT_TOKEN = Classification(), Regression(), LanguageModel()
_BUILT_IN = {"classification": CLASSIFICATION, "regression": REGRESSION, LANGUAGE_MODEL: NEXT_TOKEN}


def task_of(given: object) -> Task:
    """Return the task of a built-in name; or a `Task`, or what a class or function makes, each
    given itself or as `module:name`. Raises UserError."""
    if not isinstance(given, str):
        return _made(given, getattr(given, "__name__", type(given).__name__))
    if task_kind(given) in _BUILT_IN:
        return _BUILT_IN[given]
    check_importable(given, "task")
    module, _, attribute = given.partition(":")
    found = getattr(import_module(module, "task"), attribute, None)
    if found is None:
        raise UserError(f"task: module {module!r} has no {attribute!r}")
    return _made(found, given)


def _made(found: object, name: str) -> Task:
    with user_code_errors(f"task: {name} cannot be made"):
        task = found() if callable(found) and not isinstance(found, Task) else found
    if not isinstance(task, Task):
        raise UserError(f"task: {name} is not a task", "derive it from panmesh.Task")
    if task.targets not in get_args(Targets):
        raise UserError(
            f"task: {name} has targets = {task.targets!r}", f"use {', '.join(get_args(Targets))}"
        )
    return task


def task_for(plan: Plan, task: object = None) -> Task:
    """Return the plan's task; `task` is that of `Sources`. Raises UserError unless they fit."""
    check_task(plan, task)
    found = task_of(plan.task.kind if task is None else task)
    if found.targets != "classes":
        check_without_classes(plan)
    return found
