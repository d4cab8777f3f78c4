"""What an engine's model is: its layout, w_0 and digest, and whether it can be stacked."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from torch import nn

from peer.base.logs import warn_once
from peer.base.sources import Sources
from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Dataset
from peer.data.dataset.partition import deal
from peer.errors import UserError
from peer.learning.from_samples import check_inputs, module_of, tell_of_batch
from peer.learning.learner import Manifest, Vector, digest
from peer.learning.modules.modes import resting_parts
from peer.learning.personal import with_personal
from peer.learning.training import sklearn_learner
from peer.learning.training.tasks import task_for
from peer.learning.training.torch_learner import TorchLearner
from peer.plan import Plan
from peer.plan.catalog import model_of
from simulations.engine.objective import TASKS
from simulations.engine.stack import NotStackableError, Stack, compose


class Described(NamedTuple):
    """A model as peer 0 has it: its manifest, w_0 [e], digest, and stack, if it has one."""

    manifest: Manifest
    initial: Vector
    digest: str
    stack: Stack | None


def describe(
    plan: Plan,
    dataset: Dataset,
    card: ModelCard,
    device: str,
    counts: Sequence[int],
    *,
    mixed: bool,
    sources: Sources,
) -> Described:
    """Return what the model is, by way of peer 0's learner, on which one step is tried.

    `counts` are all peers' numbers of training samples. Raises UserError when it cannot be trained.
    """
    check_inputs(plan.model, dataset)
    tell_of_batch(plan, dataset)
    data = deal(dataset, plan, 0, own=False)
    if model_of(plan.model).library == "sklearn":
        if device != "cpu":
            raise UserError(f"the model {plan.model} runs on the cpu only, not on {device}")
        if mixed:
            raise UserError(f"the model {plan.model} has no bfloat16", "leave out --precision")
        estimator = sklearn_learner.EstimatorLearner(plan.model, data, plan, 0)
        estimator.try_step(counts)
        learner = with_personal(estimator, plan)
        return Described(learner.manifest, learner.initial(), digest(learner), None)
    module = module_of(card)
    rests = card.calling is not None and bool(resting_parts(module))
    task = task_for(plan, sources.task)
    step = sources.load_step()
    torch_learner = TorchLearner(module, data, plan, 0, device=device, task=task, step=step)
    torch_learner.try_step(counts)
    learner = with_personal(torch_learner, plan)
    manifest = learner.manifest
    stack = None
    if step is not None or hasattr(module, "training_step"):
        if mixed:
            raise UserError("a training step chooses its own precision", "leave out --precision")
    elif not torch_learner.is_called_plainly():
        if mixed:
            raise UserError("these inputs or outputs have no bfloat16", "leave out --precision")
    elif plan.task.kind in TASKS and plan.adapter is None:
        stack = stackable(module, manifest, dataset.shape, mixed=mixed, rests=rests)
    elif mixed:
        raise UserError("bfloat16 is for classification and regression", "leave out --precision")
    return Described(manifest, learner.initial(), digest(learner), stack)


def stackable(
    module: nn.Module,
    manifest: Manifest,
    shape: tuple[int, ...],
    *,
    mixed: bool,
    rests: bool = False,
) -> Stack | None:
    """Return the module's stack; None, and one line of the log, when it takes the other path.

    If it `rests`, some of its parts stay in evaluation mode. Raises UserError when the other path
    is not for it: that has no mixed precision.
    """
    try:
        if rests:
            raise NotStackableError("some parts stay in evaluation mode")
        return compose(module, manifest, shape, mixed=mixed)
    except NotStackableError as reason:
        if mixed:
            raise UserError(
                f"the model cannot be trained in bfloat16: {reason}", "leave out --precision"
            ) from None
        warn_once(f"the model is trained one peer at a time, which is slower: {reason}")
        return None
