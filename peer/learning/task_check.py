"""Checks that a plan fits its task. It imports neither torch nor numpy."""

from __future__ import annotations

import re
from collections.abc import Iterable
from difflib import get_close_matches
from typing import Any

from peer.base.logs import warn_once
from peer.base.recipe import DAMPED
from peer.base.sources import UNMEASURED, Sources
from peer.errors import MetricError, UserError
from peer.metrics.headline import built_in_names, has_known_direction, headline_named
from peer.metrics.rows import METRICS
from peer.plan import Plan
from peer.plan.catalog import CUSTOM, ESTIMATORS, FLOWER, HUB, LANGUAGE_MODEL, OWN
from peer.plan.tables.pretrained import LoraPlan
from peer.wording import either, flag

TASK_METRICS = {
    "classification": ("accuracy", "balanced_accuracy", "auc", "f1"),
    "regression": ("rmse", "mae", "r2"),
    LANGUAGE_MODEL: ("perplexity",),
}
"""The built-in tasks, and the names of their metrics."""
UNNAMED = "score"
"""The metric of an `evaluate` that returns one number, if the user has not named it."""


def check_task(plan: Plan, task: object) -> None:
    """Raise UserError unless `task`, as in `Sources`, fits the plan, and the plan its own task."""
    if plan.model == FLOWER:
        raise UserError(
            "the plan is for a Flower app", "name its folder or script: " + flag("flower", "DIR")
        )
    kind = plan.task.kind
    if task is None and kind == CUSTOM:
        raise UserError("the plan's task is custom", "name it: " + flag("task", "module:name"))
    if task is not None and (named := task_kind(task)) != kind:
        remedy = (
            "give " + flag("task", "module:name") if kind == CUSTOM else "leave out " + flag("task")
        )
        raise UserError(
            f"the plan's task is {kind}, not {named}",
            remedy + f', or set task.kind = "{named}" in the plan',
        )
    check_learning(plan)


def task_kind(task: object) -> str:
    """Return the task.kind that goes with `Sources.task`. Raises UserError for a wrong name."""
    if not isinstance(task, str):
        return CUSTOM
    if task in TASK_METRICS:
        return task
    module, _, name = task.partition(":")
    if not module or not name.isidentifier():
        raise UserError(
            f"there is no task {task!r}", f"use {', '.join(TASK_METRICS)} or module:name"
        )
    return CUSTOM


def check_metric(plan: Plan, names: Iterable[str]) -> None:
    """Raise UserError unless the headline metric is among the task's `names`, or registered."""
    known = dict.fromkeys((*names, *METRICS, "loss"))
    if plan.task.metric is not None and plan.task.metric not in known:
        raise UserError(
            f"task.metric: the {plan.task.kind} task has no metric {plan.task.metric!r}",
            f"there are {', '.join(known)}; "
            + either("--import MODULE", python="importing a module")
            + " adds metrics of your own, and "
            + flag("evaluate")
            + " gives a network any metric",
            option="plan",
            value="task.metric",
        )


def metric_name(given: str) -> str:
    """Return a name of the user's as plans and rows have it: `val/HR@10` becomes `val_HR_10`."""
    name = re.sub(r"[^A-Za-z0-9_-]", "_", given)
    return (name if re.match("[A-Za-z]", name) else f"m{name}")[:64]


def measure_keys(metric: str | None, direction: str | None) -> dict[str, Any]:
    """Return the dotted keys of a plan in which a number of the user's `evaluate` decides.

    Raises UserError if it is not known whether that number is better high or low.
    """
    if direction not in (None, "max", "min"):
        raise UserError(f"direction is max or min, not {direction!r}", option="direction")
    if metric is None and direction is None:
        return {}
    name = UNNAMED if metric is None else metric_name(metric)
    if direction is None:
        _check_direction(name)
        direction = "max" if headline_named(name).maximise else "min"
    _note_unusual_direction(name, direction)
    return {"task.metric": name, "task.direction": direction}


def nearest_name(metric: str, names: Iterable[str]) -> str | None:
    """Return the name that a mistyped metric may mean."""
    by_lower = {name.lower(): name for name in names}
    near = get_close_matches(metric.lower(), by_lower, 1, cutoff=0.7)
    return by_lower[near[0]] if near else None


def asking_for_metric(
    message: str, metric: str | None = None, direction: str | None = None
) -> MetricError:
    """Return an error whose hint suggests a metric and a direction, as far as they are known."""
    metric = metric or MetricError.metric
    direction = direction or ("max" if headline_named(metric).maximise else "min")
    error = MetricError(
        message,
        "name the number that decides, and whether it is better high or low: "
        + flag("metric", metric)
        + " and "
        + flag("direction", direction),
    )
    error.metric, error.direction = metric, direction
    return error


def _note_unusual_direction(metric: str, direction: str) -> None:
    is_better_high = direction == "max"
    if has_known_direction(metric) and headline_named(metric).maximise != is_better_high:
        stated, usual = ("higher", "lower") if is_better_high else ("lower", "higher")
        warn_once(
            f"the direction is {direction}, so a {stated} {metric} counts as better, although a "
            f"{usual} one usually is"
        )


def _check_direction(metric: str) -> None:
    if not has_known_direction(metric):
        hint = "add " + flag("direction", "max") + " or " + flag("direction", "min")
        if meant := nearest_name(metric, built_in_names()):
            hint += f"; or did you mean {meant}?"
        raise MetricError(f"nothing says whether more {metric} is better", hint)


def check_measured_plan(plan: Plan, sources: Sources) -> None:
    """Raise UserError unless the user's `evaluate` can decide under a plan."""
    if plan.task.metric and not plan.task.direction and sources.texts.evaluate != UNMEASURED:
        _check_direction(plan.task.metric)
    if plan.task.metric and plan.task.direction:
        _note_unusual_direction(plan.task.metric, plan.task.direction)
    if plan.epsilon:
        raise UserError("epsilon is for models from sums, which evaluate cannot measure")


def check_without_classes(plan: Plan) -> None:
    """Raise UserError for a key that needs classes, in a plan whose labels are numbers."""
    partition = plan.partition
    keys = {
        "task.class_weights": plan.task.class_weights is not None,
        f'partition.kind = "{partition.kind}"': partition.kind.startswith("label-"),
        f'partition.skew = "{partition.skew}"': partition.skews_classes,
        'model = "lstm"': plan.model == "lstm",
        "classes": plan.classes is not None,
        "class_names": plan.class_names is not None,
    }
    for key, given in keys.items():
        if given:
            raise UserError(
                f"{key} is for classes, and the {plan.task.kind} task has none", "leave it out"
            )


def check_without_base(plan: Plan) -> None:
    """Raise UserError for a key that needs a pretrained model, where there is none."""
    keys = {
        f'task.kind = "{LANGUAGE_MODEL}"': plan.task.kind == LANGUAGE_MODEL,
        "[lora]": plan.lora != LoraPlan(),
        "table.text": bool(plan.table.text),
    }
    if key := next((key for key, given in keys.items() if given), None):
        raise UserError(f"{key} needs a pretrained model", f'name one: model = "{HUB}OWNER/NAME"')


def check_app_plan(plan: Plan) -> None:
    """Raise UserError if a plan asks for more than a Flower app's training and evaluation."""
    if plan.data != OWN:
        raise UserError(
            f"the plan's data are {plan.data}, and a Flower app has its own",
            f'give the plan model = "{FLOWER}" and data = "{OWN}"',
        )
    asked = {
        "epsilon": plan.epsilon,
        "privacy.noise": plan.privacy.enabled,
        "start": plan.start,
        "table.label": plan.table.labels,
        "training.prior": plan.training.prior,
        "final.single_network": plan.final.single_network,
        f"the proximal term of {plan.method}": plan.proximal,
    }
    if key := next((key for key, is_on in asked.items() if is_on), None):
        raise UserError(
            f"a Flower app trains and evaluates by its own code, so it cannot have {key}",
            "take a plan without that",
        )


def check_learning(plan: Plan) -> None:
    """Raise UserError where task, optimiser, model and privacy do not go together."""
    if plan.model == FLOWER:
        check_app_plan(plan)
    elif plan.task.kind != CUSTOM:
        if plan.task.direction is None:  # otherwise it may be a number of the peers' `evaluate`
            check_metric(plan, TASK_METRICS[plan.task.kind])
    elif plan.model in ESTIMATORS:
        raise UserError(f"model: {plan.model} cannot train by a custom loss", "take mlp or custom")
    if plan.task.kind in ("regression", LANGUAGE_MODEL):
        check_without_classes(plan)
    if plan.model == "sklearn-sgd" and plan.training.optimiser != "sgd":
        raise UserError(
            f"training.optimiser: sklearn-sgd has no {plan.training.optimiser}",
            "take sgd, or the model mlp or sklearn-mlp",
        )
    if plan.model in ESTIMATORS and plan.training.optimiser in DAMPED:
        raise UserError(
            f"training.optimiser: {plan.model} has no {plan.training.optimiser}",
            "take adamw, or the model mlp",
        )
    if plan.privacy.enabled and plan.task.class_weights == "balanced":
        raise UserError(
            "privacy: balanced class weights depend on all samples, which epsilon does not count",
            "give task.class_weights a weight by class name",
        )
