"""Follow a federation by the metrics that its peers publish at an MQTT broker."""

from __future__ import annotations

import asyncio
import logging
import secrets
import time
from contextlib import AsyncExitStack, suppress
from typing import TYPE_CHECKING, Any

from peer.base.rng import Purpose, generator
from peer.base.tasks import background
from peer.errors import ProtocolError, UserError
from peer.joining.discovery import Topics, open_any_presence, open_metrics, open_plan
from peer.network.mqtt.client import MAX_QUEUED, Broker, Login
from peer.network.wire.fields import PROTOCOL
from peer.observing.federation_log import FederationLog
from peer.observing.presence import Presence
from peer.plan import Plan

if TYPE_CHECKING:
    from peer.network.security.membership_file import MembershipFile

log = logging.getLogger(__name__)


class BrokerObserver:
    """Hears what a broker passes on; an async context manager. It learns of no bags.

    Entering waits for the plan that the root of the federation has signed, unless one is given. It
    raises UserError when neither is known, or the broker refuses this client.
    """

    log: FederationLog

    def __init__(
        self, login: Login, *, plan: Plan | None = None, federation: MembershipFile | None = None
    ) -> None:
        if plan is None and federation is None:
            raise UserError(
                "what this federation runs is not known",
                "give --plan FILE, or --federation FILE to take the plan that its root has signed",
            )
        self._plan, self._federation, self._login = plan, federation, login
        self._topics = Topics(login.federation)
        self._messages: asyncio.Queue[tuple[str, bytes]] = asyncio.Queue(MAX_QUEUED)
        self._index_of: dict[str, int] = {}
        self._broker = Broker(
            login,
            client=f"panmesh-watch-{secrets.token_hex(8)}",
            on_message=self._hear,
            rng=generator(time.time_ns(), Purpose.TOPOLOGY),
        )

    def _hear(self, topic: str, message: bytes) -> None:
        if not self._messages.full():
            self._messages.put_nowait((topic, message))

    async def __aenter__(self) -> BrokerObserver:
        async with AsyncExitStack() as entered:
            start = await entered.enter_async_context(background())
            start(self._broker.run(), "mqtt")
            plan = self._plan or await self._find_plan()
            self._entered = entered.pop_all()
        self.log = FederationLog(plan)
        self._broker.follow(self._topics.of("metrics"))
        self._broker.follow(self._topics.of("peers"))
        return self

    async def __aexit__(self, *error: Any) -> None:
        """End the connection. Raises the UserError that it ended with."""
        await self._entered.__aexit__(*error)

    async def _find_plan(self) -> Plan:
        assert self._federation is not None
        self._broker.follow(self._topics.plan)
        root, name = bytes.fromhex(self._federation.root), self._login.federation
        log.info("waiting for the plan of the federation %s", name)
        while True:
            _, message = await self._messages.get()
            try:
                return open_plan(message, root, name)[0]
            except ProtocolError as error:
                log.warning("not the plan: %s", error)

    async def run(self) -> None:
        """Put what is heard into the log until cancelled."""
        plan = self.log.plan
        context = b"" if self._federation is None else self._federation.context
        while True:
            topic, message = await self._messages.get()
            kind, peer = self._topics.split(topic)
            if kind == "metrics":
                try:
                    row = open_metrics(message, peer, plan, context)
                except ProtocolError as error:
                    log.debug("%r: %s", topic, error)
                    continue
                if (
                    len(self._index_of) < 4 * plan.places
                ):  # who invents peers cannot fill the memory
                    self._index_of[peer] = row.index
                self.log.see(row.index, Presence.ALIVE)
                self.log.add(row)
                self.log.is_settled = bool(plan.n) and all(map(self.log.last, self.log.peers))
            elif kind == "peers":
                # That a peer is gone is shown as the broker says it, for what that is worth.
                index = self._index_of.get(peer)
                if index is not None and self.log.presence(index) is not Presence.FINISHED:
                    presence = Presence.ALIVE if message else Presence.DEAD
                    self.log.see(index, presence, time.time())
                with suppress(ProtocolError):
                    said = open_any_presence(message, peer, context)
                    other = None if said.protocol == PROTOCOL else said.protocol
                    self.log.see_protocol(said.index, other)
