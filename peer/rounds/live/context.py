"""What the rounds of one peer work with, once its sockets, plan and learner are ready."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from peer.learning.learner import Learner
from peer.learning.training.budget import Budget
from peer.network.swarm.swarm import Swarm
from peer.network.transport.transport import Transport
from peer.plan import Plan
from peer.storage.checkpoint import PeerState
from peer.storage.recorder import Recorder
from peer.storage.state import StateDirectory

if TYPE_CHECKING:
    from peer.network.security.membership_file import Credentials


@dataclass(frozen=True)
class PeerContext:
    """One peer in its federation.

    `in_worker` runs a function with its arguments off the event loop, and is awaited; `budget` is
    what may be spent of the samples' privacy; `credentials` are None without keys. `newer_learner`
    returns a learner of the peer's data if they have changed, in the state of the given one.
    """

    plan: Plan
    index: int
    learner: Learner
    state: StateDirectory
    swarm: Swarm
    transport: Transport
    recorder: Recorder
    in_worker: Callable[..., Any]
    budget: Budget | None
    credentials: Credentials | None = None
    newer_learner: Callable[[Learner], Learner | None] | None = None

    async def refreshed(self, learner: Learner) -> Learner:
        """Return the learner for the next round."""
        if self.newer_learner is None:
            return learner
        newer: Learner | None = await self.in_worker(self.newer_learner, learner)
        return newer or learner

    async def commit(self, state: Callable[[], PeerState]) -> None:
        """Write the checkpoint of the round just recorded, then tell whoever watches.

        A cancellation waits for both: else a watcher would miss a round that is never run again,
        and the worker would write to a state directory that this peer has given up.
        """
        saving = asyncio.ensure_future(self.in_worker(lambda: self.recorder.save(state())))
        try:
            await asyncio.shield(saving)
        except asyncio.CancelledError:
            await saving
            self.recorder.tell()
            raise
        self.recorder.tell()
