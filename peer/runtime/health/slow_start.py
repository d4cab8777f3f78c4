"""Tells when a member's start stands still in its user's code. It would else seem dead."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Any, NoReturn

from peer.base.condition import Cause, Condition
from peer.errors import PlanChanged, RefusedError
from peer.network.transport.router import Router
from peer.network.wire.fields import Reason
from peer.network.wire.messages import Reply
from peer.rounds.live.lateness import LONG_WAIT

log = logging.getLogger(__name__)

InWorker = Callable[..., Awaitable[Any]]
_TEXTS = {
    Cause.STARTS_SLOWLY: "reading the data or trying the module takes long, so this start has not "
    "come to its rounds",
    Cause.HANGS: "the training by the previous plan has not ended, and may hang; if that lasts, "
    "check the module and the data, and restart this device",
}
LAST_STEP = 10.0
"""[choice] Seconds for which a device stays offline while a step of its last start goes on."""


class LastStepEnded(PlanChanged):
    """The last start's step is over at last, so the peer starts again and reads its state anew."""


def watching_start(
    in_worker: InWorker, condition: Condition, cause: Cause = Cause.STARTS_SLOWLY
) -> InWorker:
    """Return `in_worker` with a notice for as long as one call holds up the start."""

    def note() -> None:
        if not condition.has_begun and condition.note(cause, _TEXTS[cause]):
            log.warning("%s", _TEXTS[cause])

    async def watched(*call: Any) -> Any:
        timer = asyncio.get_running_loop().call_later(LONG_WAIT, note)
        try:
            return await in_worker(*call)
        finally:
            timer.cancel()
            condition.clear(cause)

    return watched


def stay_away(router: Router, reason: str) -> None:
    """Answer as a device that is gone. The others would wait for one that says "not yet"."""

    def refuse(_: object) -> Reply:
        raise RefusedError(Reason.GONE, reason)

    router.otherwise = refuse


async def await_last_step(in_worker: InWorker, condition: Condition, router: Router) -> NoReturn:
    """Raise LastStepEnded once the worker is free. Until then the device can say that it hangs."""
    stay_away(router, "this device waits for the end of its training")
    await watching_start(in_worker, condition, Cause.HANGS)(lambda: None)
    raise LastStepEnded
