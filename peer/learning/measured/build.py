"""Puts together the learner of a peer whose user has given `evaluate`."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import torch
from torch import nn
from torch.nn.parameter import is_lazy

from peer.base.logs import warn_once
from peer.base.rng import Purpose, generator
from peer.base.sources import UNMEASURED, Sources, asking_for_step
from peer.base.user_code import BARE
from peer.compute.device import find_device
from peer.compute.factories import instantiate, load_factory, takes_no_shape
from peer.compute.lightning.evaluation import logged
from peer.compute.module_step import setting_for, step_of
from peer.data.dataset.card import ModelCard
from peer.data.dataset.schema import NO_SCHEMA
from peer.errors import UserError
from peer.learning.ending.model_alone import WITHOUT_VALIDATION
from peer.learning.from_samples import Site, plan_of_card, read_site, tried_learner
from peer.learning.learner import Learner, Manifest
from peer.learning.measured.judge import Judge
from peer.learning.measured.learner import Divided, Measured
from peer.learning.measured.measure import Measure
from peer.learning.measured.parts import divided_for_trial
from peer.learning.measured.samples import divided, held_for_trial, only_training
from peer.learning.measured.training_plan import plan_of_training
from peer.learning.modules.handing_back import as_handed_back
from peer.learning.modules.untouched import copied_with_base
from peer.learning.opaque.learner import OpaqueLearner
from peer.learning.opaque.loaders import Loaders, datamodule_of, site_loaders
from peer.learning.personal import with_personal
from peer.learning.selection.stage import SelectionStage
from peer.learning.training.own_step.step import check_plan_for_step
from peer.learning.training.torch_learner import TorchLearner
from peer.learning.training.validation_samples import held_count
from peer.learning.trial import initial_vector
from peer.plan import Plan
from peer.wording import flag


def opaque_learner(site: Site, sources: Sources) -> tuple[Learner, ModelCard]:
    """Return a learner that only the user's step and `evaluate` touch, and its card.

    Neither gets a dry run, since the user's code does not expect a further call. Raises UserError.
    """
    plan, index = site.plan, site.index
    check_plan_for_step(plan)
    torch.set_num_threads(site.threads)
    loaders = _with_held_out(site_loaders(sources, plan, index), plan, index)
    card = opaque_card(plan, sources)
    make_module = partial(opaque_module, card)
    place = find_device(site.device)
    train = sources.load_step()
    setting = setting_for(plan, train, loaders.validation, datamodule_of(loaders))
    step = step_of(train, setting)

    def make(loader: Any = loaders.train) -> Learner:
        learner = OpaqueLearner(
            make_module, step, loader, plan, index, device=place, validation=loaders.validation
        )
        if site.start is not None:
            learner.start_from(initial_vector(learner, site.start))
        return learner

    def held_out() -> Divided | None:
        parts = divided_for_trial(
            loaders.train, generator(plan.seed, Purpose.VALIDATION, index=index)
        )
        return None if parts is None else Divided(partial(make, parts[0]), parts[1])

    if site.wants_verdict and not plan.has_verdict:
        plan = site.plan_for(_size_of(make_module()))
    return measured_learner(
        plan, sources, loaders, make, partial(Judge, make_module, device=place), held_out=held_out
    ), card


def _with_held_out(loaders: Loaders, plan: Plan, index: int) -> Loaders:
    """Return the loaders with some training samples as a validation loader, if the plan asks for
    that and the site has none."""
    if not plan.training.hold_out or loaders.validation is not None:
        return loaders
    rng = generator(plan.seed, Purpose.VALIDATION, index=index)
    if (parts := divided_for_trial(loaders.train, rng, held_count)) is None:
        warn_once(
            "training.hold_out cannot divide a site's training data; give (train, validation, test)"
        )
        return loaders
    return Loaders(*parts, loaders.test)


def _size_of(module: nn.Module) -> int:
    return sum(tensor.numel() for tensor in module.parameters() if not is_lazy(tensor))


def learner_on_samples(site: Site, sources: Sources) -> tuple[Learner, ModelCard]:
    """Return a learner that panmesh trains and `evaluate` scores, and its card.

    Raises UserError.
    """
    dataset, data, card, is_as_given, make = reading = read_site(site, sources)
    if dataset.labels or dataset.features is not None:
        raise UserError(
            "evaluate: a table's model is a network on encoded columns, or trees, and no module "
            "that takes your batches",
            "leave out " + flag("evaluate") + ", or give arrays or loaders",
        )
    with asking_for_step(sources):
        tried = tried_learner(site, reading, plan_of_training(site.plan))
    plan, index = site.plan_for(tried.manifest.whole_size), site.index
    del tried  # it may be large
    place = find_device(site.device)
    rows, loaders = divided(plan, index, data, place, is_as_given=is_as_given)
    if data.target is not None and not (data.calling and data.calling.inputs):
        warn_once("this network answers with a standardised label, so evaluate gets that, too")
    make_unused = partial(make, plan_of_training(plan), only_training(data, rows))
    unused = make_unused()
    assert isinstance(unused, TorchLearner)
    handed_back = partial(as_handed_back, caller=unused.caller, was_double=unused.was_double)
    make_module = partial(copied_with_base, unused.module(unused.initial()))
    make_judge = partial(Judge, make_module, device=place)

    def held_out() -> Divided | None:
        rest, loader = held_for_trial(plan, index, data, place)
        make_trial = partial(make, plan_of_training(plan), only_training(data, rest))
        return None if loader is None else Divided(make_trial, loader)

    learner = measured_learner(
        plan, sources, loaders, make_unused, make_judge, held_out=held_out, handed_back=handed_back
    )
    return learner, card


def measured_learner(
    plan: Plan,
    sources: Sources,
    loaders: Loaders,
    make: Callable[[], Learner],
    make_judge: Callable[[Manifest, Measure], Judge],
    *,
    held_out: Callable[[], Divided | None],
    handed_back: Callable[[nn.Module], nn.Module] = lambda module: module,
) -> Learner:
    """Return a learner in which `sources.evaluate` decides. Raises UserError.

    `make` returns an unused learner that trains on all of `loaders.train`. `handed_back` makes of
    its module what the user would get. See `Measured` for the other arguments.
    """
    measure = None
    if sources.texts.evaluate != UNMEASURED and (evaluate := sources.load_evaluate()):
        if is_logged := evaluate is logged:
            setting = setting_for(plan, sources.load_step(), datamodule=datamodule_of(loaders))
            evaluate = partial(logged, setting=setting)
        measure = Measure(
            lambda module, loader: evaluate(handed_back(module), loader), plan, is_logged=is_logged
        )
    measured = Measured(make(), make_judge, measure, loaders, plan, held_out=held_out)
    _check_choices(plan, measured)
    if not (plan.blends or plan.has_verdict):
        return with_personal(measured, plan)
    return with_personal(SelectionStage(measured, make, plan, selects=plan.blends), plan)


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
            f"without a validation loader, other peers' networks {compared}; "
            f"{WITHOUT_VALIDATION}; to let evaluate choose, {hint}"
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
    return ModelCard(
        plan.model,
        factory,
        plan.seed,
        NO_SCHEMA,
        code=code,
        is_opaque=True,
        buffers=plan.training.buffers,
    )


def opaque_module(card: ModelCard) -> nn.Module:
    """Return the module of an opaque card with w_0. Raises UserError."""
    return instantiate(load_factory(card.sources.model), (), 0, card.seed)


def rebuild_opaque(card: ModelCard, device: str = "cpu") -> OpaqueLearner:
    """Return a learner without a step or data, whose `module` is that of any stored model."""
    plan = plan_of_card(card)
    make = partial(opaque_module, card)
    return OpaqueLearner(make, lambda *_: None, None, plan, 0, device=find_device(device))
