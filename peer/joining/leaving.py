"""Leaving a federation with tickets, and joining again.

The device first marks its own state, which no peer then starts from, and then asks the bootstrap
node to take it off the member list. So its owner can leave even while the node is down.
"""

from __future__ import annotations

import asyncio
import logging
import time
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Final, NoReturn

from peer.base.files.atomic import storing, write_atomically
from peer.base.files.looking import pause_since
from peer.errors import DeniedError, UserError
from peer.network.reach import calls
from peer.network.reach.calls import Verb
from peer.network.reach.reminder import remind
from peer.network.security.member_list import JOIN_AGAIN, ticket_key
from peer.network.security.ticket import Ticket
from peer.network.wire.address import parse_address
from peer.storage.admission import Admission, key_in
from peer.storage.generations import end_membership
from peer.storage.run_directory import LEFT
from peer.storage.state import StateDirectory

log = logging.getLogger(__name__)

LOOK: Final = 1.0
"""Seconds between two looks of a running peer whether its owner has left, at least."""


def mark_left(state: Path) -> None:
    """Mark a state as that of a device that has left. Raises StateError."""
    with storing(state / LEFT):
        if not (state / LEFT).exists():
            text = f"This device left its federation on {datetime.now(UTC):%Y-%m-%d}.\n"
            write_atomically(state / LEFT, text)


async def tell_node(state: Path, admission: Admission) -> None:
    """Have the bootstrap node end the membership. Raises UnreachableError or DeniedError."""
    key = key_in(state)
    overlay = admission.overlay(key, None)
    with suppress(DeniedError):  # a restored node must know the device to let it go
        await remind(overlay)
    known = overlay.board.addresses_of(admission.node.peer)
    addresses = [*dict.fromkeys((*map(parse_address, admission.addresses), *known))]
    await calls.ask(key, admission.node.peer, addresses, Verb.LEAVE)


def check_not_left(state: Path) -> None:
    """Raise UserError for the state of a device that has left."""
    if (state / LEFT).exists():
        raise UserError(f"the device of {state} has left its federation, by peer leave", JOIN_AGAIN)


def joins_again(state: Path, ticket: Ticket | None) -> bool:
    """Tell whether a device that has left, or was revoked, has a new ticket. Raises StateError."""
    admission = Admission.of(state)
    if ticket is None or (admission and admission.ticket == ticket_key(ticket.secret).peer):
        return False
    return (state / LEFT).exists() or bool(admission and admission.is_revoked)


def prepare_to_join_again(state: StateDirectory) -> None:
    """Drop the key and the admission of a past member. What belongs to its rows stays: the spent
    epsilon, the floors, the consent and the audit. Raises StateError."""
    if (admission := Admission.of(state.path)) is not None:
        mark_left(state.path)
        end_membership(state, admission.ticket[:8])
    key = state.key()
    (state.path / LEFT).unlink()
    log.info(
        "joining again; the floors and any spent epsilon still count. Sites that list this device "
        "in --members need its new fingerprint: %s", key.peer,
    )  # fmt: skip


async def end_on_leaving(state: Path) -> NoReturn:
    """Raise UserError as soon as the state is marked."""
    started = time.monotonic()
    while True:
        check_not_left(state)
        await asyncio.sleep(pause_since(started, LOOK))
