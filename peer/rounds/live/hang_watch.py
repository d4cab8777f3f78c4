"""Notices a hang in the work that belongs to no step of a round, which `Lateness` would not see.

A device's one worker also trains a model alone, catches up, and takes in common models. If that
hangs, no round begins there, and the others may need none from it.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import Awaitable, Callable
from typing import Any

from peer.base.condition import Cause, Condition
from peer.plan import Plan
from peer.rounds.live.lateness import HANG_TEXT, UNUSUAL, time_limit

log = logging.getLogger(__name__)

TICK = 1.0
"""Seconds between two looks at a piece of work. They are counted, so a suspension adds no time."""


class HangWatch:
    """Runs pieces of work by `in_worker`, with a notice in the `condition` while one seems to hang.

    Time in the worker's queue does not count: it is that of another piece, which has its own watch.
    """

    def __init__(
        self, plan: Plan, condition: Condition, in_worker: Callable[..., Awaitable[Any]]
    ) -> None:
        self._limit = time_limit(plan)
        self._condition = condition
        self._in_worker = in_worker
        self._slowest = 0.0

    async def run(self, work: Callable[..., Any], *arguments: Any) -> Any:
        """Return or raise what `work(*arguments)` does."""
        loop = asyncio.get_running_loop()
        has_begun = threading.Event()
        busy = 0.0
        has_told = False
        timer: asyncio.TimerHandle

        def marked() -> Any:
            has_begun.set()
            return work(*arguments)

        def look() -> None:
            nonlocal timer, busy, has_told
            timer = loop.call_later(TICK, look)
            if has_begun.is_set():
                busy += TICK
            is_overdue = busy > max(self._limit, UNUSUAL * self._slowest)
            if is_overdue and Cause.HANGS not in self._condition.notices:
                self._condition.note(Cause.HANGS, HANG_TEXT)
                log.warning("%s", HANG_TEXT)
                has_told = True

        timer = loop.call_later(TICK, look)
        try:
            return await self._in_worker(marked)
        finally:
            timer.cancel()
            self._slowest = max(self._slowest, busy)
            if has_told:
                self._condition.clear(Cause.HANGS)
