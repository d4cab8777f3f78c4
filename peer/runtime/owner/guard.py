"""The checks of a floor that need the device's data. They run before anything of those leaves."""

from __future__ import annotations

import logging

from peer.data.dataset.dataset import Dataset
from peer.data.dataset.use import Use
from peer.data.loading.by_row import no_classes
from peer.data.loading.local_data import LocalData
from peer.data.sources.spec import omitted_by_owner
from peer.errors import ConsentError, UserError
from peer.plan.safety import dependent_draw
from peer.runtime.owner.floors import Floors
from peer.runtime.owner.last_data import has_own_rows, spare_of
from peer.settings import PeerSettings
from peer.storage.generations import model_directory, stored_plan
from peer.storage.owner.consent import Consent
from peer.storage.state import stored_card

log = logging.getLogger(__name__)


class Guard:
    """Holds the data of some settings against their floors, and against the owner's consent.

    The first use of a table counts as agreed, because its owner has just started the device for it.
    A search for groups does so only under a floor that is known to be new.
    A guard that `is_trial` stores nothing.
    """

    def __init__(self, settings: PeerSettings, *, is_trial: bool = False) -> None:
        self._settings = settings
        self._state = settings.state
        self._is_trial = is_trial
        self._agreed: Use | None = None  # in a trial, what would have been stored
        self.data: LocalData | None = None
        """In a trial, the data that it has last seen."""

    def check(self, data: LocalData, dataset: Dataset | None) -> None:
        """Raise UserError if the floors refuse this reading of the device's own data, and
        ConsentError if its owner has yet to agree. `dataset` is None until they are encoded."""
        self.data = data if self._is_trial else None
        if (floors := Floors.of(self._settings)) == Floors():
            return
        if not floors.keeps_rows(data.plan, self._state):
            _check_rows(data, floors)
        if has_own_rows(self._settings):
            self._check_use(data, dataset)

    def _check_use(self, data: LocalData, dataset: Dataset | None) -> None:
        spare = spare_of(self._settings)
        stored = Consent.stored(self._state, spare)
        agreed = stored.agreed or self._agreed
        # Data without columns leave all that is agreed about columns as it is.
        of_columns = data.disclosure.use(dataset) or agreed or Use()
        use = of_columns.model_copy(update={"finds_groups": data.plan.finds_groups})
        if agreed is None:
            # In a trial, a new floor has not been stored.
            is_floor_new = stored.is_floor_new or Floors.stored(self._state, spare) == Floors()
            agreed = self._first_use(data, use, is_floor_new=is_floor_new)
        # To omit a column withdraws the consent to it.
        self._agreed = agreed = agreed.without(omitted_by_owner(data.reading.request))
        consent = Consent(agreed=agreed, asked=use if any(use.beyond(agreed)) else None)
        if not self._is_trial:
            consent.keep(self._state, spare)
            if stored.agreed is None and agreed != Use():
                log.info(
                    "this device's floor remembers its use of the table, and asks you before any "
                    "other: %s", "; ".join(agreed.beyond(Use())),
                )  # fmt: skip
        if consent.asked is None:
            return
        hint = f"to agree, run: {consent.command(self._state)}"
        if self._is_trial and stored.asked != use:
            hint = "start the peer: it sends nothing of that, and shows the command to agree by"
        asked = "; ".join(consent.question())
        raise ConsentError(f"this device's owner has not agreed to {asked}", hint)

    def _first_use(self, data: LocalData, use: Use, *, is_floor_new: bool) -> Use:
        """Return what counts as agreed where a floor has no stored consent."""
        is_resumed = data.reading.request.resumed
        folder = self._state if is_resumed else model_directory(self._state)
        plan = stored_plan(folder)
        card = stored_card(folder)
        first = use if plan is None or card is None else data.disclosure.use_by_model(plan, card)
        if is_resumed:
            first = use.added_to(first)
        return first.model_copy(update={"finds_groups": first.finds_groups and is_floor_new})


def _check_rows(data: LocalData, floors: Floors) -> None:
    """Raise UserError if the owner's options, or what the plan makes of these very data, undo what
    `Floors.check` has found of the plan alone."""
    reading, plan = data.reading, data.plan
    request = reading.request
    if reading.card is not None and reading.card.reads_by_position and not request.resumed:
        raise UserError(
            "the model to start from knows no names of columns, so this device's floor refuses it",
            "ask the operator for a plan without start",
        )
    is_strict = floors.epsilon is not None and reading.is_private
    data.disclosure.check_floor(is_strict=is_strict)
    if not is_strict:
        return
    if (error := dependent_draw(plan, data.roles)) is not None:
        raise error
    if data.disclosure.counts_classes:
        raise no_classes()
    if "shard" in request.options or not (reading.splits_by_row or request.resumed):
        raise UserError(
            "with #shard, one row decides which others are trained on, and this "
            "device's epsilon does not hold",
            "give a file of this site's rows, without that option",
        )
    if plan.privacy.enabled and data.roles.subject:
        raise UserError(
            "the plan protects one row by [privacy], not one subject, and this device names a "
            "subject",
            "ask the operator for a plan with epsilon in place of [privacy]",
        )
