"""What a node without tickets notes of its last start, for its next one and for status."""

from __future__ import annotations

import logging
from pathlib import Path
from typing import Final, Self

from peer.base.files.checksummed import Checksummed
from peer.errors import StateError, UserError
from peer.plan import Plan
from peer.plan.adjustment import changes_text
from peer.plan.history import obstacles, obstacles_text

log = logging.getLogger(__name__)

LAST_START: Final = "last-start.json"


class LastStart(Checksummed):
    """The plan that was served, where the node listened, and whether it had a federation file."""

    toml: str
    address: str
    has_keys: bool

    @classmethod
    def of(cls, state: Path) -> Self | None:
        """Return what a state directory holds, if anything. Raises StateError."""
        file = state / LAST_START
        return cls.load(file) if file.exists() else None

    @property
    def plan(self) -> Plan:
        """The plan that was served."""
        return Plan.from_toml(self.toml, source=LAST_START)

    def keep(self, state: Path) -> None:
        """Write it to a state directory, and log how its plan differs. Raises UserError."""
        if (before := self.of(state)) == self:
            return
        try:
            self.write(state / LAST_START)
        except OSError as error:
            raise UserError(f"cannot write to {state}: {error.strerror}") from None
        if before is not None:
            if before.has_keys and not self.has_keys:
                log.warning("this node last ran with a federation file, and now runs without keys")
            log_changes(before.plan, self.plan)


def check_continues(state: Path, plan: Plan) -> None:
    """Raise StateError, which names the keys, for a plan that does not continue the last one."""
    last = LastStart.of(state)
    if last is not None and last.plan.digest != plan.digest:
        raise StateError(
            f"{state} belongs to a federation of another plan: "
            + obstacles_text(obstacles(plan, last.plan)),
            "undo that edit, or begin anew, every node with another --state",
        )


def log_changes(before: Plan, plan: Plan) -> None:
    """Log the keys in which a plan differs from the one that was served before."""
    if changes := changes_text(before, plan):
        log.info("the plan changes %s", changes)
