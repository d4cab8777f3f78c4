"""Notices when this device computes for longer than the others do, and says so in its condition.

Only the device itself can tell. To the others, one that trains slowly looks just like one that is
waiting for a third. Its event loop runs on while the training thread is busy or hangs.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import defaultdict, deque
from collections.abc import Awaitable, Callable, Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from enum import Enum, auto

from peer.base.condition import Cause, Condition
from peer.base.tasks import wait_at_most
from peer.network.swarm.swarm import Swarm
from peer.network.wire.fields import Status
from peer.plan import Plan
from peer.rounds import rules, waiting

log = logging.getLogger(__name__)

TICK = 0.25
"""Seconds between two looks at a busy device. Looks are counted, so a suspension adds no time."""
LONG_WAIT = 45.0
"""Seconds of waiting after which a device is always named. Status may lag by 75 seconds."""
UNUSUAL = 5
"""[choice] A step may hang if it takes so many times as long as before."""
PASSING = 15.0
"""[choice] Seconds for which a device may be too slow before that is a fault."""
RESTED = 30.0
"""Seconds without work after which a device is no longer behind."""
HANG_TEXT = (
    "training takes far longer than expected, and may hang; if that lasts, check the module and "
    "the data, and restart this device"
)
_TEXTS = {
    Cause.HANGS: HANG_TEXT,
    Cause.TOO_SLOW: "training is too slow for the pace, so the rounds go on without this device; "
    "it still gets models, and rejoins when it keeps up",
    Cause.LAGS: "training takes longer than at other devices, so rounds may have to wait for it",
}


class Stage(Enum):
    """The parts of a round. After its training, the others can have a device's model."""

    CHOOSING = auto()  # among a coordinator's models
    TRAINING = auto()
    CLOSING = auto()


@dataclass
class _Step:
    """A stage of round t. All times are seconds in which the device has computed."""

    t: int
    stage: Stage
    front: int  # the others' round at its beginning, and t at least
    is_awaited: bool
    busy: float = 0.0
    behind_any: float = 0.0  # since the first other device has finished this stage
    behind_most: float = 0.0  # since half of the others have
    cause: Cause | None = None
    is_outpaced: bool = False


def time_limit(plan: Plan) -> float:
    """Return the seconds after which one piece of work is overdue, whatever the others do."""
    return max(LONG_WAIT, _longest_step(plan))


def _longest_step(plan: Plan) -> float:
    timeout = plan.network.round_timeout
    return min(timeout, plan.pace + LONG_WAIT) if plan.pace else timeout


def in_the_rounds(plan: Plan, swarm: Swarm, *, whole: bool = False) -> dict[int, Status]:
    """Return the status of the other devices by index, but for those that have stepped aside.

    Of a crowd there is only a sample, unless the `whole` of it is wanted.
    """
    indices = swarm.trusted(max(1, plan.horizon - 1))
    members = filter(None, map(swarm.member, indices if whole else swarm.sample(indices)))
    return {member.record.index: member.status for member in members}


class Lateness:
    """Compares the steps of a device with the progress of the others, while `watch` runs.

    Args:
        waiters: returns devices that wait for this one, although their status does not show it.

    Attributes:
        exchanging: set from the end of its training to the end of a round with the others.
    """

    def __init__(
        self, plan: Plan, swarm: Swarm, condition: Condition, waiters: Callable[[], Collection[int]]
    ) -> None:
        self._plan = plan
        self._swarm = swarm
        self._condition = condition
        self._waiters = waiters
        is_in_step = plan.traits.is_central or plan.network.staleness != "async"
        self._others_wait = is_in_step and waiting.has_exchanges(plan)
        self._is_busy = asyncio.Event()
        self._busy_blocks = 0
        self.exchanging = asyncio.Event()
        self._last_took: dict[Stage, float] = {}
        self._step: _Step | None = None
        self._durations: defaultdict[tuple[Stage, bool], deque[float]] = defaultdict(
            lambda: deque(maxlen=2)
        )
        self._lasting: dict[Stage, Cause] = {}  # what the last step of each stage has shown
        self._late_since: float | None = None

    @property
    def is_too_slow(self) -> bool:
        """Whether the others have run several rounds during one of this device's last steps."""
        return Cause.TOO_SLOW in self._lasting.values()

    @property
    def is_busy(self) -> bool:
        """Whether the device computes at the moment."""
        return self._is_busy.is_set()

    @property
    def is_in_step(self) -> bool:
        """Whether a stage of a round has begun and not ended, so that its work is watched."""
        return self._step is not None

    @property
    def last_round_took(self) -> float:
        """Seconds that the device has computed in the last step of each stage."""
        return sum(self._last_took.values())

    @contextmanager
    def busy(self) -> Iterator[None]:
        """Count the time of a block as this device's own. Blocks may overlap."""
        self._busy_blocks += 1
        self._is_busy.set()
        try:
            yield
        finally:
            self._busy_blocks -= 1
            if not self._busy_blocks:
                self._is_busy.clear()

    def begin(self, t: int, stage: Stage, *, is_awaited: bool = True) -> None:
        """Note that a stage of round t begins, unless it has begun already."""
        if self._step is None or (self._step.t, self._step.stage) != (t, stage):
            self.end()
            self._step = _Step(t, stage, max(t, self._front()), is_awaited and self._others_wait)
            if stage is Stage.CLOSING and self._step.is_awaited:
                self.exchanging.set()

    def end(self) -> None:
        """Note that the present step is over."""
        step, self._step = self._step, None
        if step is None:
            return
        self.exchanging.clear()
        self._last_took[step.stage] = step.busy
        self._lasting.pop(step.stage, None)
        if step.is_outpaced:
            self._lasting[step.stage] = Cause.TOO_SLOW
        else:
            self._durations[step.stage, self._renews(step)].append(step.busy)
            if step.cause is Cause.LAGS and step.busy > self._plan.pace:
                self._lasting[step.stage] = Cause.LAGS
        self._tell()

    async def watch(self, on_look: Callable[[], Awaitable[None]] | None = None) -> None:
        """Keep the notices true, and call `on_look` while the device is busy; never returns."""
        while True:
            if self._lasting:
                await wait_at_most(self._is_busy, RESTED)
                if not self._is_busy.is_set() and self._step is None:
                    self._lasting.clear()
                    self._tell()
            await self._is_busy.wait()
            step = self._step
            await asyncio.sleep(TICK)
            is_fetching = self._plan.traits.is_central and self._condition.is_moving
            if step is not None and step is self._step and self.is_busy and not is_fetching:
                self._look_at(step)
                if on_look is not None:
                    await on_look()

    def should_step_aside(self, *, is_hurried: bool) -> bool:
        """Tell whether the others of a paced plan have waited enough, and can go on."""
        step = self._step
        if step is None or not self._others_wait:
            return False
        if step.cause is not Cause.HANGS and not self._is_overdue(step, is_hurried=is_hurried):
            return False
        ahead, others = self._count_ahead(step)
        return waiting.can_go_on(self._plan, ahead, others + 1)

    def _look_at(self, step: _Step) -> None:
        ahead, others = self._count_ahead(step)
        step.busy += TICK
        if ahead:
            step.behind_any += TICK
        if ahead and 2 * ahead >= others:
            step.behind_most += TICK
        step.is_outpaced = self._is_outpaced(step)
        if self._may_hang(step):
            step.cause = Cause.HANGS
        elif step.is_outpaced or self._is_late_again(step):
            step.cause = Cause.TOO_SLOW
        elif self._lags(step):
            step.cause = Cause.LAGS
        self._tell()

    def _count_ahead(self, step: _Step) -> tuple[int, int]:
        """Return how many other devices have finished a step, and how many there are."""
        others = in_the_rounds(self._plan, self._swarm)
        ahead = others.keys() & self._waiters()
        for index, status in others.items():
            if (status.reached if step.stage is Stage.TRAINING else status.finished) >= step.t:
                ahead.add(index)
        return len(ahead), len(others)

    def _front(self) -> int:
        others = in_the_rounds(self._plan, self._swarm)
        return rules.typical(status.reached for status in others.values())

    def _renews(self, step: _Step) -> bool:
        return self._plan.periods.ends(step.t)

    def _is_overdue(self, step: _Step, *, is_hurried: bool) -> bool:
        others_took = step.busy - step.behind_most
        return step.behind_most >= waiting.patience(self._plan, others_took, is_hurried=is_hurried)

    def _lags(self, step: _Step) -> bool:
        is_noticeable = bool(self._plan.pace) or step.behind_most >= waiting.HURRIED_PATIENCE
        is_overdue = is_noticeable and self._is_overdue(step, is_hurried=True)
        return (step.is_awaited and is_overdue) or step.behind_any >= LONG_WAIT

    def _is_outpaced(self, step: _Step) -> bool:
        if not (self._plan.pace and self._others_wait):
            return False
        if self._renews(step) and self._lasting.get(step.stage) is not Cause.TOO_SLOW:
            return False  # a renewal may take as long as many rounds at any device
        is_long = step.busy > waiting.patience(self._plan, 0.0, is_hurried=True)
        return is_long and self._front() >= step.front + 2

    def _is_late_again(self, step: _Step) -> bool:
        """Tell whether a step is over a pace behind, and is not the first of its kind. One that
        was as slow before does not seem to hang."""
        is_late = step.behind_most > self._plan.pace + LONG_WAIT
        is_known = bool(self._durations[step.stage, self._renews(step)])
        return bool(self._plan.pace) and self._others_wait and is_late and is_known

    def _may_hang(self, step: _Step) -> bool:
        """Tell whether a step takes so long that it seems to hang.

        A device may be three times as slow as the others. If nobody is ahead, only `time_limit`
        can tell. A step must also take `UNUSUAL` times as long as it did before. The first step of
        its kind has no such measure, so it can count as hanging when it is only slow.
        """
        timeout = self._plan.network.round_timeout
        others_took = step.busy - step.behind_any
        if step.t > 1 and not any(self._durations.values()):
            others_took = 0.0  # a restarted device begins its round while the others still rest
        is_far_behind = step.behind_any >= max(LONG_WAIT, min(2 * others_took, timeout))
        # Once a step has outlasted the pace, a round is overdue, whatever the others do.
        longest = _longest_step(self._plan)
        # If nobody is ahead, all may hang, or all may have become slow.
        if not is_far_behind and step.busy <= time_limit(self._plan):
            return False
        if earlier := self._durations[step.stage, self._renews(step)]:
            return step.busy > UNUSUAL * min(earlier)
        if not self._plan.pace:
            return step.behind_any >= timeout  # nothing tells how long it should take
        if self._renews(step):  # the first one may train T rounds alone
            training = max(self._durations[Stage.TRAINING, False], default=0.0)
            is_unusual = step.busy > min(UNUSUAL * self._plan.rounds * training, timeout)
            return is_unusual and (step.is_awaited or step.busy > longest)
        return True

    def _tell(self) -> None:
        """Put the gravest of the causes that hold into the condition."""
        found = {*self._lasting.values(), self._step.cause if self._step else None}
        cause = next((cause for cause in _TEXTS if cause in found), None)
        if cause is None:
            if self._late_since is not None:
                self._condition.clear(*_TEXTS)
            self._late_since = None
            return
        self._late_since = self._late_since or time.monotonic()
        if cause is Cause.TOO_SLOW and time.monotonic() < self._late_since + PASSING:
            cause = Cause.LAGS
        if self._condition.note(cause, _TEXTS[cause]):
            self._condition.clear(*(other for other in _TEXTS if other is not cause))
            log.log(logging.INFO if cause is Cause.LAGS else logging.WARNING, "%s", _TEXTS[cause])
