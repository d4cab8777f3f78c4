"""Fits a user's module and step to a plan, and names what of the two cannot go together."""

from __future__ import annotations

from typing import Any

from torch import nn

from peer.base.logs import warn_once
from peer.compute.module_step import setting_for, step_of
from peer.compute.steps import Step
from peer.data.dataset.calling import Calling, asking_for_evaluate
from peer.data.dataset.partition import PeerData
from peer.data.sources.own_module.scan import Scan
from peer.learning.modules.calling import Caller
from peer.learning.modules.modes import in_training
from peer.learning.training.own_step.step import OwnStep, check_plan_for_step
from peer.learning.training.tallied_tasks import (
    Tallied,
    check_metrics_for_arrays,
    check_plan_for_arrays,
)
from peer.learning.training.tasks import CLASSIFICATION, Task
from peer.plan import Plan


def caller_for(plan: Plan, data: PeerData, task: Task, *, has_step: bool) -> Caller:
    """Return what calls a module on these data.

    Raises UserError for a key of the plan that a user's step, or these labels, cannot have.
    """
    if has_step:
        check_plan_for_step(plan)
    if data.calling is not None and data.calling.doubt and not data.is_blank:
        _warn_of_doubt(plan, data.calling)
    if isinstance(task, Tallied):
        check_plan_for_arrays(plan)
        if not data.is_blank:  # a model that only answers has no metrics
            check_metrics_for_arrays(plan, task)
    return Caller(
        data.calling or Calling(),
        data.fields,
        data.target,
        is_of_two_classes=task is CLASSIFICATION and data.classes == 2,
        task=task if isinstance(task, Tallied) else None,
    )


def own_step_for(
    plan: Plan, module: nn.Module, step: Step | None, resting: list[nn.Module]
) -> OwnStep:
    """Return what trains by the user's `step`, or without one by the module's own methods.

    panmesh also scores the module, so the step gets it in training mode, but for `resting` parts.
    """
    of_user = step_of(step, setting_for(plan, step))

    def training(own: nn.Module, batches: Any, t: int) -> Any:
        return of_user(in_training(own, resting), batches, t)

    return OwnStep(module, training, plan.rounds)


def _warn_of_doubt(plan: Plan, calling: Calling) -> None:
    """Ask for a measure where the guess is not certain, and name what is idle without one."""
    warn_once(asking_for_evaluate(calling.doubt))
    if plan.traits.chooses_by_loss:
        warn_once(f"{plan.method} chooses by losses, and without a score all of them are equal")
    if plan.defence.gate and plan.gated:
        warn_once("defence.gate judges by losses, so without a score it refuses no network")


def warn_of_privacy(scan: Scan, calling: Calling) -> None:
    """Warn of the user's code that DP-SGD passes over."""
    has_other_loss = calling.returns_loss and calling.label_kind != "loss"
    if scan.loader.has_sampler or scan.renews_stream or has_other_loss:
        warn_once(
            "privacy: DP-SGD draws the batches and computes the loss itself, so it uses no "
            "sampler, no second pass over a stream, and no loss that the model returns"
        )
