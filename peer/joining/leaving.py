"""Leaving a federation with tickets for good.

The device first marks its own state, which no peer then starts from, and then asks the bootstrap
node to take it off the member list. So its owner can leave even while the node is down.
"""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime
from pathlib import Path
from typing import Final, NoReturn

from peer.base.files.atomic import write_atomically
from peer.errors import StateError, UserError
from peer.network.reach import calls
from peer.network.reach.calls import Verb
from peer.network.wire.address import parse_address
from peer.storage.admission import Admission, key_in
from peer.storage.run_directory import LEFT

LOOK: Final = 1.0
"""Seconds between two looks of a running peer whether its owner has left."""


def mark_left(state: Path) -> None:
    """Mark a state as that of a device that has left. Raises StateError."""
    try:
        if not (state / LEFT).exists():
            text = f"This device left its federation on {datetime.now(UTC):%Y-%m-%d}.\n"
            write_atomically(state / LEFT, text)
    except OSError as error:
        raise StateError(f"cannot write {state / LEFT}: {error.strerror}") from None


async def tell_node(state: Path, admission: Admission) -> None:
    """Have the bootstrap node end the membership. Raises UnreachableError or DeniedError."""
    key = key_in(state)
    known = admission.overlay(key, None).board.addresses_of(admission.node.peer)
    addresses = [*dict.fromkeys((*map(parse_address, admission.addresses), *known))]
    await calls.ask(key, admission.node.peer, addresses, Verb.LEAVE)


def check_not_left(state: Path) -> None:
    """Raise UserError for the state of a device that has left."""
    if (state / LEFT).exists():
        raise UserError(
            f"the device of {state} has left its federation, by peer leave",
            "its model stays usable; to join again, get a new ticket and give another --state",
        )


async def end_on_leaving(state: Path) -> NoReturn:
    """Raise UserError as soon as the state is marked."""
    while True:
        check_not_left(state)
        await asyncio.sleep(LOOK)
