"""The three ways to join, and which of them a peer's settings ask for."""

from __future__ import annotations

import zmq.asyncio

from peer.joining.by_address import ByAddress
from peer.joining.joining import Joining
from peer.network.transport.endpoint import Shaper
from peer.settings import PeerSettings
from peer.storage.state import StateDirectory


async def joining_for(
    settings: PeerSettings,
    state: StateDirectory,
    context: zmq.asyncio.Context | None = None,
    shaper: Shaper | None = None,
) -> Joining:
    """Return a peer's way into its federation; a new ticket is redeemed first.

    `context` and `shaper` are those of `Transport`. Raises UserError or StateError.
    """
    # Tickets and brokers need libraries that other peers do not load.
    if settings.is_invited:
        from peer.joining.by_ticket import ByTicket, admission_of

        return ByTicket(await admission_of(settings, state), settings, state, shaper)
    if settings.mqtt is not None:
        from peer.joining.by_broker import ByBroker

        return ByBroker(settings, state, context, shaper)
    return ByAddress(settings, state, context, shaper)
