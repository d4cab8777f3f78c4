"""What arriving bytes tell of a slow link: the other end lives, although its answers are late.

Only tunnels show their bytes, since ZeroMQ hands over whole messages. Only replies count, because
an observer can ask with the key of a device that is dead.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Final

TRICKLE: Final = 0.5
"""Seconds for which a message must have been arriving to show a slow link."""
SLOW_RATE: Final = 250_000
"""Bytes a second above which such a message is merely large."""
LEAST_RATE: Final = 500
"""Bytes that earn a request one more second, so that nobody can drag an answer out for ever."""
LONGEST_QUEUE: Final = 60.0
"""Seconds for which a request waits behind the messages of other connections."""
STALL: Final = 12.0
"""Seconds for which a slow link may bring nothing: TCP pauses after each loss."""


@dataclass
class Inflow:
    """The bytes of one connection. Times are monotonic seconds."""

    last: float = -math.inf
    partial: int = 0  # of the message that is not complete yet
    partial_since: float = 0.0

    def add(self, size: int, now: float) -> bool:
        """Count bytes, and tell whether their message trickles in."""
        if not self.partial:
            self.partial_since = now
        self.partial += size
        self.last = now
        return now - self.partial_since > max(TRICKLE, self.partial / SLOW_RATE)


class Arrivals:
    """When each address last showed itself slow, but alive. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._slow_at: dict[str, float] = {}
        self._queued_at: dict[str, float] = {}  # the same, but kept longer
        self._trickled = -math.inf

    def note_slow(self, address: str, now: float) -> None:
        """Note a late answer to a ping, or another sign that a silent process runs."""
        self._slow_at[address] = now
        self._queued_at[address] = now

    def note_trickle(self, address: str, now: float) -> None:
        """Note bytes of a reply that trickles in."""
        self.note_slow(address, now)
        self._trickled = now

    def is_trickling(self, now: float) -> bool:
        """Tell whether any reply is trickling in."""
        return now < self._trickled + STALL / 4

    def forget(self, address: str) -> None:
        """Note that the way to an address has broken, which is no slowness."""
        self._slow_at.pop(address, None)

    def slow(self, now: float) -> list[str]:
        """Return the addresses whose silence may be a stall."""
        self._slow_at = {where: at for where, at in self._slow_at.items() if now < at + STALL}
        return list(self._slow_at)

    def may_be_full(self, address: str, now: float) -> bool:
        """Tell whether the link to an address may be so full that no handshake gets through."""
        since = now - LONGEST_QUEUE
        self._queued_at = {where: at for where, at in self._queued_at.items() if at > since}
        return address in self._queued_at
