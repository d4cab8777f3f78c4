"""How a device follows a change of its federation, and what it does when it cannot."""

from __future__ import annotations

import asyncio
import logging
from pathlib import Path

from peer.base.condition import Cause
from peer.base.names import name_key, shown
from peer.data.dataset.card import ModelCard
from peer.errors import ConsentError, PlanChanged, RefusedError, UserError
from peer.network.transport.router import Router, refuse_for_now
from peer.network.wire.devices import AWAITS_CONSENT
from peer.network.wire.messages import Reason, Reply
from peer.plan import Plan
from peer.plan.safety import GROUPS_REVEAL
from peer.runtime.data_source import DataWatch
from peer.runtime.floors import Floors
from peer.storage.generations import earlier_models, retire_model, stored_plan
from peer.storage.owner.consent import Consent
from peer.storage.state import StateDirectory, stored_card

log = logging.getLogger(__name__)

LOOK = 1.0
"""Seconds between two looks at the data files of a device that cannot follow the plan."""


class ModelRetired(PlanChanged):
    """The state has made room for a new model, so the peer starts again as one that has none."""


class Refusals:
    """Keeps a device running when it cannot follow a plan that changed while it was learning.

    Otherwise one mistyped label would end every device, and each would need a person to start it.
    A device of the `state` that only lacks its owner's consent also waits if it was just started.
    """

    def __init__(self, state: StateDirectory) -> None:
        self._state = state.path
        self._condition = state.condition
        self.has_learned = False
        """Whether this process has taken part in rounds, by any plan."""
        self._has_waited = False
        self._tried: str | None = None  # the digest of the plan whose start is under way
        self._refused: str | None = None
        self._reason = ""  # as the others are told it
        self._explanation = ""  # as the owner is told it
        self._watch: DataWatch | None = None

    async def wait_for_remedy(self, plan: Plan, data: str | None, router: Router) -> None:
        """Return at once, unless this plan was just refused: then wait until the data change, or
        until the owner agrees. Another plan ends the wait from outside, by `PlanChanged`."""
        if plan.digest == self._refused:
            router.otherwise = self._stay_away
            cause = Cause.AWAITS_CONSENT if self._reason == AWAITS_CONSENT else Cause.PLAN_REFUSED
            self._condition.note(cause, self._explanation)
            while self._watch is None or not self._watch.has_changed():  # noqa: ASYNC110
                await asyncio.sleep(LOOK)
            router.otherwise = refuse_for_now
            self._condition.clear(cause)
            log.info("the data or the consent have changed; trying the federation's plan again")
        if data is not None and (self.has_learned or Floors.stored(self._state) != Floors()):
            self._watch = DataWatch(data)
        self._tried = plan.digest
        self._refused = None

    def begin_rounds(self) -> None:
        """Note that the plan could be followed; an error from now on ends the peer."""
        self.has_learned = True
        self._tried = None

    def would_outlive(self, error: UserError) -> bool:
        """Tell whether the peer goes on after an error of its start."""
        may_wait = self.has_learned or self._has_waited or isinstance(error, ConsentError)
        return may_wait and self._tried is not None

    def outlives(self, error: UserError) -> bool:
        """Tell whether the peer goes on after an error of its start, and log that error if so."""
        lacks_consent = isinstance(error, ConsentError)
        self._has_waited |= lacks_consent
        self._refused = self._tried if self.would_outlive(error) else None
        self._tried = None
        if self._refused is None:
            return False
        if lacks_consent and self._watch is not None:
            self._reason = AWAITS_CONSENT
            self._explanation = AWAITS_CONSENT
            self._watch.await_consent(self._state)
            log.warning("%s", error.message)
            log.warning("it waits and sends nothing of its table; any last model stays in use")
            if Consent.stored(self._state).asks_for_columns:
                log.warning("to keep a column out, start the peer with it in #omit")
            log.warning("%s", error.hint)
            return True
        self._reason = "this device cannot follow the plan"
        reason = "; ".join(filter(None, (error.message, error.hint)))
        self._explanation = f"cannot follow the changed plan: {reason}"
        log.error("this device cannot follow the changed plan: %s", error.message)
        if error.hint:
            log.error("hint: %s", error.hint)
        log.warning("its last model stays in use; it tries again when its data or the plan change")
        return True

    def _stay_away(self, _: object) -> Reply:
        # The others wait for a peer that says "not yet", and take "bad request" for an old release.
        raise RefusedError(Reason.GONE, self._reason)


def begin_generation(state: StateDirectory, plan: Plan) -> None:
    """Put the state's model aside for one of a later generation. Raises StateError."""
    before = stored_plan(state.path)
    retire_model(state)
    state.condition.fit = None
    log.info(
        "the operator has changed the federation, so a new model is learned; predictions and "
        "exports use the last one until round %d", plan.rounds,
    )  # fmt: skip
    if before and (before.by_sums > plan.by_sums or before.has_noise > plan.has_noise):
        log.warning(
            "the changed plan sends more than the last one did; peer doctor lists what, and "
            "--share sums or --epsilon E refuse it"
        )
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
