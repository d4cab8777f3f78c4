"""The rounds among peers under a pace, in which nobody waits for a slow device or a newcomer.

Such a device *steps aside*: it announces the plan's horizon as its first round, and refuses those
who are waiting for it. It then makes up rounds by itself, with the newest models of the others, and
rejoins once it has the last renewal and is fast enough.
"""

from __future__ import annotations

import logging
import time
from functools import partial

from peer.base.rng import Purpose, generator
from peer.learning.learner import Vector
from peer.matching.selection import draw
from peer.rounds import program, rules
from peer.rounds.addends import Mean, Of
from peer.rounds.finisher import Finisher
from peer.rounds.hooks import Hooks
from peer.rounds.live.context import PeerContext
from peer.rounds.live.gossip import GossipRounds
from peer.rounds.live.lateness import Stage, in_the_rounds
from peer.rounds.waiting import missed_renewal

log = logging.getLogger(__name__)

FOLLOWED = 50
"""[choice] The most peers outside its bag whose models a device keeps while it makes up rounds."""
MAKING_UP = 60.0
"""[choice] Seconds of made-up rounds after which a newcomer skips to the renewal."""


class PacedRounds(GossipRounds):
    """The rounds of a peer whose plan has a pace, and whose method exchanges models or means."""

    def __init__(
        self, context: PeerContext, finisher: Finisher, hooks: Hooks | None = None
    ) -> None:
        super().__init__(context, finisher, hooks)
        self._followed: list[int] = []  # the peers of the rounds that it is making up
        self._their_mean: Mean | None = None  # in a plan that shares only sums

    async def _step_aside_if_late(self) -> None:
        is_hurried = self.pace.is_hurried(self.status.reached + 1)
        if not self.snapshots.is_aside and self._lateness.should_step_aside(is_hurried=is_hurried):
            log.info("the other devices go on without this one until it has caught up")
            self.exchange.follow()
            await self._step_aside()

    async def _step_aside(self) -> None:
        if not self.snapshots.is_aside:
            self.swarm.set_first_round(self.plan.horizon)
            self.service.step_aside(is_aside=True)
            await self.snapshots.step_aside()

    async def _rejoin(self, t: int) -> None:
        self.exchange.stop_following()
        if not self.snapshots.is_aside:
            return
        self.snapshots.is_aside = False
        self.service.step_aside(is_aside=False)
        if t <= self.plan.last:
            await self._skip_to(t)
            self.swarm.set_first_round(t)
            self.pace.rejoin(t, has_model=self.state.has_usable)
            log.info("caught up with the federation: next is round %d", t)

    def _hurry_to_first_model(self, t: int) -> None:
        self.pace.hurry_to_renewal(t)

    async def _take_part(self, t: int) -> int:
        t = await super()._take_part(t)
        return await self._follow(t) if self.snapshots.is_aside else t

    async def _keep_up(self, t: int) -> int:
        # One that falls behind while it runs, as on a slow link, might miss every renewal.
        if not self.state.has_usable or self.status.published:
            rumour = rules.typical(status.reached for status in self._living())
            is_far_behind = t == 1 or rules.has_fallen_behind(self.plan, t, rumour)
            has_missed_one = missed_renewal(self.plan, self._work.state.t, rumour) is not None
            if is_far_behind and has_missed_one and rumour > t:
                t = await self._follow(t)
        return await super()._keep_up(t)

    async def _follow(self, t: int) -> int:
        """Make up rounds from round t on until this device can rejoin. Return its next round."""
        has_renewed = False
        while t <= self.plan.last:
            front = rules.front_of(self.plan, await self._reached())
            if front >= self.plan.last:
                break  # `_keep_up` takes it to the last round
            # Never two in a row: renewals tell nothing of its speed, and may never end.
            renewal = None if has_renewed else missed_renewal(self.plan, self._work.state.t, front)
            has_renewed = renewal is not None
            if renewal is None and not (self._lateness.is_too_slow and front > self._work.state.t):
                t = max(t, front + 1) if self.snapshots.is_aside else t
                break
            if not await self._make_up(renewal or front, front):
                break
            t = front + 1
        await self._rejoin(t)
        return t

    async def _make_up(self, last: int, front: int) -> bool:
        """Adopt a model of the peers at round `front`, and run round `last` with their models.
        Tell whether any of them has sent one."""
        await self._skip_to(front + 1)
        models = await self._newest_models(front)
        if not models:
            return False
        await self._step_aside()
        first = self._first_to_make_up(last)
        self._lateness.begin(first, Stage.TRAINING, is_awaited=False)
        may_keep_own = self._work.state.t > 0 and not self.plan.by_sums
        adoption = program.Adopt(first, models, or_own=may_keep_own)
        self._notes = {"caught_up_with": await self._in_worker(self._work.adopt, adoption)}
        if self.plan.by_sums:
            count = len(self._followed)
            self._their_mean = Mean(self._work.state.model, count, count, tuple(self._followed))
        began = time.monotonic()
        for t in range(first, last + 1):
            has_time = time.monotonic() < began + MAKING_UP
            if t == last or (has_time and not self.plan.periods.ends(t)):  # one renewal is enough
                await super()._take_part(t)
        self._their_mean = None
        return True

    def _first_to_make_up(self, last: int) -> int:
        """Return the first round to make up. Before its first usable model a device needs several,
        to find its group and to train what it does not share. Those of stage 1 would mix groups."""
        plan = self.plan
        if self.state.has_usable or not plan.periods.ends(last):
            return last
        return min(last, max(self._work.state.t, plan.t1, last - plan.rounds) + 1)

    async def _newest_models(self, front: int) -> dict[int, Vector]:
        """Choose whom to follow, and return the models [e] of those that it may adopt, by peer."""
        others = in_the_rounds(self.plan, self.swarm, whole=True)
        begun = [index for index, status in others.items() if status.reached]
        # A bag from before the first usable model may be from before the groups have parted.
        bag = self._matcher.bag.intersection(begun if self.state.has_usable else ())
        rng = generator(self.plan.seed, Purpose.LATE_JOIN, index=self.index, t=front)
        self._followed = sorted(bag.union(draw(begun, FOLLOWED, rng)))
        sources = rules.catch_up_sources(self.plan, self.index, front, self._followed, bag)
        if self.plan.by_sums:
            return await self.service.newest(sources, self.learner.manifest)
        self.exchange.follow()
        pull = partial(self.exchange.pull, t=front, newest=True)
        received = await self.exchange.gather(sources, pull)
        models: dict[int, Vector] = await self._in_worker(self._vectors, received)
        return models

    def _known_in(self, t: int) -> list[int]:
        if not (self.snapshots.is_aside and self._followed):
            return super()._known_in(t)
        return [
            index
            for index in in_the_rounds(self.plan, self.swarm, whole=True)
            if index in self._followed
        ]

    async def _add_up(self, request: program.AddUp) -> Mean | None:
        if not self.snapshots.is_aside:
            return await super()._add_up(request)
        return self._their_mean if request.of is Of.NETWORKS else None
