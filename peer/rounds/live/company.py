"""A device without partners rests, since a round that it ran alone would be lost."""

from __future__ import annotations

import asyncio
import time
from itertools import compress

from peer.errors import AloneError
from peer.metrics.formatting import duration
from peer.network.wire.address import Answer
from peer.network.wire.fields import PeerRecord, State
from peer.plan import Plan
from peer.plan.quorum import longest_rest
from peer.rounds.live.attendance import ACQUAINTANCE, has_company
from peer.rounds.live.barrier import Barrier
from peer.rounds.live.context import LOOK, PeerContext

_ASKING = 1.0
"""Seconds between two looks for members that have not answered."""


class _TimeAwake:
    """The length of a wait without its suspensions, since a device that sleeps hears of nobody."""

    def __init__(self) -> None:
        self._seconds = 0.0
        self._looked = time.monotonic()

    def seconds(self, longest_look: float) -> float:
        """Return the seconds so far, of which at most `longest_look` are since the last call."""
        now = time.monotonic()
        self._seconds += min(now - self._looked, longest_look)
        self._looked = now
        return self._seconds


class Rest:
    """One wait of a device whose next round is t."""

    def __init__(self, plan: Plan, t: int) -> None:
        self.t = t
        self._limit = longest_rest(plan)
        self._awake = _TimeAwake()

    def check(self) -> None:
        """Raise AloneError once the wait has lasted too long."""
        if self._awake.seconds(2 * LOOK) >= self._limit:
            raise AloneError(
                f"the others have not come back for round {self.t} in {duration(self._limit)}, so "
                "this device has ended with a model of what it has learned so far",
                "start it again when they are back, and it goes on; a longer "
                "network.round_timeout lets it wait longer",
            )


class Company:
    """The rests of the peer of a `context` among other peers. They raise AloneError if nobody
    comes back."""

    def __init__(self, context: PeerContext, barrier: Barrier) -> None:
        self._context, self._barrier = context, barrier
        self._plan, self._swarm = context.plan, context.swarm

    @property
    def have_all_gone(self) -> bool:
        """Whether the others have finished and gone."""
        farewells = (
            member.status for member in self._swarm.members() if member.state is State.LEFT
        )
        has_finished = any(status.finished >= self._plan.last for status in farewells)
        return has_finished and not self._swarm.membership.living()

    async def wait(self, rest: Rest) -> None:
        """Return once enough devices are present for a round. The last round needs none of those
        that have finished it."""
        t = rest.t
        if has_company(self._context, t):
            return
        while not has_company(self._context, t):
            if self.have_all_gone and t >= self._plan.last:
                return
            if self.have_all_gone:
                raise AloneError(
                    "the others have finished without this device, which has missed the rounds "
                    f"from {t} on, and has a model of what it has learned so far",
                    "raise the plan's rounds and start all devices again, and it catches up",
                )
            rest.check()
            await self._swarm.changed(min(LOOK, self._plan.network.round_timeout))
        await asyncio.sleep(ACQUAINTANCE)  # the first to be back is seldom the only one

    async def has_rested(self, rest: Rest) -> bool:
        """Rest if an exchange has brought nothing because nobody is within reach, or
        nobody delivers. Tell whether it should then be tried again."""
        known = self._swarm.trusted(self._plan.horizon)
        overdue = {index for index, _ in self._barrier.overdue}
        punctual = self._swarm.sample([index for index in known if index not in overdue])
        if self.have_all_gone or await self._barrier.does_any_answer(punctual):
            return False
        rest.check()
        await asyncio.sleep(_ASKING)
        await self.wait(rest)
        return True

    async def has_one_returned(self, seconds: float) -> bool:
        """Wait up to some `seconds` for the members that have fallen silent before their end, and
        tell whether one of them is back."""
        dead = [member for member in self._swarm.members() if member.state is State.DEAD]
        unfinished = [member.record for member in dead if not member.status.done]
        may_return = await asyncio.gather(*map(self._may_be_cut_off, unfinished))
        awaited = {record.index for record in compress(unfinished, may_return)}
        awake = _TimeAwake()
        while awaited.isdisjoint(self._swarm.known(self._plan.horizon)):
            if not awaited or awake.seconds(2 * _ASKING) >= seconds:
                return False
            await self._swarm.changed(_ASKING)
        return True

    async def _may_be_cut_off(self, record: PeerRecord) -> bool:
        """Tell whether a member's silence may be its link's. A closed port shows that it ended."""
        seconds = self._plan.network.probe_timeout
        return (
            await self._context.transport.what_answers(record.control, seconds)
            is not Answer.REFUSED
        )
