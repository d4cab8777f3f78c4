"""What a starting device does about its own module, whose code may have changed."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from peer.base.condition import Cause
from peer.base.sources import Sources
from peer.base.user_code import with_place
from peer.data.dataset.card import ModelCard
from peer.errors import ModuleFailsError, OtherModuleError, StateError, UserError
from peer.learning.learner import Learner, LocalState, Vector
from peer.plan import Plan
from peer.plan.catalog import CUSTOM
from peer.runtime.module import new_code
from peer.runtime.module.new_code import Fit
from peer.runtime.module.probes import ProbeMaker, can_be_probed
from peer.settings import PeerSettings
from peer.storage.checkpoint import CHECKPOINTS, Checkpoint, stored_tensors
from peer.storage.generations import earlier_models, model_directory, stand_in, stored_plan
from peer.storage.made_alone import STAND_IN, drop_models_alone, end_stand_in_at, models_alone
from peer.storage.module_files import CARRIED, Layout
from peer.storage.state import StateDirectory, stored_card

log = logging.getLogger(__name__)

PRECEDENCE = 20.0
"""[choice] Seconds by which a module that no change has named comes after the last one."""

MakeStandIn = Callable[[Plan, ModelCard | None, LocalState | None], Awaitable[None]]
"""Makes and stores a stand-in by a plan from some tensors, of the data as a card reads them.
Without tensors it only tries one training step."""


class ModuleKeeper:
    """Checks the module of one start. It does nothing for a built-in model, and only makes `probes`
    in a federation that neither goes on nor can be changed. All methods raise UserError or
    StateError.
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
        self._has_other_code = False  # than the usable model, whose tensors still fit
        self.probes: ProbeMaker | None = None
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
        fit = await self._in_worker(self._fit_of, checkpoint)
        fits = is_known or fit is not Fit.FAILS
        self._has_other_code = fit is Fit.OTHER_CODE
        if not fits or folder != self._state:
            failure = await self._keep_predicting(folder, make, fits=fits)
        elif checkpoint is not None and self._has_other_code:
            # The rounds go on, and a whole period of them makes a model of the new code.
            periods = self._plan.periods
            end = periods.end_of(checkpoint.t + periods.every)
            failure = await self._stand_in_for(folder, make, end)
        else:
            drop_models_alone(self._state, STAND_IN)
            failure = ""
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
            as_before = await self._in_worker(new_code.fit_of, folder, self._sources)
            self._has_unnamed_code = as_before is Fit.FAILS

    def _fit_of(self, checkpoint: Checkpoint | None) -> Fit:
        return Fit.LOADS if checkpoint is None else new_code.fit_of(self._state, self._sources)

    async def give_precedence(self) -> None:
        """Pause if this device brings new code into a generation whose plan names no module.

        The first to announce itself then decides, and that should be one with the last module.
        """
        if self._has_unnamed_code:
            log.info("the change names no module; devices with the last one may begin first")
            await asyncio.sleep(PRECEDENCE)

    async def _keep_predicting(self, folder: Path, make: MakeStandIn, *, fits: bool) -> str:
        """Keep the model in a folder that the rounds will not renew in use, or give it a stand-in.
        Return why the new code fails, or "". Code that `fits` the rounds gets its trial there."""
        if not await self._in_worker(self._can_use, folder):
            return await self._stand_in_for(folder, make, None)
        drop_models_alone(self._state, STAND_IN)
        return "" if fits else await self._attempt(folder, make, None)

    def _can_use(self, folder: Path) -> bool:
        if folder in models_alone(self._state):  # it is made anew at every start
            return True
        return any(new_code.fit_of(folder, code) is Fit.LOADS for code in (self._sources, None))

    async def _stand_in_for(self, folder: Path, make: MakeStandIn, end: int | None) -> str:
        """See that the model in a folder has a stand-in, until the federation's model of round
        `end` or else of its next generation. Return why it has none, or ""."""
        last = await self._in_worker(stand_in, self._state)
        if last is not None and await self._in_worker(self._can_use, last):
            return await self._attempt(folder, make, None)
        text = "the module has changed; training the new one alone, to predict with meanwhile"
        log.info("%s", text)
        self._condition.note(Cause.STANDS_IN, text)
        try:
            end_stand_in_at(self._state, end)
            tensors = await self._in_worker(new_code.last_network, self._state)
            return await self._attempt(folder, make, tensors)
        finally:
            self._condition.clear(Cause.STANDS_IN)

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
        """Probe and check the module of the learner that is about to take part, and store its
        layout."""
        if card is None or card.factory is None:
            return
        self.probes = ProbeMaker(card) if can_be_probed(card) else None
        self._condition.code = code = None if self.probes is None else self.probes.of_code
        if not self._is_active:
            return
        personal = learner.manifest.personal
        self._condition.module = name = new_code.module_name(card, personal)
        new_code.check_module(self._plan, card, personal, name)
        Layout(module=name, manifest=learner.manifest, code=code).keep(self._state)

    def resumed(self, checkpoint: Checkpoint) -> Checkpoint:
        """Return what the accepted module can go on from, of the state's checkpoint."""
        if self.probes is None:
            return checkpoint
        return self.probes.resumed(checkpoint, self._state, is_new_code=self._has_other_code)

    def carried(self, learner: Learner, initial: Vector) -> Vector | None:
        """Return the model [e] that round 1 trains in place of w_0 = `initial` [e], if any."""
        if not self._is_active or any(self._state.glob(CHECKPOINTS)):
            (self._state / CARRIED).unlink(missing_ok=True)
            return None
        return new_code.with_fitting(learner, initial, stored_tensors(self._state / CARRIED))
