"""How starved of the processor a process is, which its own timers tell by coming late.

A starved node reads its answers late, and the nodes that share its machine send them late. So it
waits longer for them, and asks less often.
"""

from __future__ import annotations

import math
from collections import deque
from typing import Final

HARMLESS: Final = 0.05
"""[choice] Seconds by which timers may be late without any consequence."""
LONGEST: Final = 3.0
"""[choice] The most seconds of lag that count, so that every wait ends."""
TURNS: Final = 10
"""[choice] How often the two sides of a request wait for a processor, with a new connection."""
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
