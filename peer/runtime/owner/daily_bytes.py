"""A device's cap on its bytes a day.

At the cap, the device leaves as if it were stopped, so nobody waits for it, and closes all its
connections. Its model stays in its state. When its next day begins, it starts again.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NoReturn, TypeVar

from peer.base.condition import Cause, Ending
from peer.base.files.atomic import storing
from peer.base.files.checksummed import Checksummed
from peer.base.tasks import background, in_own_task, wait_and_clear
from peer.base.traffic import Meter
from peer.errors import PlanChanged, StateError
from peer.metrics.formatting import clock_time, human_bytes
from peer.network.transport.activity import Activity
from peer.network.wire.counters import Counters
from peer.runtime.health.vitals import Health, HealthFile, stored_fit, stored_status
from peer.storage.state import StateDirectory

log = logging.getLogger(__name__)

FILE: Final = "daily-bytes.json"
DAY: Final = 86_400.0
LOOK: Final = 60.0
"""Seconds between two looks at the clocks. A smaller difference between them is no jump."""
SAVE_INTERVAL: Final = 3600.0
"""Seconds after which the file is written anyway, for a device whose clock is never set."""
ADVANCES: Final = 32
"""The file books the cap in so many parts, each before it is used. So a crash forgets nothing."""
_EARLIEST: Final = 1.7e9
"""A clock that shows an earlier Unix time has not been set."""

Item = TypeVar("Item")


class BytesSpent(PlanChanged):
    """The day's bytes are used, so the peer starts again by waiting for its next day."""


class _SavedDay(Checksummed):
    used: int = 0
    age: float = 0.0
    began: float | None = None
    behind: float = 0.0


class Day:
    """The `meter` of a device's present day, which is kept in its `state` directory.

    A day is 24 hours by the monotonic clock, of which `age` seconds have passed. The wall clock
    only tells for how long the device was off: at a start, and by its first jump ahead after that,
    since a board without a battery boots with an old time and is set later.

    Only what the clock shows beyond the latest time that the day has reached counts as time off.
    So a clock that jumps back and forth counts no hour twice.
    """

    def __init__(self, state: Path, cap: int) -> None:
        self._path = state / FILE
        try:
            self._saved = _SavedDay.load(self._path)
        except FileNotFoundError:
            self._saved = _SavedDay()
        except StateError as error:
            raise StateError(error.message, "remove it to begin a new day of bytes") from None
        self.meter = Meter(cap)
        self.meter.used = self._saved.used
        self.age = self._saved.age
        self._began = self._saved.began  # by the wall clock, if that was ever set
        self._behind = self._saved.behind  # seconds of running with a clock that is set back
        self._awaits_time_off = self._began is not None
        self._is_first_look = True
        self._looked = time.monotonic()

    def update(self) -> None:
        """Follow the clocks and the meter, and write the file if that is due. Raises StateError."""
        self._follow_clocks()
        meter = self.meter
        saved = self._saved
        has_jumped = abs((self._began or 0.0) - (saved.began or 0.0)) > LOOK
        is_recent = saved.age <= self.age < saved.age + SAVE_INTERVAL
        is_booked = meter.used < saved.used or saved.used >= meter.cap
        if has_jumped or not (is_recent and is_booked):
            advance = 0 if meter.is_spent else meter.cap // ADVANCES
            self.save(advance)
        meter.alarm_at = min(self._saved.used, meter.cap)

    def save(self, advance: int = 0) -> None:
        """Write the file, with an `advance` of bytes that are not used yet. Raises StateError."""
        self._follow_clocks()
        self._saved = _SavedDay(
            used=self.meter.used + advance, age=self.age, began=self._began, behind=self._behind
        )
        with storing(self._path):
            self._saved.write(self._path)

    def _follow_clocks(self) -> None:
        looked_before = self._looked
        self._looked = time.monotonic()
        elapsed = self._looked - looked_before
        self.age += elapsed
        if (now := time.time()) >= _EARLIEST:
            self._follow_wall_clock(now, elapsed)
        self._is_first_look = False
        if self.age >= DAY:
            self._begin_next_day()

    def _follow_wall_clock(self, now: float, elapsed: float) -> None:
        """Take up the Unix time `now`, which is read `elapsed` seconds after the last look."""
        if self._began is None:
            self._began = now - self.age
        lead = now - (self._began + self.age)
        if lead < -LOOK:
            self._behind += elapsed
            # A clock that stays back was wrong before. Else no time off might count for years.
            if self._behind >= DAY:
                self._began = now - self.age
                self._behind = 0.0
            return
        self._behind = 0.0
        if lead <= 0:
            return
        if self._awaits_time_off:
            self.age += lead
        else:
            self._began += lead
        if lead > LOOK and not self._is_first_look:
            self._awaits_time_off = False

    def _begin_next_day(self) -> None:
        if self._began is not None:
            self._began += self.age
        self.age = 0.0
        self.meter.used = 0
        self._awaits_time_off = False  # whatever is still to be told lies before this day
        self._saved = _SavedDay()


class DailyBytes:
    """Keeps the starts of the peer of a `state` within a `cap` of bytes a day.

    `offline` is what the peer does at its cap.

    Raises StateError if the count cannot be read or written.
    """

    def __init__(
        self, state: StateDirectory, cap: int, offline: Callable[[], Coroutine[Any, Any, None]]
    ) -> None:
        self._state = state
        self._offline = offline
        self._day = Day(state.path, cap)

    async def run(self, start_peer: Callable[[], Coroutine[Any, Any, Item]]) -> Item:
        """Wait until there are bytes, and run one start. Raises BytesSpent when they are used."""
        try:
            self._day.update()
            if self._day.meter.is_spent:
                await self._wait_for_next_day()
            with self._day.meter:
                async with background() as start:
                    start(self._watch(), "daily-bytes")
                    return await in_own_task(start_peer, "start")
        finally:
            with suppress(StateError):  # the advance stays
                self._day.save()

    async def _watch(self) -> NoReturn:
        while not self._day.meter.is_spent:
            await wait_and_clear(self._day.meter.alarm, LOOK)
            self._day.update()
        self._note()
        raise BytesSpent

    def _note(self) -> str:
        """Note in the device's condition that it has no bytes left, and return the words."""
        back_at = clock_time(time.time() + DAY - self._day.age)
        text = (
            f"the day's {human_bytes(self._day.meter.cap)} are used; this device is offline until "
            f"{back_at}, and any model stays in use"
        )
        self._state.condition.note(Cause.BYTES_SPENT, text)
        return text

    async def _wait_for_next_day(self) -> None:
        """Keep the health file fresh meanwhile, or a supervisor would restart the peer."""
        from peer.joining.leaving import end_on_leaving  # only tickets need its libraries

        state = self._state
        state.condition.clear(*Cause)
        state.condition.has_begun = False
        state.condition.fit = stored_fit(state)
        log.warning("%s", self._note())
        status = stored_status(state, state.newest())
        offline = Health(
            index=-1, known=[], left_out=[], status=status, row=None, traffic=Counters().snapshot()
        )
        health = HealthFile(state, lambda: offline)
        try:
            async with background() as start:
                start(health.run(Activity()), "health")
                start(end_on_leaving(state.path), "end-on-leaving")
                start(self._offline(), "offline")
                while self._day.meter.is_spent:
                    await asyncio.sleep(LOOK)
                    self._day.update()
        except asyncio.CancelledError:
            health.end(Ending.STOPPED)
            raise
        log.info("a new day of bytes has begun; joining the rounds again")
