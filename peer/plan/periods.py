"""The rounds in which a federation renews its usable models, and durations in a plan."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

OPEN: Final = "open"
ENDLESS: Final = 10**9 - 1
"""The last round of an open plan: thirty years of a round per second."""
_SECONDS: Final = {"s": 1, "m": 60, "h": 3600, "d": 86_400}
_DURATION: Final = re.compile(
    r"(\d{1,9}(?:\.\d{1,9})?) *(s|secs?|seconds?|m|mins?|minutes?|h|hours?|d|days?)?"
)


class Periods(NamedTuple):
    """The rounds that end with the final steps: `first`, then one in `every`, and `last`."""

    first: int
    every: int
    last: int

    def end_of(self, t: int) -> int:
        """Return the last round of the period that round t is in."""
        if t <= self.first:
            return self.first
        return min(self.last, t + (self.first - t) % self.every)

    def ends(self, t: int) -> bool:
        """Tell whether round t is the last of a period."""
        return self.end_of(t) == t

    def merges(self, t: int, merge_rounds: int) -> bool:
        """Tell whether round t is one of the last `merge_rounds` of its period."""
        return t > self.end_of(t) - merge_rounds


def seconds_of(text: str) -> float:
    """Return the seconds of a duration such as 90, 90s, 10m, 2h or 7 days. Raises ValueError."""
    found = _DURATION.fullmatch(text.strip().lower())
    if found is None:
        raise ValueError("write a number with s, m, h or d, such as 10m")
    return float(found[1]) * _SECONDS[(found[2] or "s")[0]]
