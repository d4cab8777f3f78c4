"""What a device knows of its own learning: what it waits for, and whose rows its models hold.

The parts of a device note these things as they find them, and the status commands show them.
"""

from __future__ import annotations

import threading
import time
from dataclasses import dataclass, field
from enum import StrEnum
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from peer.base.code_probe import CodeProbe
    from peer.base.recipe import Chosen

_WRITING = threading.Lock()


class Cause(StrEnum):
    """What a notice is about. A device has at most one notice of each cause."""

    AWAITS_START = "awaits-start"
    """Too few devices are present for the first round."""
    AWAITS_COMPANY = "awaits-company"
    """The rounds rest, because too few other devices are present."""
    AWAITS_COORDINATOR = "awaits-coordinator"
    """The rounds rest, because the coordinator does not answer."""
    AWAITS_THREE = "awaits-three"
    """A fit is due, but fewer than three members are present."""
    AWAITS_LISTED = "awaits-listed"
    """Fewer than two of the members that the owner's floor lists are present."""
    AWAITS_CONTRIBUTORS = "awaits-contributors"
    """A fit is due, but would lose the rows of the absent `members`. The present models stay."""
    AWAITS_PEERS = "awaits-peers"
    """The device's round has long been waiting for the `members`."""
    PASSES_OVER = "passes-over"
    """The device's rounds go on without the `members`, which run but do not deliver."""
    LAGS = "lags"
    """The device computes for longer than the others, so rounds may have to wait for it."""
    TOO_SLOW = "too-slow"
    """The device cannot keep the pace, so the rounds go on without it."""
    HANGS = "hangs"
    """A step of a round takes far longer than at the others, and than it did before."""
    STARTS_SLOWLY = "starts-slowly"
    """A starting device has been reading its data, or trying its module, for a long time."""
    STANDS_IN = "stands-in"
    """A starting device trains its new module alone, to predict with until the rounds have."""
    MISSED_ROUNDS = "missed-rounds"
    """The device has had no part in many of the last T rounds."""
    RACING = "racing"
    """The device takes part in the choice of the optimiser and its rate."""
    FITTING = "fitting"
    """A fit is running."""
    FIT_FAILED = "fit-failed"
    """The last fit was lost, and will be tried again."""
    BUDGET_SPENT = "budget-spent"
    """There are no common models, and too little epsilon is left to fit any."""
    BYTES_SPENT = "bytes-spent"
    """The device has reached its cap of bytes, and is offline until its next day."""
    UNKNOWN_TO_NODE = "unknown-to-node"
    """The bootstrap node does not know this member, as after a restored backup."""
    NODE_BEHIND = "node-behind"
    """The bootstrap node serves an earlier generation of the plan than this device has."""
    OTHER_PROTOCOL = "other-protocol"
    """A member or the bootstrap node speaks another version of the protocol than this device."""
    PLAN_REFUSED = "plan-refused"
    """The device cannot follow the changed plan, and waits for other data or another plan."""
    OTHER_MODULE = "other-module"
    """The device has another module than the federation, and waits for other code or a change."""
    MODULE_FAILS = "module-fails"
    """The device's module code cannot be trained, and it waits for other code."""
    AWAITS_CONSENT = "awaits-consent"
    """The plan asks for a use of the table that the owner has not agreed to."""
    TABLE_ABSENT = "table-absent"
    """The device waits for its table to appear."""
    TABLE_REFUSED = "table-refused"
    """The table has changed and cannot be read. The previous rows and the model stay."""
    TABLE_SHRUNK = "table-shrunk"
    """The table has lost most of its rows. The model stays until the owner confirms."""
    CLASSES_LEFT_OUT = "classes-left-out"
    """The table has the classes `names`, which the federation's models lack."""
    COLUMNS_LEFT_OUT = "columns-left-out"
    """The table has the columns `names`, which the federation's models do not read."""
    COLUMNS_LACKING = "columns-lacking"
    """The table lacks the federation's columns `names`, which count as missing."""
    KEPT_MODEL = "kept-model"
    """The last renewal was clearly worse than the model in use, which therefore stays."""
    STEP_FAILS = "step-fails"
    """The user's step has failed in the last round, as it does when its schedule has ended."""
    NO_EVALUATION = "no-evaluation"
    """The device's Flower app evaluates nothing, so it has no verdict."""
    NO_MODEL_ALONE = "no-model-alone"
    """The device's Flower app cannot train a second model, so it has no verdict."""


BLOCKING = frozenset(
    {
        Cause.UNKNOWN_TO_NODE,
        Cause.NODE_BEHIND,
        Cause.PLAN_REFUSED,
        Cause.OTHER_MODULE,
        Cause.MODULE_FAILS,
        Cause.STARTS_SLOWLY,
        Cause.AWAITS_CONSENT,
        Cause.TABLE_ABSENT,
        Cause.TABLE_REFUSED,
        Cause.TABLE_SHRUNK,
    }
)
"""The causes that can keep a starting device from meeting the others."""


class Ending(StrEnum):
    """How one start of a device has ended."""

    STOPPED = "stopped"
    """It was asked to stop, or it has finished."""
    INTERRUPTED = "interrupted"
    """It should start again by itself, as after a change of the plan. If not, it is dead."""
    ALONE = "alone"
    """The others were gone for too long, or had finished without it."""
    ERROR = "error"
    DISK_FULL = "disk-full"


@dataclass(frozen=True)
class Notice:
    """One thing that holds `since` a Unix time.

    `text` is for the owner, and never leaves the device: it may have paths and counts. `members`
    are indices. `names` are classes or columns, and only such as the plan lets the device tell.
    `needs_outputs` says that the device's module has no room for those classes.
    """

    cause: Cause
    text: str
    since: float
    members: tuple[int, ...] = ()
    names: tuple[str, ...] = ()
    needs_outputs: bool = False


@dataclass(frozen=True)
class HeldFit:
    """The common models that a device has held `since` a Unix time, if that is known. They are of
    the federation's fit number `serial`, and have the rows of the `members`, by index."""

    serial: int
    members: tuple[int, ...]
    since: float | None
    is_partial: bool = False  # a fit under epsilon has broken off, and will go on
    dropped: tuple[int, ...] = ()  # those of the members that gave to only a part of the fit
    # Records of `peer.metrics.groups`, as JSON because that is a higher layer.
    grouping: str | None = None
    place: str | None = None


@dataclass
class Condition:
    """A device's `notices` by cause, and its `fit` if it has common models.

    Any thread may write. `notices` is replaced and never changed, so a reader needs no lock.
    """

    notices: dict[Cause, Notice] = field(default_factory=dict)
    fit: HeldFit | None = None
    has_begun: bool = False
    """Whether this start has come as far as the rounds."""
    module: str | None = None
    """The name of the device's own module, as a plan's key `module` would have it."""
    apart: tuple[int, ...] | None = None
    """The members that the device has left after a test of its gain; None if it makes no tests."""
    differ: str | None = None
    """What seems to set the other groups apart: "labels", "inputs" or "both"; if that is known."""
    code: CodeProbe | None = None
    """What that module computes of a made-up input with made-up weights."""
    training: Chosen | None = None
    """The recipe that a race has chosen, if the plan has left that open."""
    moves_until: float = 0.0
    """The monotonic time until which a model counts as being under way, to or from this device."""
    others_move_until: float = 0.0
    """The same between other devices. That cannot be seen from here, so [choice] they get as long
    again as a transfer of this device has taken."""
    last_transfer: float = 0.0
    """The seconds from the first piece of the last model that has arrived to its last one."""

    @property
    def others_may_move(self) -> bool:
        """Whether an awaited device may still be fetching the model of a third one."""
        return time.monotonic() < self.others_move_until

    @property
    def is_moving(self) -> bool:
        """Whether a model is under way, so that a wait is no standstill."""
        return time.monotonic() < self.moves_until

    @property
    def is_outside(self) -> bool:
        """Whether something keeps the device from coming as far as the rounds."""
        keeping_out = BLOCKING | {Cause.BYTES_SPENT, Cause.STANDS_IN}
        return not self.has_begun and not keeping_out.isdisjoint(self.notices)

    def note(
        self,
        cause: Cause,
        text: str,
        *,
        members: tuple[int, ...] = (),
        names: tuple[str, ...] = (),
        needs_outputs: bool = False,
    ) -> bool:
        """Note that something holds, and tell whether it is news, and so worth a line in a log."""
        with _WRITING:
            previous = self.notices.get(cause)
            since = time.time() if previous is None else previous.since
            notice = Notice(cause, text, since, members, names, needs_outputs)
            self.notices = self.notices | {cause: notice}
        return notice != previous

    def clear(self, *causes: Cause) -> None:
        """Note that these things no longer hold."""
        with _WRITING:
            self.notices = {
                cause: notice for cause, notice in self.notices.items() if cause not in causes
            }
