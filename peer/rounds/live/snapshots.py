"""The snapshot store: what a peer publishes after its training, and who waits for the next."""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field

from peer.base.files.offload import Offloaded
from peer.errors import RefusedError
from peer.matching.accounts import Account
from peer.matching.panm.similarity import GradientEvidence
from peer.network.wire.changes import Packed
from peer.network.wire.fields import Reason, Status
from peer.network.wire.named_arrays import Arrays
from peer.rounds.directory import Entry
from peer.rounds.finisher import Experience

PATIENCE = 5.0
"""Longest wait, in seconds, that a request asks of the other side before it asks again."""
RESTING_PATIENCE = 15.0
"""The same for a report to a coordinator between two rounds."""

MAX_WAITERS = 128
"""Most requests that wait at one peer for its next round; further ones are answered at once."""


@dataclass(frozen=True)
class Snapshot:
    """A peer's model after the local training of round `t`, as others may ask for it.

    `model` is w^{t-1/2} [e] as it is sent, or packed where changes are. `gradient` is g [trainable]
    in the wire's precision for exact evidence, else empty; `sketches` are those of g and h for
    sketched evidence, else None. `directory` has the entries of round `t` that this peer has, its
    own first. `summary` is that of its blend's candidates, if it gives one. `checksums` are those
    of the contents that were asked for, by their base and by whether they have g. Of a user's
    algorithm, a snapshot has no model, but its `messages` by receiver. Under `auto` it has the
    peer's `account`. Unless it `offers_model`, the training has diverged.
    """

    t: int
    model: memoryview | Offloaded | Packed
    gradient: memoryview | Offloaded
    sketches: GradientEvidence | None
    directory: dict[int, Entry] = field(default_factory=dict)
    summary: Experience = None
    checksums: dict[tuple[str, bool], str] = field(default_factory=dict)
    messages: dict[int, Arrays] = field(default_factory=dict)
    account: Account | None = None
    offers_model: bool = True


class SnapshotStore:
    """A peer's last few snapshots, and the requests that wait for the next.

    `first`: the first round with a snapshot; a peer that caught up or restarted has none before.
    """

    def __init__(self, history: int) -> None:
        self._history = history
        self.first = 1
        self.is_catching_up = False
        self.is_aside = False
        self._snapshots: OrderedDict[int, Snapshot] = OrderedDict()
        self.status = Status()
        self._waiters: dict[asyncio.Future[None], Callable[[], bool]] = {}

    async def publish(self, snapshot: Snapshot) -> None:
        """Store a snapshot; the oldest is dropped when there are more than `history`."""
        self._snapshots[snapshot.t] = snapshot
        while len(self._snapshots) > self._history:
            self._snapshots.popitem(last=False)
        await self.advance(self.status.model_copy(update={"published": snapshot.t}))

    async def advance(self, status: Status) -> None:
        """Say how far this peer is."""
        self.status = status
        for woken, reached in self._waiters.items():
            if reached():
                _wake(woken)

    async def step_aside(self) -> None:
        """Refuse the requests for snapshots to come, also those that are waiting."""
        self.is_aside = True
        await self.advance(self.status)

    async def wait_until(self, reached: Callable[[], bool], seconds: float) -> None:
        """Wait until `reached` is true, and for `seconds` or `PATIENCE` at most."""
        if reached() or seconds <= 0 or len(self._waiters) >= MAX_WAITERS:
            return
        loop = asyncio.get_running_loop()
        woken = loop.create_future()
        self._waiters[woken] = reached
        timer = loop.call_later(min(seconds, PATIENCE), _wake, woken)
        try:
            await woken
        finally:
            timer.cancel()
            del self._waiters[woken]

    async def get(self, t: int, staleness: int | None, wait: float) -> Snapshot:
        """Return the snapshot that satisfies a request for round `t`.

        Lockstep (staleness 0) gets exactly round t; else the newest, if it is no older than
        t - staleness. Raises RefusedError NOT_YET after `wait` seconds without one, GONE when it
        was dropped already.
        """
        oldest = {None: 1, 0: t}.get(staleness, t - (staleness or 0))
        # Two peers that catch up together would each wait for a snapshot of the other.
        if (staleness == 0 and t < self.first) or (staleness is None and self.is_catching_up):
            raise RefusedError(Reason.GONE, f"round {t}")
        # Asynchronous peers never wait: what is there now is what they get.
        await self.wait_until(
            lambda: self.status.published >= oldest or self.is_aside,
            wait if staleness is not None else 0.0,
        )
        if self.is_aside and self.status.published < oldest:
            raise RefusedError(Reason.GONE, f"round {t}")
        if not self._snapshots or self.status.published < oldest:
            raise RefusedError(Reason.NOT_YET, f"at round {self.status.published}")
        if staleness != 0:
            return next(reversed(self._snapshots.values()))
        if t not in self._snapshots:
            raise RefusedError(Reason.GONE, f"round {t}")
        return self._snapshots[t]


def _wake(woken: asyncio.Future[None]) -> None:
    if not woken.done():
        woken.set_result(None)
