"""Whether an export can be handed on, and the federation's common model, which often can."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import NoReturn

from peer.base.names import shown
from peer.data.dataset.card import card_for_others
from peer.errors import UserError
from peer.export.inputs.table_tools import table_tools
from peer.export.learned import LearnedModel, model_of_tensors
from peer.learning.blend.blend import shares_of, within
from peer.learning.build import rebuild
from peer.learning.learner import ATTRIBUTES, MAKING, LocalState, frozen_tensors, local_state
from peer.plan import Plan
from peer.storage.checkpoint import stored_tensors
from peer.storage.generations import directory_in_use, earlier_models, stored_plan
from peer.storage.run_directory import PLAN
from peer.storage.runs.rows import read_metrics
from peer.storage.sums import HELD

_COMMON = "peer export --common writes the federation's common model alone"


def common_model(learned: LearnedModel, state: Path) -> tuple[LearnedModel, str]:
    """Return the model that a site has got from its federation, without anything of its own, and a
    sentence on what it can reveal. That is the model from sums if there is one, else the network.

    Raises UserError where the site has no such model.
    """
    if state.is_file():
        raise UserError(f"{state} is an export, and the common model is in the state directory")
    if learned.is_made_alone:
        raise UserError(
            "there is no common model yet: this site has made its model alone",
            "wait until it has learned with the others, or leave out --common",
        )
    fit = stored_fit(learned, state)
    state = _directory_of(learned, state)
    plan = Plan.load(state / PLAN)
    checkpoint = learned.checkpoint
    labels = learned.card.labels
    is_by_place = all(map(str.isdecimal, labels))
    if len(labels) == len(plan.table.labels) and not is_by_place:
        labels = plan.table.labels  # the site may have a heading of its own for the label
    shared = card_for_others(replace(learned.card, labels=labels), with_folder=True)
    shared = replace(shared, code=learned.card.code)  # which no file holds
    card = replace(shared, factory=learned.card.factory)  # only to build the network here
    blank = rebuild(card, device=learned.device)
    model, tensors = blank.initial(), local_state(blank) | frozen_tensors(blank)
    remarks = []
    if fit:
        summed = table_tools().summed_model(fit, card)
        source, remarks = f"fitted from the sums of {summed.sites} sites", summed.remarks
        tensors |= summed.blend.tensors(_no_networks)
        risk = "a leaf of its trees can stand for few rows"
    else:
        source, model = _source_of_network(plan, learned, state), checkpoint.model
        risk = "a network can reveal rows that it was trained on"
    tensors |= blank.manifest.unflatten(model)
    said = _private(plan) if plan.has_noise else f"it has no noise, and is not private: {risk}"
    found = model_of_tensors(card, tensors, checkpoint.plan, checkpoint.t, device=learned.device)
    found.card = shared
    found._has_probe = not plan.hides_scores  # a site's code may hold figures of its data
    if shared.base is not None and shared.base.folder is not None:
        remarks.append(f"it names the folder of its pretrained model, {shared.base.folder}")
    if names := _attributes_of(learned):
        remarks.append(f"it lacks {names}, which the step has set here and which stays here")
    what = f"it is the common model, {source}, without this site's own parts"
    return found, "; ".join([what, said, *remarks])


def _attributes_of(learned: LearnedModel) -> str:
    """Name what a step has set on the model's module, which can hold anything of the site."""
    if (attributes := learned.checkpoint.local.get(ATTRIBUTES)) is None:
        return ""
    from peer.learning.training.own_step.attributes import names_in

    names = names_in(attributes)
    return shown(names) if names else ""


def stored_fit(learned: LearnedModel, state: Path) -> LocalState:
    """Return the tensors of the newest fit from sums in a state directory, which may be newer than
    the checkpoint; none without one. Raises UserError if the state's plan cannot be read."""
    if learned.is_made_alone:
        return {}
    state = _directory_of(learned, state)
    newest = within("common/", stored_tensors(state / HELD, Plan.load(state / PLAN).digest))
    return newest or within(f"{MAKING}common/", learned.checkpoint.local)


def _directory_of(learned: LearnedModel, state: Path) -> Path:
    """Return the directory whose plan made a model: a state may have changed its plan since."""
    folders = () if state.is_file() else (directory_in_use(state), *earlier_models(state))
    plans = {own: stored_plan(own) for own in folders}
    made = (own for own, plan in plans.items() if plan and plan.digest == learned.checkpoint.plan)
    return next(made, state)


def _no_networks(_: object) -> NoReturn:
    raise AssertionError("a model from sums has no network")


def _source_of_network(plan: Plan, learned: LearnedModel, state: Path) -> str:
    """Return where a site's network comes from. Raises UserError if it is the site's own."""
    checkpoint = learned.checkpoint
    if plan.training.personal or plan.training.statistics == "local":
        raise UserError(
            "there is no common model: each site keeps a part of the network to itself",
            "leave out --common, and keep the file at this site",
        )
    if plan.traits.is_central and plan.blends and checkpoint.personal is None:
        raise UserError(
            "this state has kept only the site's own final model, and not the common one",
            "leave out --common, or export after the next renewal",
        )
    if plan.by_sums:
        is_shared = checkpoint.matcher.get("averaged") == checkpoint.t
    else:
        is_shared = plan.traits.is_central or any(row.exchanges for row in read_metrics(state))
    if not is_shared:
        raise UserError(
            f"there is no common model: the network of round {checkpoint.t} is this site's own",
            "a common one needs other members, and with sums three; leave out --common",
        )
    if plan.by_sums or plan.traits.is_central:
        return "the mean of the members' networks"
    return "this site's network as its neighbours get it"


def _private(plan: Plan) -> str:
    if plan.privacy.repeatable:
        return "it is not private, because its noise comes from the plan's seed"
    return f"it is differentially private (epsilon {plan.budget:g}, delta {plan.privacy.delta:g})"


def risk_of(learned: LearnedModel, state: Path, *, only_network: bool = False) -> str:
    """Return a sentence on what a site's whole model can reveal, or only its network."""
    state = _directory_of(learned, state)
    plan = Plan.load(state / PLAN) if (state / PLAN).is_file() else None
    shares = shares_of(learned.checkpoint.local)
    parts = [
        "trees that this site has grown on its rows" * ("trees" in shares),
        "leaves that were fitted to a few of its rows" * ("personal-trees" in shares),
        "this site's own categories and scales" * (learned.card.own is not None),
    ]
    if names := _attributes_of(learned):
        parts.append(f"what the training step has set on the module ({names})")
    if any(parts) and not only_network:
        held = "; ".join(filter(None, parts))
        return f"warning: this file can reveal training rows. It holds {held}.\nhint: {_COMMON}"
    if plan and plan.privacy.enabled and not (plan.blends or learned.is_made_alone):
        return _private(plan)
    return f"it was fitted to this site's rows without noise, and is not private\nhint: {_COMMON}"
