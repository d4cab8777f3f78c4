"""What a device needs for new module code: a name for its module, and the tensors that still fit.

docs/guides/fleet.md has the steps of a rollout.
"""

from __future__ import annotations

import logging
from collections.abc import Collection
from dataclasses import replace
from enum import Enum, auto
from pathlib import Path
from typing import TYPE_CHECKING

from peer.base.names import shown
from peer.base.sources import Sources
from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Dataset
from peer.data.dataset.splits import Sides
from peer.errors import OtherCodeError, OtherModuleError, StateError, UserError
from peer.learning.learner import Learner, LocalState, Vector, local_state, restore
from peer.plan import Plan
from peer.plan.catalog import CUSTOM
from peer.plan.digests import digest_of
from peer.storage.checkpoint import keep_tensors, newest_checkpoint, stored_tensors
from peer.storage.generations import earlier_models
from peer.storage.module_files import CARRIED, Layout
from peer.storage.state import stored_card, stored_sides
from peer.wording import flag

if TYPE_CHECKING:
    from peer.data.loading.local_data import LocalData

log = logging.getLogger(__name__)

_PERSONAL = "personal/"
"""Marks the tensors that have never left the device, so that no change makes them shared."""


def with_module(card: ModelCard, sources: Sources) -> ModelCard:
    """Return a stored card with the module and the task that the device was started with."""
    return replace(card, factory=sources.factory_for_card(), code=sources.code())


def module_name(card: ModelCard, personal: Collection[str], classes: int | None = None) -> str:
    """Return DIGEST-CLASSES: the digest of the names and shapes of a card's module and of what it
    trains, if it is made for so many `classes`, by default the card's. `personal` tensors may
    differ between devices, and do not count. Raises UserError if the module cannot be made."""
    return _names_of(card, personal, classes)[0]


def _names_of(card: ModelCard, personal: Collection[str], classes: int | None) -> tuple[str, str]:
    """Return the `module_name`, and the name by shapes alone that a stored plan may have."""
    from torch.nn.parameter import is_lazy

    from peer.learning.kinds.kind import kind_of_card

    if classes not in (None, card.schema.classes):
        card = replace(card, schema=replace(card.schema, classes=classes, class_names=None))
    module = kind_of_card(card).module(card)
    named = (*module.named_parameters(), *module.named_buffers())
    tensors = {name: tensor for name, tensor in named if name not in personal}
    shapes = {
        name: None if is_lazy(tensor) else list(tensor.shape) for name, tensor in tensors.items()
    }
    trained = sorted(name for name, tensor in tensors.items() if tensor.requires_grad)
    whole = digest_of({"shapes": shapes, "trained": trained})
    return f"{whole}-{card.schema.classes}", f"{digest_of(shapes)}-{card.schema.classes}"


def check_module(plan: Plan, card: ModelCard, personal: Collection[str], own: str) -> None:
    """Raise OtherModuleError if the plan names another module than the card's, whose name is `own`.

    The change that has named it may also have brought in a class.
    """
    if plan.module is None or plan.module == own:
        return
    if plan.module not in _names_of(card, personal, int(plan.module.partition("-")[2])):
        raise OtherModuleError(
            "the federation has gone on to another module than this device has",
            "install the new code, and start the device again with its " + flag("model"),
        )


class Fit(Enum):
    """How a stored model goes with some module code."""

    LOADS = auto()
    OTHER_CODE = auto()
    """Its tensors fit, but it was trained with code that computes other outputs of them."""
    FAILS = auto()


def fit_of(folder: Path, sources: Sources | None = None) -> Fit:
    """Tell how the model in a folder goes with the module of the `sources`; by default, the one
    that is installed now under the import path that the model was made with."""
    from peer.export.loading import model_in

    try:
        if sources is None:
            model_in(folder)
        else:
            model_in(folder, task=sources.task, model=sources.model)
    except OtherCodeError:
        return Fit.OTHER_CODE
    except (UserError, StateError):
        return Fit.FAILS
    return Fit.LOADS


def last_network(state: Path) -> LocalState:
    """Return the tensors of the network that a state has trained last, by name.

    There are none unless the state has stored their layout. Raises StateError.
    """
    layout = Layout.stored(state)
    checkpoint = newest_checkpoint(state)
    if checkpoint is None:
        return stored_tensors(state / CARRIED)
    if layout is None or layout.manifest.size != checkpoint.model.size:
        return {}
    personal = {_PERSONAL + name: checkpoint.local[name] for name in layout.manifest.personal}
    return layout.manifest.unflatten(checkpoint.model) | personal


def carry_over(state: Path, before: Plan | None, plan: Plan) -> None:
    """Store the `last_network` for the next generation's plan. Raises StateError.

    Epsilon would not cover what was learned before, and a table's change may be meant to forget a
    column. So nothing is carried in these cases.
    """
    is_same_task = before is not None and (before.task, before.table) == (plan.task, plan.table)
    may_carry = is_same_task and plan.model == CUSTOM and not plan.has_noise
    if may_carry and (tensors := last_network(state)):
        keep_tensors(state / CARRIED, tensors)
    else:
        (state / CARRIED).unlink(missing_ok=True)


def carried_sides(state: Path, data: LocalData, dataset: Dataset) -> Sides | None:
    """Return the split of the network that is carried over, if there is one, for a new `dataset`
    of some `data`. The new model must not be tested on samples that its tensors were trained on."""
    earlier = earlier_models(state) if (state / CARRIED).exists() else []
    if not earlier or (sides := stored_sides(earlier[-1])) is None:
        return None
    card = stored_card(earlier[-1])
    return data.rescaled_sides(sides, card.encoding if card else None, dataset)


def with_fitting(
    learner: Learner, initial: Vector, tensors: LocalState, *, even_all: bool = False
) -> Vector | None:
    """Return w_0 = `initial` [e] with those of a `last_network`'s tensors that have the same name
    and shape, and give an unused learner the personal ones among them.

    Returns None if the layout is the same, unless `even_all` are wanted: a change of the plan then
    asks for a model from the start.
    """
    if not tensors:
        return None
    model = initial.copy()
    state = local_state(learner)
    places: LocalState = {**learner.manifest.unflatten(model)}
    places |= {_PERSONAL + name: state[name] for name in learner.manifest.personal}
    fitting = [
        name for name in places if name in tensors and tensors[name].shape == places[name].shape
    ]
    is_same_layout = len(fitting) == len(places) == len(tensors)
    if not fitting or (is_same_layout and not even_all):
        return None
    for name in fitting:
        places[name][...] = tensors[name]
    if learner.manifest.personal:
        restore(learner, state)
    anew = [name.removeprefix(_PERSONAL) for name in places if name not in fitting]
    log.info(
        "keeping %d of %d tensors of the last model; to be learned anew: %s",
        len(fitting),
        len(places),
        shown(anew) if anew else "none",
    )
    return model
