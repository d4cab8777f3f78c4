"""When a federation renews its usable models, and how a plan goes on past its first T rounds.

A federation is known by the plan that it was founded with. Later rounds are stated beside that
plan (`until`), so raising them changes no digest, and every state stays valid.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from peer.plan import Plan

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


def continued(wanted: Plan, before: Plan, t: int) -> Plan:
    """Return the plan by which a node goes on that has run `before` to round t.

    That is `before` with the end and the pace of `wanted`. Where `wanted` differs in more, it is
    returned as it is. [choice] An end that has passed becomes round t + 1, for a last model.
    """
    founded = wanted.model_copy(update={"rounds": before.rounds})
    shortened = wanted.last < before.rounds and before.until is None
    if shortened or founded.digest != before.digest:
        return wanted
    last = max(wanted.last, before.rounds, min(before.last, t + 1))
    until: int | str | None = OPEN if wanted.until == OPEN else last
    if last == before.rounds and before.until is None:
        until = None
    rolling = wanted.rolling
    if rolling is None and before.rolls and until != OPEN:
        rolling = True  # an open federation that gets an end stays what it was
    return founded.model_copy(update={"until": until, "rolling": rolling})
