"""What a federation has settled, as `peer doctor` finds it out without joining."""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from pydantic import BaseModel

from peer.base.tasks import background
from peer.errors import ProtocolError, RefusedError, UnreachableError
from peer.joining.agreement.requests import FEW, encoding_at
from peer.network.transport.transport import RENDEZVOUS_TIMEOUT, Transport
from peer.network.wire.fields import MAX_DESCRIPTION, Index, PeerId, Stage
from peer.network.wire.messages import Describe
from peer.plan import Plan

if TYPE_CHECKING:
    from peer.network.mqtt.client import Login
    from peer.network.security.membership_file import MembershipFile

PATIENCE: Final = 1.5
"""Seconds for one node's answer, so that a dead member leaves time to ask the next."""


class Preview(BaseModel):
    """Texts are empty where they are not known: the `plan` as TOML, and as JSON the `card` of the
    model to start from, the `encoding`, and the `description` of the members' schema.
    `members` are the devices' names by their ids."""

    plan: str = ""
    index: Index | None = None
    card: str = ""
    stage: Stage = Stage.NO_TABLE
    encoding: str = ""
    description: str = ""
    members: dict[PeerId, str] = {}


async def ask_around(
    preview: Preview, transport: Transport, addresses: Sequence[str], seconds: float
) -> None:
    """Fill in encoding and schema from the nodes at some addresses, and from those they name."""
    queue = [*addresses[:FEW]]
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            for address in queue:
                if preview.description and preview.stage is not Stage.NO_TABLE:
                    return
                with suppress(UnreachableError, RefusedError, ProtocolError, UnicodeError):
                    met, encoding = await encoding_at(transport, address, PATIENCE)
                    if preview.stage is Stage.NO_TABLE and met.standing.stage is not Stage.WAITING:
                        preview.stage, preview.encoding = met.standing.stage, encoding
                    named = [update.record.control for update in met.updates]
                    queue += [own for own in named if own not in queue][: 2 * FEW - len(queue)]
                    _, chunks = await transport.request(
                        address, Describe(), timeout=PATIENCE, max_payload=MAX_DESCRIPTION
                    )
                    preview.description = preview.description or b"".join(chunks).decode()


async def look_at_broker(
    login: Login, federation: MembershipFile | None
) -> tuple[Plan | None, list[str]]:
    """Return the plan that the root has signed, if there is one, and the present peers' addresses.

    Publishes nothing. Raises UnreachableError, or UserError when the broker refuses this client.
    """
    from peer.base.rng import Purpose, generator
    from peer.joining.discovery import Presence, Topics, open_plan, unseal
    from peer.network.mqtt.client import Broker
    from peer.network.security.identity import SignedPurpose

    held: dict[str, bytes] = {}
    topics, client = Topics(login.federation), f"panmesh-watch-{secrets.token_hex(8)}"
    rng = generator(time.time_ns(), Purpose.TOPOLOGY)
    broker = Broker(login, client=client, on_message=held.__setitem__, rng=rng)
    broker.follow(topics.plan)
    broker.follow(topics.of("peers"))
    async with background() as start:
        start(broker.run(), "mqtt")
        try:
            await asyncio.wait_for(broker.wait_settled(), RENDEZVOUS_TIMEOUT)
        except TimeoutError:
            raise UnreachableError(f"the broker {login.place} does not answer") from None
        await asyncio.sleep(PATIENCE)  # nothing marks the last retained message
    plan, addresses = None, []
    for topic, message in held.items():
        with suppress(ProtocolError):
            if topic != topics.plan:
                context = b"" if federation is None else federation.context
                presence, _ = unseal(message, SignedPurpose.PRESENCE, Presence, context)
                addresses.append(presence.update.record.control)
            elif federation is not None:
                plan, _ = open_plan(message, bytes.fromhex(federation.root), login.federation)
    return plan, addresses
