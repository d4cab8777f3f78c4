"""The floors of a device: what its owner lets leave it at most, whatever a plan asks for."""

from __future__ import annotations

import logging
import math
from pathlib import Path
from typing import Literal

from peer.base.files.checksummed import Checksummed
from peer.errors import StateError, UserError
from peer.plan import Plan
from peer.settings import PeerSettings

log = logging.getLogger(__name__)

FLOORS = "floors.json"
DELTA = 1e-5
"""The largest delta that goes with a device's epsilon."""


class Floors(Checksummed):
    """The last --share and --epsilon that a device was started with."""

    share: Literal["models", "sums"] = "models"
    epsilon: float | None = None

    @classmethod
    def stored(cls, state: Path) -> Floors:
        """Return the floors that a state remembers. Raises StateError if they cannot be read."""
        try:
            return cls.load(state / FLOORS)
        except FileNotFoundError:
            return cls()

    @classmethod
    def of(cls, settings: PeerSettings) -> Floors:
        """Return the stored floors, with those that the settings replace. Raises StateError."""
        stored = cls.stored(settings.state)
        epsilon = settings.epsilon or stored.epsilon
        return cls(
            share=settings.share or stored.share, epsilon=None if epsilon == math.inf else epsilon
        )

    def keep(self, state: Path) -> None:
        """Store them if they have changed. Raises StateError."""
        if self != (before := self.stored(state)):
            try:
                self.write(state / FLOORS)
            except OSError as error:
                raise StateError(f"cannot write {state / FLOORS}: {error.strerror}") from None
            level = logging.INFO if before == Floors() else logging.WARNING
            log.log(level, "this device's floors are now: %s; it remembers them", self)

    def check(self, plan: Plan) -> None:
        """Raise UserError when a plan asks for more than these floors let leave."""
        if self.share == "sums" and not plan.by_sums:
            raise UserError(
                "the plan sends this site's models, and this device shares only sums",
                'ask the operator for share = "sums" in the plan, or allow it: --share models',
            )
        if self.epsilon is not None and (asked := _beyond(plan, self.epsilon)):
            raise UserError(
                f"the plan {asked}, and this device allows at most epsilon = {self.epsilon:g}",
                "ask the operator for another plan, or give a higher --epsilon (inf for no limit)",
            )

    def __str__(self) -> str:
        epsilon = "" if self.epsilon is None else f"epsilon {self.epsilon:g} at most"
        return ", ".join(filter(None, ["only sums" * (self.share == "sums"), epsilon])) or "none"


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
