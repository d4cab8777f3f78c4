"""Joining by addresses: those of bootstrap nodes, or a plan file and those of other peers."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

import zmq.asyncio

from peer.base.tasks import Start, background
from peer.errors import UserError
from peer.joining.enrolment import enrol
from peer.joining.errands import RETRY, served_plan
from peer.joining.joining import Joining
from peer.network.transport.endpoint import Shaper
from peer.network.transport.transport import Transport
from peer.network.wire.address import WILDCARDS, HostPort, facing, key_of, parse_address, with_key
from peer.plan import Plan
from peer.plan.adjustment import TUNABLE, values_of, with_values
from peer.plan.history import continued, resumed, with_epochs_of
from peer.settings import PeerSettings
from peer.storage.checkpoint import Checkpoint
from peer.storage.state import StateDirectory
from peer.wording import flag

if TYPE_CHECKING:
    from peer.network.security.membership_file import Credentials

log = logging.getLogger(__name__)

_PATIENCE = 10.0
"""Seconds for a node to tell its plan, while the rounds go on."""


class ByAddress(Joining):
    """A peer that dials the addresses of its settings, with a federation file's keys or without.

    `context` and `shaper` are those of `Transport`. Raises UserError when the settings do not fit.
    """

    def __init__(
        self,
        settings: PeerSettings,
        state: StateDirectory,
        context: zmq.asyncio.Context | None,
        shaper: Shaper | None,
    ) -> None:
        credentials = _load_credentials(settings, state)
        if credentials is not None:
            bootstrap = [credentials.federation.at(address) for address in settings.bootstrap]
            settings = settings.model_copy(update={"bootstrap": bootstrap})
        signs = credentials is not None or settings.mqtt is not None
        identity = state.identity(state.key().peer if signs else None)
        transport = Transport(
            listen=settings.listen,
            advertise=_advertised(settings),
            ports=identity.ports,
            context=context,
            shaper=shaper,
            credentials=credentials,
            insecure=settings.insecure,
            observable=settings.observable,
        )
        super().__init__(settings, identity, transport)

    @asynccontextmanager
    async def connected(self) -> AsyncIterator[Start]:
        async with self.transport, background() as start:
            yield start

    async def place(self, given: Plan | None, checkpoint: Checkpoint | None) -> tuple[Plan, int]:
        plan, index = await self._find_place(given, checkpoint)
        assert index is not None
        return plan, index

    async def _find_place(
        self, plan: Plan | None, checkpoint: Checkpoint | None
    ) -> tuple[Plan, int | None]:
        """Return the plan and the index from this peer's own files if it can, else by asking."""
        settings, index = self.settings, self.settings.index
        if plan is None and settings.plan is not None:
            plan = Plan.load(settings.plan)
        remembered = self._remembered()
        if plan is not None and checkpoint is not None and remembered is not None:
            plan = resumed(plan, remembered, checkpoint.t)
        if plan is not None and index is not None:
            if index >= plan.places:
                raise UserError(flag("index", index) + f" is not in 0..{plan.places - 1}")
        elif checkpoint is not None and remembered is not None:
            # It knows all that others could tell, and they may wait for it.
            index = checkpoint.index
            if checkpoint.t >= remembered.last or remembered.until is not None:
                plan = await served_plan(self.transport, settings.bootstrap, index) or plan
            plan = plan or remembered
            if continued(plan, remembered, checkpoint.t).digest != remembered.digest:
                plan = remembered
        else:
            plan, index = await self._ask_for_place(plan, remembered)
        if checkpoint is not None and remembered is not None:
            plan = continued(plan, remembered, checkpoint.t)
            if remembered.adjusted_keys:  # its start may have failed by those values
                served = await served_plan(self.transport, settings.bootstrap, checkpoint.index)
                plan = self._following(plan, served or plan)
        return plan, index

    def _following(self, plan: Plan, served: Plan) -> Plan:
        """Return a plan with the training and the waiting that its federation's node serves."""
        if served.digest != plan.digest:
            return plan
        may_have_own_pace = self.settings.plan is not None or self.settings.index is not None
        keys = TUNABLE if may_have_own_pace else (*TUNABLE, "pace")
        served = with_epochs_of(plan, served)
        return with_values(plan, values_of(served, keys)).founded_as(plan.founding)

    async def adjusted_plan(self, plan: Plan, index: int, node_is_new: asyncio.Event) -> Plan:
        while True:
            await node_is_new.wait()
            node_is_new.clear()
            served = await served_plan(self.transport, self.settings.bootstrap, index, _PATIENCE)
            if served is None:
                await asyncio.sleep(RETRY)
                node_is_new.set()
            elif (newer := self._following(plan, served)) != plan:
                return newer

    async def _ask_for_place(
        self,
        plan: Plan | None,  # noqa: ARG002 - the node's plan counts
        remembered: Plan | None,
    ) -> tuple[Plan, int | None]:
        """Enrol at a bootstrap node."""
        index = self.identity.index if self.identity.index is not None else self.settings.index
        enrolled = await enrol(
            self.transport,
            self.settings.bootstrap,
            index=index,
            peer_id=self.identity.peer,
            # A peer that has joined before can go on without the bootstrap node.
            patience=None if remembered is None or index is None else 5.0,
        )
        if enrolled is not None:
            served = Plan.from_toml(enrolled.toml, source="the bootstrap node's plan")
            # With another index it would read another site's data. The node settles the claim when
            # this peer announces itself: it hands over the index of a holder that is long absent.
            sources = (self.settings.data or "", *self.settings.node_config)
            if self.settings.index is not None and any("{index}" in text for text in sources):
                return served, index
            return served, enrolled.index
        assert remembered is not None
        assert index is not None
        log.info("no bootstrap node answers; using the plan that it gave before")
        return remembered, index

    @property
    def last_address(self) -> str | None:
        ports = self.identity.ports
        if not ports or ports == self.transport.ports:
            return None
        host = parse_address(self.settings.listen, listening=True).host
        address = HostPort("127.0.0.1" if host in WILDCARDS else host, ports[0])
        return with_key(address.url, key_of(self.transport.control))

    async def longer_plan(self, plan: Plan, index: int) -> Plan | None:
        served = await served_plan(self.transport, self.settings.bootstrap, index)
        is_longer = served is not None and served.digest == plan.digest and served.last > plan.last
        return served if is_longer else None


def _load_credentials(settings: PeerSettings, state: StateDirectory) -> Credentials | None:
    """Return this peer's credentials; None in a federation without keys.

    Raises UserError when key, federation file and addresses do not fit.
    """
    for address in settings.peer:
        if (key_of(address) is None) is not (settings.federation is None):
            raise UserError(
                flag("peer", str(address)) + " and " + flag("federation") + " go together",
                "with a federation file write KEY@HOST:PORT; peer keys show prints the KEY",
            )
    if settings.federation is None:
        for address in settings.bootstrap:
            if key_of(address) is not None:
                raise UserError(
                    flag("bootstrap", str(address))
                    + " names a key, and "
                    + flag("federation")
                    + " is missing",
                    "a key needs " + flag("federation", "FILE"),
                )
        return None
    from peer.network.security.membership_file import Credentials

    return Credentials(state.key(), settings.federation)


def _advertised(settings: PeerSettings) -> str | None:
    """Return the address that others dial; `auto` takes the interface that faces the others."""
    if settings.advertise != "auto":
        return settings.advertise
    others = [*settings.bootstrap, *settings.peer]
    if (login := settings.broker()) is not None:
        others.append(f"{login.host}:{login.port}")
    if not others:
        raise UserError(
            flag("advertise", "auto")
            + " needs a "
            + flag("bootstrap")
            + ", "
            + flag("peer")
            + " or "
            + flag("mqtt")
            + " to face"
        )
    return facing(others[0])
