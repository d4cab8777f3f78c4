"""A device hands its member list back to a bootstrap node that has lost it.

A device names the serial of its list whenever it dials the node. A node that was restored from a
backup does not know that serial, or the device, and refuses until it has been reminded.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from typing import Final, NoReturn

from peer.base.condition import Cause, Condition
from peer.errors import UnreachableError
from peer.network.reach.calls import PATIENCE, Verb
from peer.network.reach.overlay import Overlay
from peer.network.reach.sealed import tell_sealed

log = logging.getLogger(__name__)

RETRY: Final = 1.0
SLOWEST: Final = 30.0
"""Seconds between two reminders: at first, and at most."""

_TEXTS: Final = {
    Cause.UNKNOWN_TO_NODE: (
        "the bootstrap node does not know this device, as after a restored backup; the device "
        "waits. If this lasts, ask the operator for a new ticket, and give it with the same --state"
    ),
    Cause.NODE_BEHIND: (
        "the bootstrap node may have an older member list or plan than this device, as after a "
        "restored backup; the device keeps its own. If this lasts, the node's log says why"
    ),
}


async def keep_reminding(overlay: Overlay, condition: Condition) -> NoReturn:
    """Remind the node whenever it seems to have forgotten something, and note that meanwhile."""
    doubt = overlay.credentials.doubt
    while True:
        await doubt.arisen.wait()
        pause = RETRY
        while (cause := doubt.cause) is not None:
            condition.clear(*_TEXTS.keys() - {cause})
            if condition.note(cause, _TEXTS[cause]):
                log.warning("%s", _TEXTS[cause])
            with suppress(UnreachableError):
                await remind(overlay)
                await overlay.ask_for_news(PATIENCE)
            await asyncio.sleep(pause)
            pause = min(SLOWEST, 2 * pause)
        condition.clear(*_TEXTS)
        log.info("the bootstrap node knows this device and its member list again")


async def remind(overlay: Overlay) -> None:
    """Hand the node this device's list, if it has one. Raises UnreachableError."""
    credentials = overlay.credentials
    if credentials.statement is None:
        return
    node = credentials.node.peer
    content = credentials.statement.model_dump_json().encode()
    addresses = overlay.board.addresses_of(node)
    await tell_sealed(credentials.key, node, addresses, Verb.REMIND, content)
