"""The next generation of a plan's file, with the operator's comments and other keys kept."""

from __future__ import annotations

import tomllib
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import tomlkit

from bootstrap.tickets.first_plan import metric_keys
from peer.base.flower_app import dotted
from peer.base.names import name_key, printable, shown
from peer.errors import UserError
from peer.learning.task_check import task_kind
from peer.metrics.headline import has_known_direction
from peer.migrate.plans import converted
from peer.plan import Plan
from peer.plan.catalog import HUB
from peer.plan.omissions import kept_out, let_in
from peer.plan.plan import FOUNDING
from peer.plan.tables.data import Encoding, TablePlan

_OF_CLASSES = ("class_names", "classes", "task.class_weights")
"""Keys that name the classes of one label."""


class Change(NamedTuple):
    """What the operator wants changed; None, and a key that `roles` do not set, stay. Their `omit`
    adds to what is kept out, and their `keep` takes from it."""

    roles: TablePlan = TablePlan()
    task: str | None = None
    metric: str | None = None
    model: str | None = None
    epsilon: float | None = None
    example: Path | None = None
    module: str | None = None
    direction: str | None = None


def edited(text: str, keys: Mapping[str, Any]) -> str:
    """Return a TOML text with other values of some dotted keys. None removes a key."""
    document = tomlkit.parse(text)
    for path, value in keys.items():
        name, _, key = path.rpartition(".")
        if value is not None:
            (document.setdefault(name, {}) if name else document)[key] = value
        elif key in (table := document.get(name, {}) if name else document):
            del table[key]
    return tomlkit.dumps(document)


def text_for(plan: Plan, text: str) -> str:
    """Return the TOML of a plan: the operator's `text` with the keys that differ, if that works."""
    with suppress(UserError, ValueError):
        text = edited(converted(text), {FOUNDING: None})
        before = _dotted(Plan.from_toml(text))
        after = _dotted(plan)
        keys = {key: after.get(key) for key in before | after if before.get(key) != after.get(key)}
        if Plan.from_toml(changed := edited(text, keys)) == plan:
            return changed
    return plan.to_toml()


def _dotted(plan: Plan) -> dict[str, Any]:
    """Return a plan's values by the keys that `edited` takes."""
    return dotted(tomllib.loads(plan.to_toml()), deep=False)


def next_text(text: str, served: Plan | None, change: Change) -> str:
    """Return the plan `text` with a change, one generation after the `served` plan.

    Raises UserError. The result is not validated.
    """
    plan, roles = Plan.from_toml(text), change.roles.model_dump(exclude_defaults=True)
    roles.pop("keep", None)
    text = edited(converted(text), {FOUNDING: None})  # a new generation is founded anew
    keys: dict[str, Any] = {"start": None}  # a model to start from would fix the columns again
    keys["module"] = change.module  # it holds for one generation
    if served is not None:
        keys["generation"] = max(served.generation + 1, plan.generation)
    is_new_label = roles.get("label", plan.table.label) != plan.table.label
    is_new_task = change.task not in (None, plan.task.kind)
    if is_new_label or is_new_task or "positive" in roles:
        keys |= dict.fromkeys((*_OF_CLASSES, "table.positive"))
    if is_new_label or is_new_task or ("positive" in roles and plan.task.kind != "classification"):
        keys |= dict.fromkeys(("task.kind", "task.metric", "task.direction"))
        keys["task.infer"] = None if "positive" in roles else True
    keys |= {f"table.{key}": value for key, value in roles.items()}
    if (omitted := _omitted(plan, served, change.roles)) != plan.table.omit or "omit" in roles:
        keys["table.omit"] = [*omitted] or None
    if change.task is not None:
        keys |= {"task.infer": None, "task.kind": task_kind(change.task)}
    if change.model is not None:
        keys |= {"model": change.model, "model_digest": None}
    if change.metric not in (None, plan.task.metric) or change.direction is not None:
        metric = change.metric or plan.task.metric
        if metric is not None and has_known_direction(metric):
            keys["task.direction"] = None  # it was that of the metric before
        kind = keys.get("task.kind", plan.task.kind)
        named = metric_keys(metric, change.direction, change.model or plan.model, kind)
        keys |= {f"task.{key}": value for key, value in named.items()}
    elif change.metric is not None:  # a new label or task would remove both
        keys |= {"task.metric": change.metric, "task.direction": plan.task.direction}
    if change.epsilon is not None:
        keys |= {"share": "sums", "epsilon": change.epsilon, "final.groups": None}
    text = edited(text, keys)
    if change.example is not None:
        return with_example(text, change.example)
    if (plan.encoding != Encoding() and (roles or change.roles.keep or is_new_task)) or (
        change.epsilon and plan.encoding == Encoding()
    ):
        raise UserError(
            "the ranges and category names of this change must come from the plan",
            "give --example FILE: a public or made-up table with the devices' new columns",
        )
    return text


def _omitted(plan: Plan, served: Plan | None, asked: TablePlan) -> tuple[str, ...]:
    """Return the columns that the next plan omits: all that the `served` one or the edited `plan`
    keeps from the features, unless they are `asked` for by name. Raises UserError."""
    table, before = plan.table, served or plan
    labels = asked.labels or table.labels
    unused = [*table.omit, *asked.omit, *let_in(kept_out(before), kept_out(plan))]
    unused += [*before.table.labels, *table.labels]  # a label may be unknown at a prediction
    known = set(map(name_key, unused))
    for name in (name for name in asked.keep if name_key(name) not in known):
        raise UserError(
            f"the plan does not omit {printable(name)!r}",
            f"it omits {shown(table.omit)}" if table.omit else "leave out --keep",
        )
    wanted = set(map(name_key, (*labels, *table.text, *asked.keep)))
    wanted |= set(map(name_key, table.keep)) - set(map(name_key, (*table.omit, *asked.omit)))
    omitted = (name for name in unused if name_key(name) not in wanted or name in asked.omit)
    return tuple(dict.fromkeys(omitted))


def with_example(text: str, example: Path) -> str:
    """Return the plan with the encoding of an example table. Raises UserError."""
    from bootstrap.tickets.example_table import example_of

    text = edited(text, {"encoding": None})
    plan = Plan.from_toml(text)
    task = None if plan.task.infer else plan.task.kind
    has_columns = not plan.model.startswith(HUB)
    encoding, kind = example_of(example, plan.table, task, has_columns=has_columns)
    keys = {"task.infer": None, "task.kind": kind}
    return edited(
        text, keys | {"encoding": encoding.model_dump(mode="json", exclude_defaults=True)}
    )
