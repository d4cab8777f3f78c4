"""How starved of the processor a process is, which its own timers tell by coming late.

A starved node reads its answers late, and the nodes that share its machine send them late. So it
waits longer for them, and asks less often.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Callable
from typing import Any, Final

HARMLESS: Final = 0.05
"""[choice] Seconds by which timers may be late without any consequence."""
LONGEST: Final = 3.0
"""[choice] The most seconds of lag that count, so that every wait ends."""
TURNS: Final = 10
"""[choice] How often the two sides of a request wait for a processor, with a new connection."""
LOOK: Final = 1.0
"""Seconds by which a time limit is put off at a time."""
SAMPLES: Final = 8
"""The latest timers, which decide."""


class Strain:
    """The lag of a process's timers. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._delays = deque([0.0] * SAMPLES, maxlen=SAMPLES)
        self._last_woke = -math.inf
        self._lag = HARMLESS

    def note(self, due: float, woke: float) -> None:
        """Note when a timer was due, and when its task ran."""
        if due < self._last_woke:  # one delay has held up both timers
            return
        self._last_woke = woke
        self._delays.append(woke - due)
        # A single delay may be a suspension, which says nothing of the time after it.
        self._lag = min(max(sorted(self._delays)[-2], HARMLESS), LONGEST)

    @property
    def slowdown(self) -> float:
        """The factor by which routine work slows down. It is 1 for a process that keeps up."""
        return self._lag / HARMLESS

    @property
    def allowance(self) -> float:
        """Seconds by which every answer may be late. They are 0 for a process that keeps up."""
        return TURNS * (self._lag - HARMLESS)


class time_limit:  # noqa: N801 - it is used like `asyncio.timeout`
    """Raises TimeoutError after `seconds`, or once `is_excused(seconds overdue)` no longer holds.

    A limit that ran out while this process slept is put off once: the answer may lie there unread.
    It is also put off while its own timer comes late, by about `TURNS * LONGEST` seconds at most.
    """

    def __init__(
        self, seconds: float, is_excused: Callable[[float], bool] = lambda _: False
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._end = self._loop.time() + seconds
        self._is_excused = is_excused
        self._limit = asyncio.timeout(None)

    async def __aenter__(self) -> None:
        await self._limit.__aenter__()
        self._timer = self._loop.call_at(self._end, self._look)

    async def __aexit__(self, *failure: Any) -> None:
        self._timer.cancel()
        await self._limit.__aexit__(*failure)

    def _look(self) -> None:
        now, due = self._loop.time(), self._timer.when()
        overdue, lag = now - self._end, now - due
        if due == self._end and lag > LOOK:
            self._timer = self._loop.call_later(LOOK, self._look)
        elif (lag > HARMLESS and overdue < TURNS * LONGEST) or self._is_excused(overdue):
            # Looks cost time, too, so a starved process takes fewer.
            pause = max(LOOK, TURNS * min(lag, LOOK / 2))
            self._timer = self._loop.call_later(pause, self._look)
        else:
            self._limit.reschedule(now)
