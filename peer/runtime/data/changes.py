"""How a device follows a change of its federation, and what it does when it cannot."""

from __future__ import annotations

import asyncio
import logging
import math
import time
from pathlib import Path

from peer.base.condition import Cause
from peer.base.names import name_key, shown
from peer.base.user_code import with_place
from peer.data.dataset.card import ModelCard
from peer.data.loading.reading import takes_changes
from peer.data.sources.growth import forget_reading
from peer.data.sources.unreadable import UnreadableSampleError
from peer.errors import (
    ConsentError,
    EvaluationError,
    MetricError,
    ModelMismatchError,
    ModuleFailsError,
    OtherModuleError,
    PlanChanged,
    SchemaMismatchError,
    UserError,
)
from peer.network.transport.router import Router, refuse_for_now
from peer.network.wire.devices import AWAITS_CONSENT
from peer.plan import Plan
from peer.plan.adjustment import values_of
from peer.plan.catalog import CUSTOM
from peer.plan.safety import GROUPS_REVEAL
from peer.runtime.data.data_source import DataWatch
from peer.runtime.data.table_keeper import RETRY_FUNCTION, are_known
from peer.runtime.health.slow_start import stay_away
from peer.runtime.module.new_code import carry_over
from peer.runtime.owner.floors import Floors
from peer.settings import PeerSettings
from peer.storage.app_state import carry_app_state
from peer.storage.checkpoint import CHECKPOINTS
from peer.storage.generations import (
    earlier_models,
    holds_model,
    is_behind,
    retire_model,
    stored_plan,
)
from peer.storage.owner.consent import Consent
from peer.storage.owner.protection import asks_for_less
from peer.storage.state import StateDirectory, stored_card

log = logging.getLogger(__name__)

LOOK = 1.0
"""Seconds between two looks at the data files of a device that cannot follow the plan."""
RETRY = 600.0
"""Seconds after which it tries again if it has no files to look at, but a function or a Dataset."""
_MISFITS = (MetricError, ModelMismatchError, OtherModuleError, SchemaMismatchError)
_OF_SAMPLES = (UnreadableSampleError, EvaluationError)
"""Faults that may pass. Whether `evaluate` or its loader has failed, nobody can tell."""


class ModelRetired(PlanChanged):
    """The state has made room for a new model, so the peer starts again as one that has none."""


class Refusals:
    """Keeps a member running when it cannot follow the plan, or the federation refuses its model.

    Otherwise one mistyped label would end every device, and each would need a person to start it.
    A device that has never learned with the others exits, unless it only lacks its owner's consent.
    """

    def __init__(self, state: StateDirectory, settings: PeerSettings) -> None:
        self._state = state.path
        self._condition = state.condition
        self._settings = settings
        self._may_wait = False  # whether an error of a start is unlikely to be a mistyped command
        self._is_member = False  # whether it has learned before, or has run through a change
        self._first_generation = 0  # of the plans that this process has tried
        self._is_starting = False
        self._is_adjusted = False  # whether this start tries new values from a node
        self._tried: Plan | None = None  # the plan of this start
        self._refused: Plan | None = None
        self._cause = Cause.PLAN_REFUSED
        self._reason = ""  # as the others are told it
        self._explanation = ""  # as the owner is told it
        self._watch: DataWatch | None = None
        self._asks_for_less = False  # whether it waits for consent to a weaker plan

    async def wait_for_remedy(self, plan: Plan, data: str | None, router: Router) -> None:
        """Return at once, unless this plan was just refused: then wait until the data change, or
        until the owner agrees. Another plan ends the wait from outside, by `PlanChanged`."""
        refused = self._refused
        if refused and plan.digest == refused.digest and not _adjusts(plan, refused):
            stay_away(router, self._reason)
            self._condition.note(self._cause, self._explanation)
            await self._await_change()
            router.otherwise = refuse_for_now
            self._condition.clear(self._cause)
            log.info("trying the federation's plan again")
        has_begun = any(self._state.glob(CHECKPOINTS))
        self._is_member = has_begun or bool(earlier_models(self._state))
        has_node = self._settings.is_invited or bool(self._settings.bootstrap)
        self._is_adjusted = has_node and has_begun and _adjusts(plan, stored_plan(self._state))
        if self._is_adjusted or (self._is_member and not has_begun) or is_behind(self._state, plan):
            # A power cut must not end a device that would have waited through this change.
            self._may_wait |= are_known(self._state, data)
        self._first_generation = self._first_generation or plan.generation
        self._is_member |= plan.generation > self._first_generation
        has_floors = Floors.stored(self._state) != Floors()
        if data is not None and (self._may_wait or self._is_member or has_floors):
            self._watch = DataWatch(data)
        self._tried = plan
        self._is_starting = True
        self._refused = None

    async def _await_change(self) -> None:
        watch = self._watch
        if self._asks_for_less:
            while asks_for_less(self._state):  # noqa: ASYNC110
                await asyncio.sleep(LOOK)
            return
        retry_at = math.inf
        if self._cause is Cause.TABLE_REFUSED:
            retry_at = time.monotonic() + RETRY_FUNCTION
        elif watch is not None and not watch.has_files and self._cause is not Cause.AWAITS_CONSENT:
            retry_at = time.monotonic() + RETRY
        while time.monotonic() < retry_at and not (watch and watch.has_changed()):  # noqa: ASYNC110
            await asyncio.sleep(LOOK)

    def begin_rounds(self) -> None:
        """Note that the plan could be followed. From now on, only a misfit is outlived."""
        self._may_wait = True
        self._is_starting = False

    def would_outlive(self, error: UserError) -> bool:
        """Tell whether the peer goes on after an error."""
        if self._tried is None:
            return False
        if isinstance(error, _OF_SAMPLES) and takes_changes(self._tried):
            return holds_model(self._state)  # a Dataset that is read batch by batch has no copy
        if self._is_adjusted and self._is_starting and self._may_wait:
            return True
        if not self._settings.is_invited:  # no change can come, and the state may be a stranger's
            goes_on = self._tried.until is not None
            return self._is_member and goes_on and isinstance(error, OtherModuleError)
        if isinstance(error, _MISFITS):
            return self._is_member
        return self._is_starting and (self._may_wait or isinstance(error, ConsentError))

    def outlives(self, error: UserError) -> bool:
        """Tell whether the peer goes on after an error, and log that error if so."""
        self._refused = self._tried if self.would_outlive(error) else None
        self._tried = None
        if self._refused is None:
            return False
        self._may_wait = True
        self._asks_for_less = isinstance(error, ConsentError) and asks_for_less(self._state)
        if isinstance(error, ConsentError) and (self._asks_for_less or self._watch is not None):
            self._cause = Cause.AWAITS_CONSENT
            self._reason = AWAITS_CONSENT
            self._explanation = AWAITS_CONSENT
            if self._watch is not None:
                self._watch.await_consent(self._state)
            log.warning("%s", error.message)
            log.warning("it waits and sends nothing of its data; any last model stays in use")
            if Consent.stored(self._state).asks_for_columns:
                log.warning("to keep a column out, start the peer with it in #omit")
            log.warning("%s", error.hint)
            return True
        if isinstance(error, _OF_SAMPLES):
            forget_reading(self._settings.sources)
            self._cause = Cause.TABLE_REFUSED
            trouble = "waits for its data"
        elif self._refused.model == CUSTOM and isinstance(error, ModuleFailsError):
            self._cause = Cause.MODULE_FAILS
            trouble = "waits, because its module fails"
        elif self._refused.model == CUSTOM and isinstance(
            error, ModelMismatchError | OtherModuleError
        ):
            self._cause = Cause.OTHER_MODULE
            trouble = "waits for the same module as the others have"
        else:
            self._cause = Cause.PLAN_REFUSED
            trouble = "cannot follow the changed plan"
        self._reason = f"this device {trouble}"
        if self._cause is Cause.PLAN_REFUSED:
            self._reason += "; its own log has the reason"
        message = with_place(error)
        self._explanation = f"{trouble}: " + "; ".join(filter(None, (message, error.hint)))
        log.error("this device %s: %s", trouble, message)
        if error.hint:
            log.error("hint: %s", error.hint)
        if self._cause is Cause.MODULE_FAILS:  # its last model may need the old code
            return True
        log.warning("its last model stays in use; it tries again when its data or the plan change")
        return True


def _adjusts(plan: Plan, before: Plan | None) -> bool:
    """Tell whether a plan is the one of `before`, with other values of training or of waiting."""
    if before is None or before.digest != plan.digest:
        return False
    return values_of(plan) != values_of(before)


def begin_generation(state: StateDirectory, plan: Plan) -> None:
    """Put the state's model aside for one of a later generation. Raises StateError."""
    before = stored_plan(state.path)
    carry_over(state.path, before, plan)
    carry_app_state(state.path, before)
    retire_model(state)
    state.condition.fit = None
    log.info(
        "the operator has changed the federation, so a new model is learned; predictions and "
        "exports use the last one until round %d", plan.rounds,
    )  # fmt: skip
    if before and plan.finds_groups and not before.finds_groups:
        log.warning("the changed plan looks for groups of sites: %s", GROUPS_REVEAL)


def begin_with_the_others(state: StateDirectory) -> None:
    """Put aside a model whose encoding was agreed apart from the federation. Raises StateError."""
    retire_model(state, began_apart=True)
    state.condition.fit = None
    log.warning(
        "the others have agreed on the columns and scales while this device was cut off from them; "
        "it begins anew with theirs, and keeps predicting meanwhile"
    )


def tell_of_columns(state: Path, card: ModelCard | None) -> None:
    """Log which columns a new model has gained or lost against the last one of the state."""
    earlier = earlier_models(state)
    before = stored_card(earlier[-1]) if earlier else None
    if not (card and card.encoding and before and before.encoding):
        return
    old, new = (
        {name_key(c.name): c.name for c in own.columns} for own in (before.encoding, card.encoding)
    )
    if added := [name for key, name in new.items() if key not in old]:
        log.info("the new model also uses the column %s", shown(added))
    if dropped := [name for key, name in old.items() if key not in new]:
        log.info("the new model no longer uses the column %s", shown(dropped))
    if old.keys() == new.keys():
        log.info("the new model uses the same columns as the last one")
