"""The log of who comes and goes, with a bounded number of lines however many do."""

from __future__ import annotations

import logging
import math
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from peer.network.swarm.member import Change

log = logging.getLogger("peer.network.swarm.members")
"""A logger of its own, because not everybody wants to see these lines."""

LINES: Final = 20
PERIOD: Final = 60.0
"""So many changes of one kind get a line in so many seconds. One more line counts the rest."""

_LEVELS = {
    Change.DEAD: logging.WARNING,
    # A rumour of a departure is a suspicion until the peer itself is heard or asked.
    Change.SUSPECTED: logging.DEBUG,
    Change.REFUTED: logging.DEBUG,
}


@contextmanager
def each_change_once() -> Iterator[None]:
    """In the block, log what has happened to a member only for the first replica that sees it."""
    latest: dict[object, object] = {}

    def is_news(record: logging.LogRecord) -> bool:
        who, change = record.args if isinstance(record.args, tuple) else (None, record)
        is_new = latest.get(who) != change
        latest[who] = change
        return is_new

    log.addFilter(is_news)
    try:
        yield
    finally:
        log.removeFilter(is_news)


class MemberLog:
    """Logs the changes of a membership. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._counts: Counter[Change] = Counter()
        self._period_ends = -math.inf

    def note(self, who: str, change: Change, now: float) -> None:
        """Log what has happened to a member, or only count it."""
        if not self._counts:
            self._period_ends = now + PERIOD
        self._counts[change] += 1
        if self._counts[change] <= LINES:
            log.log(_LEVELS.get(change, logging.INFO), "%s %s", who, change)

    def sum_up(self, now: float = math.inf) -> None:
        """Log how many changes have got no line, if their period is over by `now`."""
        if now < self._period_ends:
            return
        for change, count in self._counts.items():
            if count > LINES:
                level = _LEVELS.get(change, logging.INFO)
                log.log(
                    level, "%d more lines of the kind '%s' were left out", count - LINES, change
                )
        self._counts.clear()
