"""Tell by a bootstrap node's greeting which key it wants: a request would only time out."""

from __future__ import annotations

import asyncio
from contextlib import closing, suppress

from peer.errors import UserError
from peer.network.reach.calls import MAGIC
from peer.network.wire.address import parse_address, place

PATIENCE = 1.5
"""Seconds for the connection and the greeting."""
_SIGNATURE = b"\xff" + bytes(8) + b"\x7f\x03"
"""How ZMTP 3 begins. The other side then names its mechanism, in bytes 12 to 32 of its greeting."""


async def check_greeting(address: str, *, has_key: bool) -> bool:
    """Return False if nobody listens at an address. Raises UserError if the node there wants a key
    that this observer does not have."""
    with suppress(asyncio.IncompleteReadError):
        try:
            async with asyncio.timeout(PATIENCE):
                reader, writer = await asyncio.open_connection(*parse_address(address))
                with closing(writer):
                    greeting = await reader.readexactly(10)
                    if greeting[0] == _SIGNATURE[0] and not has_key:
                        writer.write(_SIGNATURE)
                        greeting += await reader.readexactly(22)
        except (OSError, UnicodeError) as error:
            return not isinstance(error, ConnectionRefusedError)
        if MAGIC.startswith(greeting):
            raise UserError(
                f"the bootstrap node {place(address)} answers only invited devices: the key of "
                "one is missing",
                "on a device leave out --bootstrap: peer --state DIR status; on the node's "
                "machine: bootstrap status",
            )
        if greeting[12:].startswith(b"CURVE"):
            raise UserError(
                f"the bootstrap node {place(address)} answers only members: the federation file is "
                "missing",
                "give --federation FILE, and --key FILE if it lists its members",
            )
    return True
