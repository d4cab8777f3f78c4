"""Tells whether a node rests, so that all its loops slow down together, and wake together."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from peer.base.tasks import wait_at_most
from peer.network.transport.strain import Strain
from peer.network.wire.messages import (
    AskRace,
    Await,
    AwaitAll,
    Collect,
    Confer,
    Consult,
    Fetch,
    Lookup,
    Probe,
    Pull,
    Request,
)

SETTLE: Final = 5.0
"""Seconds for which a node stays alert after something has happened."""


class Activity:
    """A node is *alert* while it works, and for a moment after any news. Otherwise it *rests*."""

    def __init__(self) -> None:
        self.strain = Strain()
        """How late the pauses end."""
        self._alert_until = time.monotonic() + SETTLE
        self._open_work = 0
        self._sleepers: dict[asyncio.Event, None] = {}

    @property
    def is_resting(self) -> bool:
        """Whether nothing is going on."""
        return not self._open_work and time.monotonic() >= self._alert_until

    def stir(self, seconds: float = 0.0) -> None:
        """End the rest for `seconds`, and for `SETTLE` at least."""
        self._alert_until = max(self._alert_until, time.monotonic() + max(seconds, SETTLE))
        for sleeper in self._sleepers:
            sleeper.set()

    @contextmanager
    def working(self) -> Iterator[None]:
        """Stay alert during a block, however long it is silent."""
        self._open_work += 1
        self.stir()
        try:
            yield
        finally:
            self._open_work -= 1
            self.stir()

    async def pause(self, alert: float, resting: float, wake: asyncio.Event | None = None) -> None:
        """Sleep for `alert` seconds; at rest for `resting` seconds, or until the rest ends.

        `wake` ends either sleep, and is cleared. It must have no other waiter.
        """
        wake = wake or asyncio.Event()
        if not self.is_resting:
            await self.wait(wake, alert)
            return
        self._sleepers[wake] = None
        try:
            await self.wait(wake, max(alert, resting))
        finally:
            del self._sleepers[wake]

    async def back_off(
        self, alert: float, resting: float, longest: float, wake: asyncio.Event | None = None
    ) -> None:
        """Do as `pause` does, but sleep on for up to `longest` seconds while this node starves."""
        if self.is_resting:
            await self.pause(alert, resting, wake)
            return
        wake = wake or asyncio.Event()
        began = time.monotonic()
        # The overload may end at any time, so a long pause is decided anew on the way.
        while True:
            seconds = min(alert * self.strain.slowdown, max(alert, longest))
            left = began + seconds - time.monotonic()
            if left <= 0 or not await self.wait(wake, min(left, 3 * alert)):
                return

    async def sleep(self, seconds: float) -> None:
        """Sleep, at rest as well as otherwise."""
        due = time.monotonic() + seconds
        await asyncio.sleep(seconds)
        self.strain.note(due, time.monotonic())

    async def wait(self, wake: asyncio.Event, seconds: float) -> bool:
        """Sleep, and tell whether that was undisturbed by `wake`, which is cleared."""
        due = time.monotonic() + seconds
        await wait_at_most(wake, seconds)
        if wake.is_set():
            wake.clear()
            return False
        self.strain.note(due, time.monotonic())
        return True


def is_work(request: Request[Any]) -> bool:
    """Tell whether a round or a fit waits for the answer to a request."""
    if isinstance(request, Probe | Lookup | Pull | Confer | Consult):
        return request.wait > 0
    if isinstance(request, AskRace | Collect | Await | AwaitAll):
        return request.wait > 0
    return isinstance(request, Fetch)
