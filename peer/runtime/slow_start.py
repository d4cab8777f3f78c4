"""Tells when a member's start stands still in its user's code. It would else seem dead."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Any

from peer.base.condition import Cause, Condition
from peer.rounds.live.lateness import LONG_WAIT

log = logging.getLogger(__name__)

InWorker = Callable[..., Awaitable[Any]]
_TEXT = "reading the data or trying the module takes long, so this start has not come to its rounds"


def watching_start(in_worker: InWorker, condition: Condition) -> InWorker:
    """Return `in_worker` with a notice for as long as one call holds up the start."""

    def note() -> None:
        if not condition.has_begun and condition.note(Cause.STARTS_SLOWLY, _TEXT):
            log.warning("%s", _TEXT)

    async def watched(*call: Any) -> Any:
        timer = asyncio.get_running_loop().call_later(LONG_WAIT, note)
        try:
            return await in_worker(*call)
        finally:
            timer.cancel()
            condition.clear(Cause.STARTS_SLOWLY)

    return watched
