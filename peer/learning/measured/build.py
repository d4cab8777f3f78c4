"""Puts together the learner of a peer whose user has given `evaluate`."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import torch
from torch import nn
from torch.nn.parameter import is_lazy

from peer.base.logs import warn_once
from peer.base.sources import UNMEASURED, Sources
from peer.base.user_code import BARE, user_code_errors
from peer.compute.device import find_device
from peer.compute.factories import instantiate, load_factory, takes_no_shape
from peer.compute.lightning.evaluation import logged
from peer.compute.module_step import setting_for, step_of
from peer.data.dataset.card import ModelCard
from peer.data.dataset.partition import PeerData
from peer.data.dataset.schema import NO_SCHEMA
from peer.errors import UserError
from peer.learning.blend.access import with_verdict
from peer.learning.learner import TRAINED_TWICE, Learner, LocalState
from peer.learning.measured.learner import Measured
from peer.learning.measured.measure import Measure
from peer.learning.measured.samples import divided, only_training
from peer.learning.measured.training_plan import plan_of_training
from peer.learning.modules.handing_back import as_handed_back
from peer.learning.modules.untouched import copied_with_base
from peer.learning.opaque.learner import OpaqueLearner
from peer.learning.opaque.loaders import Loaders, datamodule_of, site_loaders
from peer.learning.personal import with_personal
from peer.learning.selection.stage import SelectionStage
from peer.learning.task_check import check_measured_plan
from peer.learning.training.own_step.step import check_plan_for_step
from peer.learning.training.torch_learner import TorchLearner
from peer.learning.trial import initial_vector
from peer.plan import Plan
from peer.wording import flag


def prepare_opaque(
    plan: Plan,
    index: int,
    sources: Sources,
    *,
    device: str = "cpu",
    threads: int = 1,
    verdict: bool = False,
    start: LocalState | None = None,
) -> tuple[Learner, ModelCard]:
    """Do what `peer.learning.build.prepare` does, for sources that are opaque. Neither the step nor
    `evaluate` is tried, since the user's code does not expect a further call."""
    check_measured_plan(plan, sources)
    check_plan_for_step(plan)
    torch.set_num_threads(threads)
    loaders = site_loaders(sources, plan, index)
    card = opaque_card(plan, sources)
    make_module = partial(module_on, device, card)
    train = sources.load_step()
    setting = setting_for(plan, train, loaders.validation, datamodule_of(loaders))
    step = step_of(train, setting)

    def make() -> Learner:
        learner = OpaqueLearner(make_module, step, loaders.train, plan, index)
        if start is not None:
            learner.start_from(initial_vector(learner, start))
        return learner

    if verdict and not plan.has_verdict and _size_of(make_module()) <= TRAINED_TWICE:
        plan = with_verdict(plan)
    return measured_learner(plan, sources, loaders, make, make_module), card


def _size_of(module: nn.Module) -> int:
    return sum(tensor.numel() for tensor in module.parameters() if not is_lazy(tensor))


def prepare_measured(
    plan: Plan,
    index: int,
    sources: Sources,
    data: PeerData,
    *,
    make: Callable[[Plan, PeerData], Learner],
    is_as_given: bool,
    device: str,
) -> Learner:
    """Return a learner that panmesh trains, and in which `sources.evaluate` decides.

    The `data` of peer `index` are `is_as_given` if nothing has divided or changed them. `make`
    returns an unused `TorchLearner`. Raises UserError.
    """
    rows, loaders = divided(plan, index, data, find_device(device), is_as_given=is_as_given)
    if data.target is not None and not (data.calling and data.calling.inputs):
        warn_once("this network answers with a standardised label, so evaluate gets that, too")
    make_unused = partial(make, plan_of_training(plan), only_training(data, rows))
    unused = make_unused()
    assert isinstance(unused, TorchLearner)
    handed_back = partial(as_handed_back, caller=unused.caller, was_double=unused.was_double)
    make_module = partial(copied_with_base, unused.module(unused.initial()))
    return measured_learner(
        plan, sources, loaders, make_unused, make_module, handed_back=handed_back
    )


def measured_learner(
    plan: Plan,
    sources: Sources,
    loaders: Loaders,
    make: Callable[[], Learner],
    make_module: Callable[[], nn.Module],
    *,
    handed_back: Callable[[nn.Module], nn.Module] = lambda module: module,
) -> Learner:
    """Return a learner in which `sources.evaluate` decides. Raises UserError.

    `make` returns an unused learner that trains on all of `loaders.train`, and `make_module` its
    module as the factory makes it. `handed_back` makes of that module what its user would get.
    """
    measure = None
    if sources.texts.evaluate != UNMEASURED and (evaluate := sources.load_evaluate()):
        if is_logged := evaluate is logged:
            setting = setting_for(plan, sources.load_step(), datamodule=datamodule_of(loaders))
            evaluate = partial(logged, setting=setting)
        measure = Measure(
            lambda module, loader: evaluate(handed_back(module), loader), plan, is_logged=is_logged
        )
    measured = Measured(make(), make_module, measure, loaders, plan)
    _check_choices(plan, measured)
    finishes = plan.blends or plan.has_verdict
    return with_personal(SelectionStage(measured, make, plan) if finishes else measured, plan)


def _check_choices(plan: Plan, measured: Measured) -> None:
    """Refuse a plan that needs a comparison which this site cannot make, or say how it is made."""
    hint = "give (train, validation, test)"
    if measured.measure is None:
        hint = "give " + flag("evaluate")
    if plan.defence.gate and plan.gated and not measured.validates:
        raise UserError("defence.gate judges networks on samples that are held out", hint)
    if plan.traits.chooses_by_loss and measured.for_choices is None:
        raise UserError(f"{plan.method} chooses by a measure, on data that do not test", hint)
    if measured.measure is not None and plan.blends and not measured.validates:
        compared = "cannot be compared"
        if measured.for_choices is not None:
            compared = "are compared on the first training batches, if evaluate takes these"
        warn_once(
            f"without a validation loader, other peers' networks {compared}, nothing stops early, "
            f"and the final model is the federated network; to let evaluate choose, {hint}"
        )


def opaque_card(plan: Plan, sources: Sources) -> ModelCard:
    """Return the card of a module that only the user's code can call. Raises UserError."""
    if not takes_no_shape(sources.model):
        raise UserError(
            "the function that makes the model takes a shape, and panmesh looks into no batch",
            "give it no arguments, as in lambda: Net(64)",
        )
    factory = str(sources.texts.model).removesuffix(BARE) + BARE
    code = sources.changed(task=None).code()
    return ModelCard(plan.model, factory, plan.seed, NO_SCHEMA, code=code, is_opaque=True)


def module_on(device: str, card: ModelCard) -> nn.Module:
    """Return the module of an opaque card with w_0, on a device. Raises UserError."""
    module = instantiate(load_factory(card.sources.model), (), 0, card.seed)
    with user_code_errors("the model cannot be moved to its device"):
        return module.to(find_device(device))


def rebuild_opaque(card: ModelCard, device: str = "cpu") -> OpaqueLearner:
    """Return a learner without a step or data, whose `module` is that of any stored model."""
    plan = Plan(n=2, seed=card.seed)
    return OpaqueLearner(partial(module_on, device, card), lambda *_: None, None, plan, 0)
