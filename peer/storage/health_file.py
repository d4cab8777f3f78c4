"""When a health file is written, and when it is too old. Peers and bootstrap nodes share this."""

from __future__ import annotations

import math
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from peer.system import locks

SHORTEST_PAUSE: Final = 2.0
LONGEST_PAUSE: Final = 60.0
"""Seconds between two files that say the same. Each costs the disk 4 kB or more."""
LATENESS: Final = 15.0
"""Seconds by which a file may be late, before its process counts as stuck."""


class HealthSchedule:
    """A file is due when it has news, and otherwise after a `pause` in seconds.

    The pause grows from the start of the process on, so that the figures of a starting one are
    fresh. A file states it, and so tells its reader when to expect the next.
    """

    def __init__(self) -> None:
        self.pause = 0.0
        self._written_at = -math.inf
        self._facts: object = None

    def take_turn(self, facts: object, now: float) -> bool:
        """Tell whether to write these facts at `now` monotonic seconds, and note that if so."""
        if facts == self._facts and now < self._written_at + self.pause:
            return False
        self._facts = facts
        self._written_at = now
        self.pause = min(LONGEST_PAUSE, max(SHORTEST_PAUSE, 2 * self.pause))
        return True


def is_overdue(report: Mapping[str, Any], now: float) -> bool:
    """Tell whether another health file should have replaced this one by `now` Unix seconds.

    Raises KeyError, TypeError or ValueError for a report without a time.
    """
    age = now - float(report["time"])
    # A file from the future was written before somebody set the clock back.
    return not abs(age) < float(report.get("pause", 0)) + LATENESS


def is_deserted(state: Path) -> bool:
    """Tell whether a process has run in a directory, and holds it no longer.

    Ask rarely: this takes a free lock for a moment, and a process that starts then is refused.
    """
    try:
        with (state / "lock").open("rb") as lock:
            locks.lock(lock.fileno(), shared=True, wait=False)
    except OSError:
        return False
    return True
