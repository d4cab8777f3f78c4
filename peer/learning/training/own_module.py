"""Fits a user's module and step to a plan, and names what of the two cannot go together."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from typing import Any

import torch
from torch import nn

from peer.base.logs import warn_once
from peer.compute.lightning_step import lightning_step
from peer.compute.steps import Batches, Step
from peer.data.dataset.calling import Calling
from peer.data.dataset.partition import PeerData
from peer.data.sources.own_module.batches import are_among, network_in, tensors_in
from peer.data.sources.own_module.scan import Scan
from peer.learning.modules.calling import Caller
from peer.learning.training.own_step.step import OwnStep, check_plan_for_step
from peer.learning.training.tallied_tasks import Tallied, check_plan_for_arrays
from peer.learning.training.tasks import CLASSIFICATION, Task
from peer.plan import Plan


def caller_for(plan: Plan, data: PeerData, task: Task, *, has_step: bool) -> Caller:
    """Return what calls a module on these data.

    Raises UserError for a key of the plan that a user's step, or these labels, cannot have.
    """
    if has_step:
        check_plan_for_step(plan)
    if isinstance(task, Tallied):
        check_plan_for_arrays(plan)
    return Caller(
        data.calling or Calling(),
        data.fields,
        data.target,
        is_of_two_classes=task is CLASSIFICATION and data.classes == 2,
        task=task if isinstance(task, Tallied) else None,
    )


def own_step_for(plan: Plan, module: nn.Module, step: Step | None, calling: Calling) -> OwnStep:
    """Return what trains by the user's `step`, or without one by the module's own methods."""
    if step is None:
        # The schedule must also last for the model alone, which keeps the founding values.
        fine_tune = max(plan.training.fine_tune, plan.founding.training.fine_tune)
        rounds = (plan.rounds if plan.rolls else plan.last) + fine_tune
        step = partial(lightning_step, rounds=rounds)
    compares = calling.converts_for_step and calling.label_kind != "loss"
    return OwnStep(module, _InTraining(step, compares_inputs=compares), plan.rounds)


class _InTraining:
    """A `step` whose module is also scored by panmesh, and so must be put into training mode. If it
    `compares_inputs`, a step that changes them gets a note."""

    def __init__(self, step: Step, *, compares_inputs: bool) -> None:
        self._step = step
        self._compares_inputs = compares_inputs

    def __call__(self, module: nn.Module, batches: Batches, t: int) -> None:
        with ExitStack() as stack:
            if self._compares_inputs:
                batches = _watching_inputs(module, batches, stack)
            self._compares_inputs = False
            self._step(module.train(), batches, t)


def _watching_inputs(module: nn.Module, batches: Batches, stack: ExitStack) -> Batches:
    """Return batches whose first is compared with what `forward` then gets."""
    first: list[torch.Tensor] = []

    def draw() -> Iterator[Any]:
        for batch in batches:
            if not first:
                first.extend(own.detach().clone() for own in tensors_in(batch))
            yield batch

    def compare(_module: nn.Module, arguments: Any, keywords: Any) -> None:
        hook.remove()
        if first and not are_among([arguments, keywords], [*first, *(x.float() for x in first)]):
            warn_once(
                "the training step changes the inputs before it calls the model, and scores "
                "are of the loader's own; unless that is augmentation, move it into forward"
            )

    if not isinstance(network := network_in(module), torch.jit.ScriptModule):
        hook = stack.enter_context(network.register_forward_pre_hook(compare, with_kwargs=True))
    return Batches(draw, len(batches), batches.dataset, batches.batch_size)


def warn_of_privacy(scan: Scan, calling: Calling) -> None:
    """Warn of the user's code that DP-SGD passes over."""
    has_other_loss = calling.returns_loss and calling.label_kind != "loss"
    if scan.loader.has_sampler or scan.renews_stream or has_other_loss:
        warn_once(
            "privacy: DP-SGD draws the batches and computes the loss itself, so it uses no "
            "sampler, no second pass over a stream, and no loss that the model returns"
        )
