"""A peer's first step: the plan and an index, from a bootstrap node."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence

from peer.errors import (
    NotAdmittedError,
    ProtocolError,
    RefusedError,
    SilentError,
    UnreachableError,
    UserError,
    VersionError,
)
from peer.network.security.zap import UNLIKE
from peer.network.swarm.rendezvous import GROWTH, NOT_ADMITTED
from peer.network.transport.transport import RENDEZVOUS_TIMEOUT, Transport
from peer.network.wire.address import (
    Answer,
    dial_address,
    is_key_address,
    node_title,
    place,
    what_answers,
)
from peer.network.wire.fields import Reason
from peer.network.wire.messages import Enrol, Enrolled
from peer.wording import flag

log = logging.getLogger(__name__)

FULL_PATIENCE = 90.0
"""Seconds to wait for a place in a full federation; a bootstrap node keeps a lost one for less."""
GREETING_PATIENCE = 2.0
"""Seconds that whoever answers at a bootstrap node's address has to greet as ZeroMQ does."""
NODE_START_SECONDS = 60.0
"""[choice] For so long, the silence of a node with a federation file is no warning: containers
start it together with its peers."""

_SILENCES = {
    Answer.REFUSED: "nobody listens at {}",
    Answer.NOTHING: "no connection to {}: no such host, or a firewall between",
    Answer.GATEWAY: "{} admits by ticket: give --bootstrap TICKET",
    Answer.STRANGER: "{} answers, but it is no bootstrap node of panmesh (another port?)",
}


async def enrol(
    transport: Transport,
    bootstraps: Sequence[str],
    *,
    index: int | None,
    peer_id: str,
    patience: float | None = None,
) -> Enrolled | None:
    """Get the plan and an index (`index`, if it can be had) from any of the bootstrap nodes.

    Asks them in turn until one answers; None when none did in `patience` seconds. Raises UserError
    when an address cannot be dialled or a bootstrap node refuses for good.
    """
    addresses = [dial_address(address) for address in bootstraps]
    transport.introduce(sender=peer_id, plan="")
    loop = asyncio.get_running_loop()
    started, pause, excluded = loop.time(), 0.2, False
    told: dict[str, tuple[str, int]] = {}
    while True:
        admitted = len(addresses)
        for address in addresses:
            level = logging.WARNING
            try:
                reply, _ = await transport.request(
                    address, Enrol(index=index), timeout=RENDEZVOUS_TIMEOUT
                )
            except RefusedError as refusal:
                # A bootstrap node asks no plan of a newcomer.
                if refusal.reason == Reason.PLAN_MISMATCH:
                    raise UserError(
                        f"{place(address)} is a peer, not a bootstrap node ({refusal})",
                        "give "
                        + flag("bootstrap")
                        + " the bootstrap node's address; a peer's is for "
                        + flag("peer"),
                    ) from None
                full = refusal.reason == Reason.FULL
                if refusal.reason not in (Reason.BUSY, Reason.NOT_YET) and (
                    not full or loop.time() - started > FULL_PATIENCE
                ):
                    is_beyond_n = index is not None and refusal.reason == Reason.BAD_REQUEST
                    raise UserError(
                        f"the {node_title(address)} refuses: {refusal}",
                        "start no more peers than the n of its plan" if full or is_beyond_n else "",
                    ) from None
                kind = refusal.reason  # the rest of it counts seconds
                trouble = f"the bootstrap node {address} has no place yet: {refusal}"
            except VersionError:
                continue  # the transport has named it, and ends this peer if that lasts
            except (UnreachableError, ProtocolError) as error:
                admitted -= isinstance(error, NotAdmittedError)
                why = await why_silent(address, error, keyed=transport.proves_senders)
                kind = trouble = f"no bootstrap node yet: {why}"
                may_be_starting = transport.proves_senders and isinstance(error, SilentError)
                if may_be_starting and loop.time() - started < NODE_START_SECONDS:
                    level = logging.INFO
            else:
                return reply
            if told.get(address) != (kind, level):
                log.log(level, "%s; retrying", trouble)
                told[address] = kind, level
        if not admitted and not excluded:
            log.error(NOT_ADMITTED, f"{', '.join(addresses)} does")
            excluded = True
        if patience is not None and loop.time() - started > patience:
            return None
        await asyncio.sleep(pause)
        pause = min(5.0, pause * GROWTH)


async def why_silent(address: str, error: Exception, *, keyed: bool) -> str:
    """Return why a bootstrap node did not answer, as far as a plain connection tells."""
    if UNLIKE in str(error):
        if keyed:
            return f"{place(address)} does not encrypt, and this peer has a --federation file"
        return f"{place(address)} admits members only: give this peer the --federation file"
    if isinstance(error, SilentError) and not is_key_address(address):
        answer = await what_answers(address, GREETING_PATIENCE)
        if answer in _SILENCES:
            return _SILENCES[answer].format(place(address))
    return str(error)
