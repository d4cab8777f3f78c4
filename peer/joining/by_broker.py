"""Joining at an MQTT broker, which knows the plan and the peers that are present."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import zmq.asyncio

from peer.base.rng import Purpose, generator
from peer.base.tasks import Start, background
from peer.joining.agreement.contacts import Contacts
from peer.joining.by_address import ByAddress
from peer.joining.discovery import Discovery
from peer.metrics.rows import MetricRow
from peer.network.swarm.swarm import Swarm
from peer.network.transport.endpoint import Shaper
from peer.network.wire.counters import Fault
from peer.plan import Plan
from peer.settings import PeerSettings
from peer.storage.checkpoint import Checkpoint
from peer.storage.state import StateDirectory


class ByBroker(ByAddress):
    """A peer that claims its index at a broker, and dials the addresses that it finds there."""

    def __init__(
        self,
        settings: PeerSettings,
        state: StateDirectory,
        context: zmq.asyncio.Context | None,
        shaper: Shaper | None,
    ) -> None:
        super().__init__(settings, state, context, shaper)
        login, transport = settings.broker(), self.transport
        assert login is not None
        members: dict[str, Any] = {}
        if (credentials := transport.credentials) is not None:
            members = {
                "root": bytes.fromhex(credentials.federation.root),
                "context": credentials.federation.context,
                "admits": credentials.is_member,
            }
        self._discovery = Discovery(
            login,
            key=state.key(),
            incarnation=self.identity.incarnation,
            **members,
            transport=transport,
            blame=lambda topic, detail: transport.blame(
                Fault.CONTENT, topic, f"{login.place} {topic}: {detail}"
            ),
            rng=generator(self.identity.incarnation, Purpose.TOPOLOGY),
        )

    @asynccontextmanager
    async def connected(self) -> AsyncIterator[Start]:
        async with self.transport, self._discovery.connected(), background() as start:
            yield start

    async def place(self, given: Plan | None, checkpoint: Checkpoint | None) -> tuple[Plan, int]:
        plan, index = await self._find_place(given, checkpoint)
        return plan, await self._discovery.claim(
            plan,
            self.identity.index if index is None else index,
            strict=index is not None,
            settled=checkpoint is not None or bool(self.settings.bootstrap),
        )

    async def _ask_for_place(
        self, plan: Plan | None, remembered: Plan | None
    ) -> tuple[Plan, int | None]:
        if self.settings.bootstrap:
            return await super()._ask_for_place(plan, remembered)
        return plan or remembered or await self._discovery.plan(), self.settings.index

    def meet(self, contacts: Contacts) -> None:
        self._discovery.meet(contacts)

    def join(self, swarm: Swarm) -> None:
        self._discovery.join(swarm)

    def report(self, plan: Plan, row: MetricRow) -> None:
        self._discovery.report(plan, row)
