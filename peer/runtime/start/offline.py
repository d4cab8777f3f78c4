"""What a device does without the network, so that it has a model which its code can load."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from peer.data.dataset.card import ModelCard
from peer.data.dataset.dataset import Dataset
from peer.errors import OtherModuleError, StateError, UserError
from peer.export.own_code import remember_code
from peer.joining.task_guess import awaits_task
from peer.learning.learner import Learner, LocalState
from peer.learning.training.budget import Budget
from peer.plan import Plan
from peer.plan.adjustment import with_values
from peer.plan.catalog import CUSTOM
from peer.runtime.data.data_source import DataSource
from peer.runtime.data.loader_source import kind_of_source
from peer.runtime.module.keeper import ModuleKeeper
from peer.runtime.owner.last_data import remember_data
from peer.runtime.start.model_alone import ModelAlone
from peer.runtime.start.own_measure import with_own_measure
from peer.settings import PeerSettings
from peer.storage.checkpoint import CHECKPOINTS, Checkpoint
from peer.storage.generations import has_federated_model, stored_plan
from peer.storage.state import IDENTITY, Identity, StateDirectory, stored_card

if TYPE_CHECKING:
    from peer.storage.start import Start as StartModel

log = logging.getLogger(__name__)


class OfflinePreparation:
    """The part of a start of peer `index` that needs no other member.

    `in_worker` runs a function off the event loop. The methods raise UserError or StateError.
    """

    def __init__(
        self,
        settings: PeerSettings,
        state: StateDirectory,
        plan: Plan,
        index: int,
        in_worker: Callable[..., Any],
    ) -> None:
        self._settings = settings
        self._state = state
        self._plan = plan
        self._index = index
        self._in_worker = in_worker
        self._start: StartModel | None = None
        self._learns_alone = False
        self._has_measure = False
        self._alone = ModelAlone(state, index, self._learner_alone, in_worker)
        self.module = ModuleKeeper(plan, settings, state, in_worker)

    async def make_missing_model(self) -> None:
        """Make a stand-in for new code, or a model alone if the federation has given none."""
        with suppress(OtherModuleError):  # the next start tells the federation
            await self._check_code(await self._in_worker(self._state.newest))
        # A model to start from serves better than one that is trained from nothing.
        has_model = await self._in_worker(has_federated_model, self._state.path)
        if not has_model and self._plan.start is None:
            await self._in_worker(self._decide_measure)
            source = self._source(self._plan)
            await self._in_worker(source.read_alone, self._index)
            source.store_size()
            await self._alone.run(is_offline=True)

    def _decide_measure(self) -> None:
        """Settle, once, whose measure decides. That may read the data."""
        if not self._has_measure:
            self._settings = with_own_measure(self._settings, self._plan)
            self._has_measure = True

    async def _check_code(self, checkpoint: Checkpoint | None) -> None:
        """Begin the start of a device that has data of its own."""
        # [choice] An adapter is too costly to train twice, as it is for a verdict.
        self._learns_alone = self._plan.adapter is None
        await self.module.check_code(checkpoint, self._stand_in)

    async def _stand_in(
        self, plan: Plan, card: ModelCard | None, tensors: LocalState | None
    ) -> None:
        await self._in_worker(self._decide_measure)
        source = self._source(plan)
        if card is None:
            await self._in_worker(source.read_alone, self._index)
        else:
            await self._in_worker(source.read_by, self._index, card)
        await self._alone.stand_in(tensors)

    def _source(self, plan: Plan) -> DataSource:
        card = self._start and self._start.card
        offer = self._alone.offer if self._learns_alone else None
        kind = kind_of_source(self._settings)
        return kind(plan, self._settings, self._state, card, on_table=offer)

    def _learner_alone(self, plan: Plan, dataset: Dataset | None) -> tuple[Learner, ModelCard]:
        learner, card = build_learner(
            plan, self._index, self._settings, dataset, budget=None, start=self._start
        )
        remember_code(card)
        return learner, card


def build_learner(
    plan: Plan,
    index: int,
    settings: PeerSettings,
    dataset: Dataset | None,
    *,
    budget: Budget | None,
    start: StartModel | None,
) -> tuple[Learner, ModelCard]:
    """Return a peer's learner after a trial step, and its card. Raises UserError."""
    from peer.learning.build import prepare

    return prepare(
        _with_stored_buffers(plan, settings.state),
        index,
        sources=settings.sources,
        dealt=settings.dealt,
        device=settings.device,
        threads=settings.threads,
        dataset=dataset,
        budget=budget,
        verdict=settings.data is not None and not settings.dealt,
        start=start and start.tensors,
    )


def _with_stored_buffers(plan: Plan, state: Path) -> Plan:
    """Return the plan by which a learner gets the layout of the model that a state is learning."""
    card = stored_card(state) if plan.model == CUSTOM and any(state.glob(CHECKPOINTS)) else None
    if card is None or card.shared_buffers == plan.training.buffers:
        return plan
    return with_values(plan, {"training.buffers": card.shared_buffers})


async def keep_a_model(
    settings: PeerSettings,
    state: StateDirectory,
    accepted_plan: Plan | None,
    in_worker: Callable[..., Any],
) -> None:
    """See that a device which must stay offline can predict. Logs any failure.

    It goes by the plan in its state, or else by the `accepted_plan` of a start that was cut short.
    """
    try:
        plan = stored_plan(state.path) or accepted_plan
        if plan is None or (settings.is_invited and awaits_task(plan)):
            return
        index = Identity.load(state.path / IDENTITY).index
        if index is not None:
            settings = settings.for_index(index)
        settings = await in_worker(remember_data, settings, plan)
        if index is not None and settings.data is not None and not settings.dealt:
            await OfflinePreparation(settings, state, plan, index, in_worker).make_missing_model()
    except (UserError, StateError, FileNotFoundError) as error:
        log.warning("this device cannot make a model while it is offline: %s", error)
