"""Tells whether a node rests, so that all its loops slow down together, and wake together."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from peer.base.tasks import wait_and_clear
from peer.network.wire.messages import Await, Collect, Consult, Fetch, Lookup, Probe, Pull, Request

SETTLE: Final = 5.0
"""Seconds for which a node stays alert after something has happened."""


class Activity:
    """A node is *alert* while it works, and for a moment after any news. Otherwise it *rests*."""

    def __init__(self) -> None:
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
            await wait_and_clear(wake, alert)
            return
        self._sleepers[wake] = None
        try:
            await wait_and_clear(wake, max(alert, resting))
        finally:
            del self._sleepers[wake]


def is_work(request: Request[Any]) -> bool:
    """Tell whether a round or a fit waits for the answer to a request."""
    if isinstance(request, Probe | Lookup | Pull | Consult | Collect | Await):
        return request.wait > 0
    return isinstance(request, Fetch)
