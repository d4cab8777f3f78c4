"""What a peer needs of any way to join a federation. `ways.joining_for` chooses the way."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from contextlib import AbstractAsyncContextManager

from peer.base.tasks import Start
from peer.joining.agreement.contacts import Contacts
from peer.metrics.rows import MetricRow
from peer.network.swarm.swarm import Swarm
from peer.network.transport.transport import Transport
from peer.plan import Plan
from peer.settings import PeerSettings
from peer.storage.checkpoint import Checkpoint
from peer.storage.run_directory import PLAN
from peer.storage.state import Identity


class Joining(ABC):
    """One start of a peer: enter `connected`, ask for the `place`, then `meet` and `join`.

    Attributes:
        settings: the peer's, with the bootstrap nodes as this transport dials them.
        identity: the peer's id, its new incarnation, and the index and ports of its last start.
        transport: has the peer's credentials, if the federation has keys.
    """

    def __init__(self, settings: PeerSettings, identity: Identity, transport: Transport) -> None:
        self.settings, self.identity, self.transport = settings, identity, transport

    @abstractmethod
    def connected(self) -> AbstractAsyncContextManager[Start]:
        """Open the sockets, and run this way's tasks beside those that the block starts."""

    @abstractmethod
    async def place(self, given: Plan | None, checkpoint: Checkpoint | None) -> tuple[Plan, int]:
        """Return the plan and this peer's index; `given` replaces the settings' plan file.

        Waits until they can be had. Raises UserError when the federation has no place for it.
        """

    @property
    def names(self) -> tuple[str, ...]:
        """The devices' names by index; empty where they have none."""
        return ()

    @property
    def last_address(self) -> str | None:
        """Where this peer was before its restart, if it is elsewhere now: a copy may run there."""
        return None

    @property
    def is_copy(self) -> bool:
        """Whether this way has found an older process with this peer's state, which stays."""
        return False

    def meet(self, contacts: Contacts) -> None:  # noqa: B027 - optional
        """Help a peer without a model to find the others."""

    def join(self, swarm: Swarm) -> None:  # noqa: B027 - optional
        """Help the swarm to find the others."""

    def report(self, plan: Plan, row: MetricRow) -> None:  # noqa: B027 - optional
        """Show a finished round to those who watch."""

    async def longer_plan(self, plan: Plan, index: int) -> Plan | None:  # noqa: ARG002
        """Return the finished `plan` with more rounds, if it has got more meanwhile."""
        return None

    async def adjusted_plan(
        self,
        plan: Plan,  # noqa: ARG002
        index: int,  # noqa: ARG002
        node_is_new: asyncio.Event,  # noqa: ARG002
    ) -> Plan | None:
        """Wait until the operator has adjusted the `plan`, and return it; None at once if this way
        hears of that otherwise. `node_is_new` is set whenever a node may have been restarted."""
        return None

    def _remembered(self) -> Plan | None:
        """Return the plan of this peer's last start."""
        file = self.settings.state / PLAN
        return Plan.load(file) if file.exists() else None
