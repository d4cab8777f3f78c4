"""Whether an export can be handed on, and the federation's common model, which often can."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import NoReturn

from safetensors import SafetensorError

from peer.base.names import shown
from peer.data.dataset.card import ModelCard, card_for_others
from peer.errors import UserError
from peer.export.inputs.table_tools import table_tools
from peer.export.learned import LearnedModel, model_of_tensors
from peer.learning.blend.blend import shares_of, within
from peer.learning.blend.candidates import NETWORK
from peer.learning.build import rebuild
from peer.learning.learner import (
    ATTRIBUTES,
    MAKING,
    LocalState,
    Vector,
    frozen_tensors,
    local_state,
)
from peer.plan import Plan
from peer.storage.checkpoint import stored_tensors
from peer.storage.generations import directory_in_use, earlier_models, stored_plan
from peer.storage.model_files import read_model_file
from peer.storage.run_directory import COMMON, MODELS, PLAN
from peer.storage.runs.rows import read_metrics
from peer.storage.sums import HELD

_COMMON = "with --common, peer export leaves out this site's own parts"
_AS_NEIGHBOURS_GET_IT = "the federated network as this site has shared it"
_RISK_OF_NETWORK = "a network can reveal rows that it was trained on"


def common_model(
    learned: LearnedModel, state: Path, *, only_network: bool = False
) -> tuple[LearnedModel, str]:
    """Return the model that a site has got from its federation, without anything of its own, and a
    sentence on what it can reveal. That is the model from sums if there is one, else the network.
    With `only_network`, and of a simulation's model, it is always the network.

    Raises UserError where the site has no such model.
    """
    if state.is_file():
        return _common_of_simulation(learned, state)
    if learned.is_made_alone:
        raise UserError(
            "there is no common model yet: this site has made its model alone",
            "wait until it has learned with the others, or leave out --common",
        )
    fit = {} if only_network else stored_fit(learned, state)
    state = _directory_of(learned, state)
    plan = Plan.load(state / PLAN)
    labels = learned.card.labels
    is_by_place = all(map(str.isdecimal, labels))
    if len(labels) == len(plan.table.labels) and not is_by_place:
        labels = plan.table.labels  # the site may have a heading of its own for the label
    card = _card_for_others(replace(learned.card, labels=labels))
    remarks = []
    if fit:
        summed = table_tools().summed_model(fit, card)
        source, remarks = f"fitted from the sums of {summed.sites} sites", summed.remarks
        common = _model_of(learned, card, summed.blend.tensors(_no_networks))
        risk = "a leaf of its trees can stand for few rows"
    else:
        source, risk = _source_of_network(plan, learned, state), _RISK_OF_NETWORK
        common = _model_of(learned, card, {}, learned.checkpoint.model)
    common._has_probe = not plan.hides_scores  # a site's code may hold figures of its data
    said = _private(plan) if plan.has_noise else f"it has no noise, and is not private: {risk}"
    return common, _described(learned, source, [said, *remarks])


def common_network(learned: LearnedModel, shared: LocalState) -> LearnedModel:
    """Return the network of the weights that the site of a simulated model has `shared`, without
    anything of that site's own. Raises ValueError for the tensors of another module."""
    return _model_of(learned, _card_for_others(learned.card), shared)


def _common_of_simulation(learned: LearnedModel, file: Path) -> tuple[LearnedModel, str]:
    try:
        common = common_network(learned, read_model_file(_beside(file))[0])
    except (OSError, SafetensorError, ValueError):
        raise UserError(
            f"{file} holds only its site's own model, and no common one is stored for it",
            "give a device's state directory, or the model of your own module where a simulation "
            "has written it",
        ) from None
    return common, _described(learned, _AS_NEIGHBOURS_GET_IT, [_RISK_OF_NETWORK])


def _beside(file: Path) -> Path:
    """Return where a simulation has the weights that the site of a model's `file` has shared."""
    folder = file.absolute().parent
    if folder.name == MODELS:
        return folder.parent / COMMON / file.name
    return folder.parent.parent / COMMON / folder.name / file.name  # it is that of a method


def _card_for_others(card: ModelCard) -> ModelCard:
    """Return a card without anything of its site, but with the code, which no file holds."""
    return replace(card_for_others(card, with_folder=True), code=card.code, factory=card.factory)


def _model_of(
    learned: LearnedModel, card: ModelCard, tensors: LocalState, model: Vector | None = None
) -> LearnedModel:
    """Return a model of a `card` with the vector `model` [e] or else w_0, as far as no `tensors`
    replace it. Its factory only builds the network here."""
    blank = rebuild(card, device=learned.device)
    weights = blank.manifest.unflatten(blank.initial() if model is None else model)
    tensors = local_state(blank) | frozen_tensors(blank) | weights | tensors
    checkpoint = learned.checkpoint
    common = model_of_tensors(card, tensors, checkpoint.plan, checkpoint.t, device=learned.device)
    common.card = replace(card, factory=card_for_others(card).factory)
    return common


def unused_by_site(learned: LearnedModel) -> str:
    """Say that a site's common network does not suit it; "" unless it has preferred its own."""
    if learned.candidate != NETWORK:
        return ""
    return "this site does better with its model alone, so the network may not suit sites like it"


def _described(learned: LearnedModel, source: str, remarks: list[str]) -> str:
    if (base := learned.card.base) is not None and base.folder is not None:
        remarks = [*remarks, f"it names the folder of its pretrained model, {base.folder}"]
    if names := _attributes_of(learned):
        lack = f"it lacks {names}, which the step has set here and which stays here"
        remarks = [*remarks, lack]
    if warning := unused_by_site(learned):
        remarks = [*remarks, warning]
    what = f"it is the common model, {source}, without this site's own parts"
    return "; ".join([what, *remarks])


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
    if plan.keeps_part_of_network:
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
    return _AS_NEIGHBOURS_GET_IT


def _private(plan: Plan) -> str:
    if plan.privacy.repeatable:
        return "it is not private, because its noise comes from the plan's seed"
    return f"it is differentially private (epsilon {plan.budget:g}, delta {plan.privacy.delta:g})"


def risk_of(learned: LearnedModel, state: Path, *, only_network: bool = False) -> str:
    """Return a sentence on what a site's whole model can reveal, or only its network."""
    hint = f"\nhint: {_COMMON}" if not state.is_file() or _beside(state).is_file() else ""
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
        return f"warning: this file can reveal training rows. It holds {held}.{hint}"
    if plan and plan.privacy.enabled and not (plan.blends or learned.is_made_alone):
        return _private(plan)
    return f"it was fitted to this site's rows without noise, and is not private{hint}"
