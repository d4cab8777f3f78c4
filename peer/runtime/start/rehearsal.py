"""The steps of a peer's start, up to its trial step, without joining or writing to its state."""

from __future__ import annotations

from pathlib import Path

from pydantic import ValidationError

from peer.base.condition import Condition
from peer.data.dataset.card import ModelCard, read_card
from peer.data.dataset.dataset import Dataset
from peer.data.dataset.schema import Schema, difference
from peer.data.encoding.summary import merge
from peer.errors import ProtocolError, UserError
from peer.joining.leaving import joins_again
from peer.joining.preview import Preview
from peer.joining.task_guess import awaits_task, decided_task, guess_task, with_task
from peer.learning.training.budget import Budget, SharedBudget
from peer.network.wire.description import open_description
from peer.network.wire.fields import Stage
from peer.plan import Plan
from peer.plan.history import continued, resumed
from peer.plan.tables.data import Encoding
from peer.runtime.data.data_source import DataSource
from peer.runtime.data.loader_source import kind_of_source
from peer.runtime.owner.guard import Guard
from peer.runtime.start.first_round import FirstRound
from peer.runtime.start.offline import build_learner
from peer.runtime.start.own_measure import with_own_measure
from peer.runtime.start.plan_check import check_plan
from peer.runtime.start.preparation import fit_to_checkpoint
from peer.runtime.start.start_checks import check_start, in_common
from peer.settings import PeerSettings
from peer.storage.checkpoint import newest_checkpoint
from peer.storage.generations import is_behind
from peer.storage.run_directory import PLAN, START
from peer.storage.start import stored_start
from peer.storage.state import StateDirectory

_NOT_SHOWN = "the federation's columns and classes, which no device or node has shown yet"
_ONE_CLASS = f"{_NOT_SHOWN}; they must add a class, as these data have only one"


class _Unheld(StateDirectory):
    """A state that is only read: it need not exist, and a running peer may hold it."""

    def __init__(self, path: Path) -> None:
        self.path, self._identity = path, None
        self.condition = Condition()


def _takes_classes(source: DataSource, theirs: Schema | None) -> bool:
    """Give data the federation's classes, if it has any, and tell whether they make a model."""
    if theirs is not None:
        source.follow(theirs)
    return source.classes is None or source.dataset is not None


def rehearse(
    settings: PeerSettings, plan: Plan, preview: Preview, guard: Guard, first_round: FirstRound
) -> tuple[Dataset | None, str]:
    """Return the peer's own data set, if it can be made, and in words what is still unchecked.

    The `guard` is one for a trial. The `first_round` is run with the learner. Raises the UserError
    or StateError that would end the peer.
    """
    is_anew = settings.is_invited and is_behind(settings.state, plan)
    is_anew = is_anew or joins_again(settings.state, settings.given_ticket())
    checkpoint, unchecked = None if is_anew else newest_checkpoint(settings.state), ""
    index = preview.index or settings.index or 0
    if checkpoint is not None:
        index = checkpoint.index if settings.index is None else settings.index
    if checkpoint is not None and (settings.state / PLAN).exists():
        go_on = continued if settings.plan is None else resumed
        plan = go_on(plan, Plan.load(settings.state / PLAN), checkpoint.t)
    settings = with_own_measure(settings.for_index(index), plan)
    settings = first_round.watching(settings)
    if settings.is_invited and awaits_task(plan):
        plan = with_task(plan, decided_task([guess_task(settings.sources, plan)]))
        unchecked = "the task, columns and classes, on which the first devices have yet to agree"
    if settings.plan is not None:
        check_plan(plan, data=settings.data)
    check_start(plan, index, settings, checkpoint)
    start = stored_start(settings.state, plan.start) if plan.start else None
    first, agreed, theirs = _shown_by(preview)
    first = first or (start.card if start else None)

    kind = kind_of_source(settings)
    source = kind(plan, settings, _Unheld(settings.state), first, guard, is_trial=True)
    if (summary := source.read(index, checkpoint)) is not None:
        if agreed is None and preview.stage is not Stage.NO_ENCODING:
            agreed, unchecked = merge({index: summary}, plan), unchecked or _NOT_SHOWN
            if len(agreed.classes) == 1:  # no model can be built, until others bring more
                return None, _ONE_CLASS
        source.encode(agreed)
    elif not _takes_classes(source, theirs):
        return None, _ONE_CLASS
    dataset, _ = source.take()
    budget = Budget(plan.privacy, []) if plan.privacy.enabled else None
    if plan.epsilon:
        SharedBudget(plan, index)  # it needs Opacus
    learner, card = build_learner(plan, index, settings, dataset, budget=budget, start=start)
    fit_to_checkpoint(learner, card, checkpoint, settings)
    first_round.run(learner, plan)

    if theirs is None:
        is_settled = checkpoint or first or card.is_opaque or (card.encoding and not card.base)
        return dataset, unchecked or ("" if is_settled else _NOT_SHOWN)
    # Where the members have no tables, nobody has an encoding to show.
    if not unchecked or not theirs.features:
        _check_same(theirs, in_common(card.schema, learner))
    return dataset, unchecked


def _check_same(theirs: Schema, ours: Schema | None) -> None:
    if ours is not None and (parted := difference(theirs, ours)):
        message = f"the federation has {parted.theirs}; this peer has {parted.ours}"
        raise UserError(message, parted.hint)


def _shown_by(preview: Preview) -> tuple[ModelCard | None, Encoding | None, Schema | None]:
    """Return the card to start from, the encoding and the schema, as far as they were shown."""
    try:
        card = read_card(preview.card, Path(START)) if preview.card else None
        agreed = Encoding.model_validate_json(preview.encoding) if preview.encoding else None
        theirs = open_description([preview.description.encode()]) if preview.description else None
    except (ValidationError, ProtocolError):
        raise UserError("the federation's encoding cannot be read", "upgrade panmesh") from None
    return card, agreed, theirs
