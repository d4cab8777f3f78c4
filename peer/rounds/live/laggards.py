"""Names the peers that this device waits for, and under a pace goes on without them.

Most slow devices step aside by themselves a moment sooner. This is for those that cannot: one
whose link is cut, or one that hangs outside its rounds. The time in which a model is under way
counts against nobody.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Callable, Collection

from peer.base.condition import Cause
from peer.base.tasks import background, wait_at_most
from peer.metrics.formatting import peer_names
from peer.network.swarm.rings import FEW
from peer.rounds import waiting
from peer.rounds.live.barrier import Barrier
from peer.rounds.live.context import PeerContext
from peer.rounds.live.lateness import LONG_WAIT, Lateness, in_the_rounds

log = logging.getLogger(__name__)

TICK = 0.5
RESTING_TICK = 5.0
"""Seconds between two looks during a wait, and at peers that are passed over."""
HEAD_START = 3.0
"""[choice] Seconds beyond the round's patience in which a slow device can still step aside."""
PASSING = 30.0
"""[choice] Seconds for which a peer may be passed over before status hears of it."""


class Laggards:
    """Watches the waits of the peer of a `context`, while `watch` runs.

    Args:
        lateness: tells when the peer waits, and how long it has computed itself.
        barrier: brings some peers' status up to date, since rumours of it can be old.
        is_hurried: tells whether a round begins without a rest.
    """

    def __init__(
        self,
        context: PeerContext,
        lateness: Lateness,
        barrier: Barrier,
        is_hurried: Callable[[int], bool],
    ) -> None:
        self._context = context
        self._plan = context.plan
        self._swarm = context.swarm
        self._lateness = lateness
        self._barrier = barrier
        self._is_hurried = is_hurried
        self._passed_over_at: dict[int, float] = {}
        self._named_at = -math.inf

    async def watch(self) -> None:
        """Time each wait for the others; never returns."""
        exchanging = self._lateness.exchanging
        async with background() as start:
            asking = None
            while True:
                await wait_at_most(exchanging, RESTING_TICK if self._passed_over_at else None)
                self.take_back()
                if not exchanging.is_set():
                    continue
                # In a crowd, the rumour that a peer has caught up may always be a round too old.
                if self._swarm.is_crowd and self._passed_over_at and (not asking or asking.done()):
                    asking = start(self._ask_the_passed_over(), "ask-laggards")
                await self._watch_round()

    async def _ask_the_passed_over(self) -> None:
        await asyncio.sleep(min(self._plan.pace / 2, RESTING_TICK))
        await self._barrier.progress(list(self._passed_over_at)[:FEW])
        self.take_back()

    def take_back(self) -> None:
        """Wait again for those that have caught up, and for all if too few others are left."""
        if not self._passed_over_at:
            return
        others = in_the_rounds(self._plan, self._swarm, whole=True)
        own = self._swarm.own.status.published
        behind = {j for j in self._passed_over_at if j in others and others[j].published < own}
        present = len(others) + 1
        if not waiting.can_go_on(self._plan, present - len(behind), present):
            behind = set()
        self._passed_over_at = {j: self._passed_over_at[j] for j in behind}
        self._swarm.pass_over(behind)
        lasting = [j for j in behind if time.monotonic() >= self._passed_over_at[j] + PASSING]
        self._note(Cause.PASSES_OVER, "the rounds go on without", sorted(lasting))

    async def _watch_round(self) -> None:
        """Return when this peer gets on or its company changes. Either may end others' waits."""
        status = self._swarm.own.status
        company = self._present()
        is_hurried = self._is_hurried(status.published)
        took = self._lateness.last_round_took
        patience = waiting.patience(self._plan, took, is_hurried=is_hurried) + HEAD_START
        due = patience
        waited = 0.0
        while self._lateness.exchanging.is_set():
            # A starved peer counts less of its wait against the others.
            slowdown = self._context.transport.activity.strain.slowdown
            await asyncio.sleep(min(TICK * slowdown, RESTING_TICK))
            self.take_back()  # one may catch up while the round waits for another
            if self._swarm.own.status != status or self._present() != company:
                break
            condition = self._context.state.condition
            if not (self._lateness.is_busy or condition.is_moving or condition.others_may_move):
                waited += TICK
            if self._plan.pace and waited == TICK:
                await self._pass_over_as_others_do(status.published)
            if waited >= LONG_WAIT:
                await self._name_the_awaited()
            if self._plan.pace and waited >= due:
                due += patience
                asked = set(in_the_rounds(self._plan, self._swarm, whole=True))
                if self._swarm.is_crowd:
                    asked &= {*self._swarm.awaited(), *self._swarm.membership.watched()}
                await self._barrier.progress(asked)
                if self._swarm.own.status == status:
                    self._pass_over(self._hindmost(asked if self._swarm.is_crowd else None))
        self._context.state.condition.clear(Cause.AWAITS_PEERS)

    async def _pass_over_as_others_do(self, t: int) -> None:
        """Do not wait in round t for a peer that has cost another its patience, and still lags.
        Otherwise a crowd would stall anew for each member that meets it."""
        if late := self._swarm.awaited() & self._barrier.passed_over_by_any():
            await self._barrier.progress(late)
            self._pass_over([j for j, own in self._company().items() if j in late and own < t - 1])

    def _present(self) -> set[int]:
        """Return the indices of `_company`, at less cost."""
        return set(self._swarm.trusted(max(1, self._plan.horizon - 1))) - {*self._passed_over_at}

    async def _name_the_awaited(self) -> None:
        hindmost = self._hindmost()
        if self._swarm.is_crowd:  # most rumours of it are old, and must blame nobody
            if time.monotonic() < self._named_at + RESTING_TICK:
                return
            asked = hindmost[:FEW]
            await self._barrier.progress(asked)
            self._named_at = time.monotonic()
            hindmost = [index for index in self._hindmost() if index in asked]
        self._note(Cause.AWAITS_PEERS, "the round waits for", hindmost)

    def _company(self) -> dict[int, int]:
        """Return the round that each peer has reached for which this one may wait."""
        others = in_the_rounds(self._plan, self._swarm, whole=True)
        return {j: own.reached for j, own in others.items() if j not in self._passed_over_at}

    def _hindmost(self, among: Collection[int] | None = None) -> list[int]:
        """Return the peers that are furthest behind. Any others may only be waiting for those."""
        company = {j: t for j, t in self._company().items() if among is None or j in among}
        last = min(company.values(), default=0)
        if last >= self._swarm.own.status.reached:
            return []
        return [index for index, reached in company.items() if reached == last]

    def _pass_over(self, late: list[int]) -> None:
        ready = len(self._company()) + 1 - len(late)
        present = len(in_the_rounds(self._plan, self._swarm, whole=True)) + 1
        if late and waiting.can_go_on(self._plan, ready, present):
            self._passed_over_at |= dict.fromkeys(late, time.monotonic())
            self._swarm.pass_over(self._passed_over_at)

    def _note(self, cause: Cause, words: str, members: list[int]) -> None:
        condition = self._context.state.condition
        if not members:
            condition.clear(cause)
            return
        text = f"{words} {peer_names(self._context.recorder.plan, members)}"
        if condition.note(cause, text, members=tuple(members)):
            log.info("%s", text)
