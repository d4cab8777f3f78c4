"""The floors of a device: what its owner lets leave it at most, whatever a plan asks for."""

from __future__ import annotations

import logging
import math
from pathlib import Path
from typing import Literal

from peer.base.files.checksummed import Checksummed
from peer.errors import UserError
from peer.learning.training.budget import SharedBudget
from peer.plan import Plan
from peer.plan.adjustment import OF_ROWS, values_of
from peer.plan.safety import check_classified, check_rows
from peer.runtime.owner.last_data import has_own_rows, spare_of
from peer.settings import PeerSettings
from peer.settings.values import ANY_MEMBER
from peer.storage.checkpoint import CHECKPOINTS
from peer.storage.generations import stored_plan
from peer.storage.owner.consent import Consent
from peer.storage.owner.spare import read_record, write_record
from peer.storage.state import stored_spent
from peer.wording import either, flag, joined

log = logging.getLogger(__name__)

FLOORS = "floors.json"
_TRIFLE = 1e-4
"""A part of a budget that pays for no sum."""
DELTA = 1e-5
"""The largest delta that goes with a device's epsilon."""


class Floors(Checksummed):
    """The last --share, --epsilon and --members that a device was started with."""

    share: Literal["models", "sums"] = "models"
    epsilon: float | None = None
    members: tuple[str, ...] = ()

    @classmethod
    def stored(cls, state: Path, spare: Path | None = None) -> Floors:
        """Return the floors that a state remembers, or those of its `spare` copy where these are
        stricter: the state may be an old backup. Raises StateError."""
        own = read_record(cls, FLOORS, state, None) or cls()
        copy = read_record(cls, FLOORS, None, spare) or cls()
        in_both = tuple(member for member in own.members if member in copy.members)
        return cls(
            share="sums" if "sums" in (own.share, copy.share) else "models",
            epsilon=min(filter(None, (own.epsilon, copy.epsilon)), default=None),
            members=in_both or copy.members or own.members,
        )

    @classmethod
    def of(cls, settings: PeerSettings) -> Floors:
        """Return the stored floors, with those that the settings replace.

        Raises UserError or StateError.
        """
        stored = cls.stored(settings.state, spare_of(settings))
        epsilon = settings.epsilon or stored.epsilon
        members = tuple(settings.members) or stored.members
        return cls(
            share=settings.share or stored.share,
            epsilon=None if epsilon == math.inf else epsilon,
            members=() if members == (ANY_MEMBER,) else members,
        )

    def keep(self, state: Path, spare: Path | None = None) -> None:
        """Store them, unless the device has never had any. Raises StateError."""
        before = self.stored(state)
        had_none = self.stored(state, spare) == Floors()
        if self == Floors() and had_none:
            return
        if self == Floors():  # a later floor starts from the use of the table at that time
            Consent().keep(state, spare)
        elif had_none and Consent.stored(state, spare).agreed is None:
            Consent(is_floor_new=True).keep(state, spare)
        write_record(self, FLOORS, state, spare)
        if self != before:
            level = logging.INFO if before == Floors() else logging.WARNING
            log.log(level, "this device's floors are now: %s; it remembers them", self)

    def check(self, plan: Plan, settings: PeerSettings | None = None) -> None:
        """Raise UserError unless a plan is known to keep to these floors, at a device with these
        `settings`; by default, at one with its own table. `Guard` checks the rest."""
        if self == Floors():
            return
        self._check_level(plan)
        check_classified(plan)
        if settings is None or (has_own_rows(settings) and not settings.dealt):
            if settings is None or not self.keeps_rows(plan, settings.state):
                check_rows(plan)
        elif has_own_rows(settings) and self.epsilon is not None:
            raise UserError(
                "with "
                + flag("dealt", True)
                + " every peer has these rows, so no epsilon can protect them",
                "give this device its own table, or lift the floor: " + flag("epsilon", "inf"),
            )
        if self.members and settings and not (settings.is_invited or settings.federation):
            raise UserError(
                flag("members") + " lists keys, and this federation has none",
                "join by a ticket or with "
                + flag("federation")
                + ", or lift the floor: "
                + flag("members", "any"),
            )

    def keeps_rows(self, plan: Plan, state: Path) -> bool:
        """Tell whether a state's model may go on with the choice of rows that it was begun with.

        Under a floor of epsilon it may only if nothing is left to spend.
        """
        stored = stored_plan(state) if any(state.glob(CHECKPOINTS)) else None
        if stored is None or stored.digest != plan.digest:
            return False
        is_adjusted = values_of(stored, OF_ROWS) != values_of(plan, OF_ROWS)
        if is_adjusted and plan.training.may_take_few_rows:  # which the digest does not show
            return False
        if self.epsilon is None:
            return True
        return bool(plan.epsilon) and SharedBudget(plan, 0, stored_spent(state)).left < _TRIFLE

    def _check_level(self, plan: Plan) -> None:
        if (self.share == "sums" or self.members) and not plan.by_sums:
            lifted = [flag("share", "models")] if self.share == "sums" else []
            if self.members:
                lifted.append(flag("members", "any"))
            raise UserError(
                "the plan sends this site's models, and this device shares only sums",
                'ask the operator for share = "sums" in the plan, or allow it: '
                + joined(either(" ", python=", "), lifted),
            )
        if self.epsilon is not None and (asked := _beyond(plan, self.epsilon)):
            raise UserError(
                f"the plan {asked}, and this device allows at most epsilon = {self.epsilon:g}",
                "ask the operator for another plan, or give a higher "
                + flag("epsilon")
                + " (inf for no limit)",
            )

    def __str__(self) -> str:
        epsilon = "" if self.epsilon is None else f"epsilon {self.epsilon:g} at most"
        sums = "only sums" * (self.share == "sums")
        members = f"only {len(self.members)} listed members count" * bool(self.members)
        return ", ".join(filter(None, [sums, epsilon, members])) or "none"


def _beyond(plan: Plan, most: float) -> str:
    """Return how a plan promises less than an epsilon of `most`; nothing if it does not."""
    if not plan.has_noise:
        return "adds no noise"
    if plan.privacy.repeatable:
        return "draws its noise from a seed that everybody knows"
    if plan.privacy.delta > DELTA:
        return f"has delta = {plan.privacy.delta:g} in place of {DELTA:g}"
    if plan.privacy.enabled and plan.table.subject:
        return "protects one row by [privacy], not one subject"
    return f"spends epsilon = {plan.budget:g}" if plan.budget > most else ""
