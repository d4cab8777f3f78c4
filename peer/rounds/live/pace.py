"""The pace of live rounds: when a peer begins its next one."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable

from peer.base.tasks import wait_and_clear
from peer.plan import Plan


class Pace:
    """Keeps `plan.pace` seconds between the beginnings of two rounds.

    [choice] In a rolling plan a device does not rest before it has a usable model, and the others
    follow whoever is ahead. So the first models come in minutes, although the federation runs a
    round per hour.
    """

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self._began = -math.inf
        self._hurried_until = 0
        self._next = 0
        self._is_asked = False
        self._news = asyncio.Event()

    def hurry(self, t: int) -> None:
        """Do not rest in the T rounds from round t on, nor before the end of their last period."""
        self.hurry_to_renewal(t + self._plan.rounds - 1)

    def hurry_to_renewal(self, t: int) -> None:
        """Do not rest before the end of the period of round t."""
        self.hurry_to(self._plan.periods.end_of(t))

    def hurry_to(self, t: int) -> None:
        """Do not rest before the end of round t."""
        if self._plan.rolls:
            self._hurried_until = max(self._hurried_until, t)
            self.look()

    def is_hurried(self, t: int) -> bool:
        """Tell whether round t begins without a rest."""
        return t <= self._hurried_until

    def rejoin(self, t: int, *, has_model: bool) -> None:
        """Leave the beginning of round t to the others, if this peer has a usable model."""
        self._began = asyncio.get_running_loop().time()
        self._hurried_until = 0
        if not has_model:
            self.hurry_to_renewal(t)

    def skip(self, t: int, first: int) -> None:
        """Note that round `first` is next instead of t. A hurry must still end with a renewal."""
        if t <= self._hurried_until < first:
            self.hurry_to_renewal(first)

    def asked_for(self, t: int) -> None:
        """Note that another peer waits for this peer's snapshot of round t."""
        if t == self._next and self._plan.network.staleness != "async":
            self._is_asked = True
            self.look()

    def look(self) -> None:
        """Let a rest look again whether it is over."""
        self._news.set()

    async def rest(self, t: int, is_begun: Callable[[], bool] = lambda: False) -> None:
        """Return when round t is due, or `is_begun` by others at a `look`."""
        loop = asyncio.get_running_loop()
        self._next = t
        self._is_asked = False
        while t > self._hurried_until and (left := self._began + self._plan.pace - loop.time()) > 0:
            if self._is_asked or is_begun():
                break
            await wait_and_clear(self._news, left)
        self._began = loop.time()
