"""What a starting device does about its own module, whose code may have changed."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from peer.base.sources import Sources
from peer.base.user_code import with_place
from peer.data.dataset.card import ModelCard
from peer.errors import ModuleFailsError, OtherModuleError, StateError, UserError
from peer.learning.learner import Learner, LocalState, Vector
from peer.plan import Plan
from peer.plan.catalog import CUSTOM
from peer.runtime.module import new_code
from peer.settings import PeerSettings
from peer.storage.checkpoint import CHECKPOINTS, Checkpoint
from peer.storage.generations import earlier_models, model_directory, stand_in, stored_plan
from peer.storage.made_alone import STAND_IN, drop_models_alone, models_alone
from peer.storage.module_files import CARRIED, Layout, stored_tensors
from peer.storage.state import StateDirectory, stored_card

log = logging.getLogger(__name__)

PRECEDENCE = 20.0
"""[choice] Seconds by which a module that no change has named comes after the former one."""

MakeStandIn = Callable[[Plan, ModelCard | None, LocalState | None], Awaitable[None]]
"""Makes and stores a stand-in by a plan from some tensors, of the data as a card reads them.
Without tensors it only tries one training step."""


class ModuleKeeper:
    """Checks the module of one start. It does nothing for a built-in model, and nothing in a
    federation that neither goes on nor can be changed. All methods raise UserError or StateError.
    """

    def __init__(
        self,
        plan: Plan,
        settings: PeerSettings,
        state: StateDirectory,
        in_worker: Callable[..., Any],
    ) -> None:
        self._plan = plan
        self._sources: Sources = settings.sources
        self._state = state.path
        self._condition = state.condition
        self._in_worker = in_worker
        self._can_change = settings.is_invited
        self._has_unnamed_code = False
        has_module = plan.model == CUSTOM and settings.model is not None
        self._is_active = has_module and (settings.is_invited or plan.until is not None)

    async def check_code(self, checkpoint: Checkpoint | None, make: MakeStandIn) -> None:
        """See that the device can predict with the code that it has now. Then raise
        OtherModuleError if that is not the federation's. It needs no other member for either."""
        if not self._is_active:
            return
        folder = await self._in_worker(model_directory, self._state)
        card = stored_card(self._state if checkpoint else folder)
        if card is None or card.factory is None or not any(folder.glob(CHECKPOINTS)):
            return
        card = new_code.with_module(card, self._sources)
        layout = Layout.stored(self._state)
        personal = layout.manifest.personal if layout else ()
        name = await self._in_worker(new_code.module_name, card, personal)

        # The name says nothing of the values of frozen tensors.
        is_known = layout is not None and layout.module == name and not layout.manifest.frozen
        fits = checkpoint is None or is_known
        fits = fits or await self._in_worker(new_code.can_load, self._state, self._sources)
        needs_none = fits and folder == self._state
        if needs_none or await self._in_worker(self._can_use, folder):
            drop_models_alone(self._state, STAND_IN)
            failure = "" if fits else await self._attempt(folder, make, None)
        else:
            failure = await self._stand_in_for(folder, make)
        if failure and not fits:
            raise ModuleFailsError(failure, "mend the code or the data, or install the old code")
        if failure:
            log.warning("this device cannot predict with the new module yet: %s", failure)
        else:  # only code that runs can be rolled out
            self._condition.module = name
        if not fits:
            remedy = "install the code of before"
            if self._can_change:
                remedy = f"bootstrap change --module-of NAME rolls the new code out; else {remedy}"
            raise OtherModuleError(
                f"the module no longer fits the federation's model in {self._state}", remedy
            )
        await self._in_worker(new_code.check_module, self._plan, card, personal, name)
        if checkpoint is None and self._plan.module is None and earlier_models(self._state):
            is_as_before = await self._in_worker(new_code.can_load, folder, self._sources)
            self._has_unnamed_code = not is_as_before

    async def give_precedence(self) -> None:
        """Pause if this device brings new code into a generation whose plan names no module.

        The first to announce itself then decides, and that should be one with the former module.
        """
        if self._has_unnamed_code:
            log.info("the change names no module; devices with the former one may begin first")
            await asyncio.sleep(PRECEDENCE)

    def _can_use(self, folder: Path) -> bool:
        if folder in models_alone(self._state):  # it is made anew at every start
            return True
        return new_code.can_load(folder, self._sources) or new_code.can_load(folder)

    async def _stand_in_for(self, folder: Path, make: MakeStandIn) -> str:
        """See that the model in a folder has a stand-in. Return why it has none, or ""."""
        last = await self._in_worker(stand_in, self._state)
        if last is not None and await self._in_worker(self._can_use, last):
            return await self._attempt(folder, make, None)
        log.info("the module has changed; training the new one alone, to predict with meanwhile")
        tensors = await self._in_worker(new_code.last_network, self._state)
        return await self._attempt(folder, make, tensors)

    async def _attempt(self, folder: Path, make: MakeStandIn, tensors: LocalState | None) -> str:
        """Call `make` for the model in a folder. Return why that has failed, or ""."""
        # A module with more outputs than before may not fit the stored classes.
        for card in (stored_card(folder), None):
            try:
                await make(stored_plan(folder) or self._plan, card, tensors)
            except (UserError, StateError) as error:
                reason = with_place(error)
            else:
                return ""
        return reason

    def accept(self, learner: Learner, card: ModelCard | None) -> None:
        """Check the module of the learner that is about to take part, and store its layout."""
        if not self._is_active or card is None or card.factory is None:
            return
        personal = learner.manifest.personal
        self._condition.module = name = new_code.module_name(card, personal)
        new_code.check_module(self._plan, card, personal, name)
        Layout(module=name, manifest=learner.manifest).keep(self._state)

    def carried(self, learner: Learner, initial: Vector) -> Vector | None:
        """Return the model [e] that round 1 trains in place of w_0 = `initial` [e], if any."""
        if not self._is_active or any(self._state.glob(CHECKPOINTS)):
            (self._state / CARRIED).unlink(missing_ok=True)
            return None
        return new_code.with_fitting(learner, initial, stored_tensors(self._state / CARRIED))
