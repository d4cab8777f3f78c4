"""The pace of live rounds: when a peer begins its next one."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import Final

from peer.base.tasks import wait_at_most
from peer.plan import Plan

LOOK: Final = 0.25
"""Seconds between two looks at the others while a peer rests."""


class Pace:
    """Keeps `plan.pace` seconds between the beginnings of two rounds.

    [choice] In a rolling plan a device does not rest before it has run T rounds and made a usable
    model, and the others follow whoever is ahead. So a newcomer has its model in minutes, although
    the federation runs a round per hour.
    """

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self._began = -math.inf
        self._hurried_until = 0
        self._next = 0
        self._is_asked = asyncio.Event()

    def hurry(self, t: int) -> None:
        """Do not rest in the T rounds from round t on, nor before the end of their last period."""
        if self._plan.rolls:
            self._hurried_until = self._plan.periods.end_of(t + self._plan.rounds - 1)

    def asked_for(self, t: int) -> None:
        """Note that another peer waits for this peer's snapshot of round t."""
        if t == self._next and self._plan.network.staleness != "async":
            self._is_asked.set()

    async def rest(self, t: int, is_begun: Callable[[], bool] = lambda: False) -> None:
        """Return when round t is due, or `is_begun` by others."""
        loop = asyncio.get_running_loop()
        self._next = t
        self._is_asked.clear()
        while t > self._hurried_until and (left := self._began + self._plan.pace - loop.time()) > 0:
            if self._is_asked.is_set() or is_begun():
                break
            await wait_at_most(self._is_asked, min(left, LOOK))
        self._began = loop.time()
