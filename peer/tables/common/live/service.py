"""How a live peer comes by its common models: it fetches them, or fits them with the others.

A fit needs only the rows, so it runs beside the rounds. The first member that needs one asks for
the list, and thereby wakes all others, wherever they are in their rounds. What is lost is tried
again. `peer.tables.common.editions` has the rules, and this module does the waiting.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Callable
from contextlib import suppress
from enum import Enum, auto
from typing import NamedTuple

from peer.base.condition import Cause
from peer.base.logs import warn_once
from peer.base.quorum import Quorum
from peer.base.tasks import background, wait_and_clear, wait_at_most
from peer.errors import RefusedError, UnreachableError
from peer.learning.learner import Learner
from peer.masking.live.board import Board
from peer.masking.live.company import lacks_listed
from peer.masking.live.means import MaskedMeans
from peer.masking.session import LIST, OFFER, Post
from peer.metrics.formatting import peer_names
from peer.network.security.limits import TokenBucket
from peer.network.wire.fields import Reason
from peer.network.wire.messages import Collect, Response
from peer.plan.tables.common import LEAST_MEMBERS
from peer.rounds.live.bystander import WAITS_FOR_FIT
from peer.rounds.live.context import LOOK, PeerContext
from peer.rounds.live.pace import Pace
from peer.tables.common.editions import GROWN
from peer.tables.common.live.fitting import Fitting, Outcome
from peer.tables.common.live.holding import Holding
from peer.tables.common.live.retries import Retries
from peer.tables.common.live.spreading import EDITION, HELD, Position, Spreading
from peer.tables.common.rows import Site
from peer.wording import flag

log = logging.getLogger(__name__)

_QUORUM_WAIT = 10.0
"""[choice] Seconds for which a peer waits at most to hear of the quorum."""
_FOLLOW = 3.0
"""Seconds between two looks at a fit that runs without this peer."""
_JOINS = 6
_JOIN_EVERY = 30.0
"""[choice] A member joins so many fits in a row, and then one in so many seconds and one in each
round, so that nobody makes it fit forever."""


class Phase(Enum):
    """What a peer does about its common models. From any phase but the first and the last, another
    member's call leads to FITTING."""

    STARTING = auto()  # it reads its state
    RESTING = auto()  # it needs no fit
    ASKING = auto()  # it compares its models with those of other members
    WAITING = auto()  # it needs a fit, for which members are missing
    FOLLOWING = auto()  # it needs a fit, but others are in the midst of one
    PAUSING = auto()  # it needs a fit, but has just lost one
    FITTING = auto()
    ENDED = auto()  # its last round has begun, or its data get no common models


class _Origin(NamedTuple):
    """Whose rows and which sums some common models are of, as in their edition."""

    members: frozenset[int] = frozenset()
    dropped: frozenset[int] = frozenset()
    lacking: int = 0

    def is_outdated_by(self, later: _Origin) -> bool:
        """Tell whether later models are worth rounds without pauses. The first ones are, and those
        without a past member. The rows of one more member can wait for the next renewal."""
        only_adds = bool(self.members) and self.members < later.members
        keeps_all = self.dropped <= later.dropped and self.lacking == later.lacking
        return self != later and not (only_adds and keeps_all)


class LiveSums(MaskedMeans):
    """The common models of the peer of a `context`, whose current learner `learner()` returns.

    When the peer gets models that its usable model must take up soon, it hurries the `pace`.
    """

    def __init__(
        self, context: PeerContext, pace: Pace | None, learner: Callable[[], Learner]
    ) -> None:
        super().__init__(context, pace)
        self.phase = Phase.STARTING
        self.holding = Holding(context, learner)
        self._plan = context.plan
        self._swarm = context.swarm
        self._condition = context.state.condition
        self._board = Board(context.plan, context.swarm, self._lookup)
        self._spreading = Spreading(context, self.holding)
        self._retries = Retries()
        self._joins = TokenBucket(1 / _JOIN_EVERY, _JOINS, time.monotonic())
        self._fitting: Fitting | None = None  # while the phase is FITTING
        self.round = 0  # the last that has begun
        self._renewed_in = 0  # the last of them that ends a period
        self._had_finished = False  # before a restart
        self._may_call = False  # whether the rounds have come to need common models
        self._is_renewal_due = False  # whether they wait for a look at the rows
        self._blended: _Origin | None = None  # at the last renewal
        self._quorum_awaited_since: float | None = None
        self._news = asyncio.Event()  # for `run`
        self._moved = asyncio.Event()  # for `before`

    def resume(self, t: int) -> None:
        """Note, before `run`, that round t was finished before a restart."""
        self.round = self._renewed_in = t
        self._had_finished = t >= self._plan.last
        self._may_call = t >= self._plan.rounds or t > self._plan.validated_until

    async def before(self, after: int, t: int) -> None:
        """Bring the common models up to date if they are due in round t; see `Plan.renews_sums`."""
        # Under a coordinator, a peer makes up a missed renewal after it has trained a later round.
        is_new_renewal = self._plan.periods.ends(t) and t > self._renewed_in
        if t <= self.round and not is_new_renewal:
            return
        self.round = max(self.round, t)
        if is_new_renewal:
            self._renewed_in = t
        self._joins.take(-1, time.monotonic())
        if self._plan.renews_sums(after, t) and self.phase is not Phase.ENDED:
            await self._hear_of_quorum()
            self._may_call = self._is_renewal_due = True
            self._blended = None
            self._news.set()
            began = time.monotonic()
            while self._holds_up(time.monotonic() - began):
                await wait_and_clear(self._moved, 1.0)
            self._blended = self._origin
            if t >= self._plan.last:
                self._enter(Phase.ENDED)
                self._news.set()
        await self.holding.hand_to_learner()

    def _holds_up(self, waited: float) -> bool:
        """Tell whether a renewal that has `waited` so many seconds waits further."""
        if self.phase is Phase.ENDED:
            return False
        network = self._plan.network
        edition = self.holding.edition
        has_models = edition is not None and not edition.is_partial
        if has_models and self.round < self._plan.last:
            # The others' rounds wait for this one, and the next renewal can take the result.
            is_troubled = self._fitting is not None and self._fitting.meetings > 1
            if is_troubled or waited > 2 * network.request_timeout:
                return False
        if self.phase is Phase.FITTING and self._retries.losses <= _JOINS:
            return True
        if waited > network.round_timeout:
            return False
        if self._is_renewal_due or self.phase in (Phase.ASKING, Phase.FOLLOWING):
            return True
        # A member that has restarted in the midst of the fit is soon back.
        return not has_models and time.monotonic() < self._retries.lost_at + network.request_timeout

    async def _hear_of_quorum(self) -> None:
        """Wait, once and briefly, until this peer has heard of the quorum, dead members included.
        A coordinator can lead through the first rounds faster than news of the members spreads."""
        patience = min(_QUORUM_WAIT, self._plan.network.request_timeout / 2)
        quorum = Quorum(least=1, full=self._plan.quorum, patience=patience)
        since = self._quorum_awaited_since = self._quorum_awaited_since or time.monotonic()
        while not quorum.is_met(len(self._swarm.members()) + 1, time.monotonic() - since):
            await self._swarm.changed(0.2)

    # The phases.

    async def run(self) -> None:
        """Keep the common models up to date until the last round has begun."""
        if (site := await self.holding.site()) is not None:
            await self.holding.load(site)
            if self._may_call and not self._is_renewal_due:
                self._blended = self._origin
            self._enter(Phase.ENDED if self._had_finished else Phase.RESTING)
            async with background() as start:
                start(self._watch_members(), "sums-members")
                start(self.holding.hand_over_later(), "sums-learner")
                while self.phase is not Phase.ENDED:
                    site = await self._step(site)
        self._enter(Phase.ENDED)
        await super().run()

    async def _watch_members(self) -> None:
        while True:
            await self._swarm.changed(LOOK)
            self.holding.gone_for_good()
            self._news.set()

    async def _step(self, site: Site) -> Site:
        """Do what is due, or wait for news. `site` has this peer's rows as they were at the last
        renewal or fit; return those that count from now on."""
        self._news.clear()
        if self._blended is not None and self._blended.is_outdated_by(self._origin):
            self._blended = None
            if self._pace is not None:
                self._pace.hurry_to_renewal(self.round + 1)
        if self._fitting is not None:
            return await self._fit(self._fitting, await self.holding.site() or site)
        if self._is_renewal_due:
            self._enter(Phase.ASKING)
            self._is_renewal_due = False
            self._retries.hurry(time.monotonic())
            site = await self.holding.site() or site
            await self._compare(site)
        elif self._spreading.is_due or self._due_phase(site) in (Phase.FITTING, Phase.FOLLOWING):
            await self._compare(site)
        self._enter(self._due_phase(site))
        if self.phase not in (Phase.FITTING, Phase.ENDED):
            now = time.monotonic()
            ends = {Phase.FOLLOWING: now + _FOLLOW, Phase.PAUSING: self._retries.due_at}
            end = min(now + LOOK, self._spreading.again_at, ends.get(self.phase, math.inf))
            await wait_at_most(self._news, end - now)
        return site

    def _enter(self, phase: Phase) -> None:
        """Go to a phase. Nothing follows ENDED, and a fit is not broken off."""
        if self.phase is Phase.ENDED or (self._fitting is not None and phase is not Phase.ENDED):
            return
        self.phase = phase
        if phase is Phase.FITTING:
            self._fitting = Fitting(self._context, self._board, self.holding)
            self._news.set()
        self._moved.set()

    def _due_phase(self, site: Site) -> Phase:
        """Return the phase that this peer's models and company ask for, and note what it awaits."""
        rules = self.holding.rules
        held = self.holding.edition
        has_new_rows = site.secret != self.holding.given.checksum
        if not (self._may_call and rules.needs_fit(held, site.member, has_new_rows=has_new_rows)):
            self._retries.forget_losses()
            self._condition.clear(*WAITS_FOR_FIT, Cause.FIT_FAILED)
            return Phase.RESTING
        present = self._present()
        self._retries.see(present, time.monotonic())
        if (waiting := self._wait_for_members(site, present)) is not None:
            return waiting
        self._condition.clear(*WAITS_FOR_FIT)
        if time.monotonic() < self._retries.due_at:
            return Phase.PAUSING
        return Phase.FOLLOWING if self._spreading.others_fit else Phase.FITTING

    def _wait_for_members(self, site: Site, present: frozenset[int]) -> Phase | None:
        """Return WAITING, and note why, if a fit needs others than those `present`."""
        held = self.holding.edition
        if not Quorum(LEAST_MEMBERS).is_met(len(present)):
            return self._await_three()
        if lacks_listed(self._context):
            self._condition.clear(*WAITS_FOR_FIT, Cause.FIT_FAILED)
            warn_once(
                "this device joins no fit while fewer than two of its "
                + flag("members")
                + " are present"
            )
            return Phase.WAITING
        is_untried = not present <= self._retries.futile_among
        if self._plan.epsilon and not is_untried:
            text = "no fit of the common models: it needs 3 members with epsilon left"
            return self._await(Cause.BUDGET_SPENT, text, level=logging.WARNING)
        is_newcomer = held is not None and site.member not in held.members
        has_grown = len(site.y) >= GROWN * max(self.holding.given.rows, self._retries.futile_rows)
        brings_rows = has_grown or (is_newcomer and is_untried)
        excused = present | self.holding.gone_for_good()
        if absent := self.holding.rules.awaited(held, excused, brings_rows=brings_rows):
            names = peer_names(self._context.recorder.plan, absent)
            text = f"the common models stay: a new fit waits for {names}, whose rows they hold"
            return self._await(Cause.AWAITS_CONTRIBUTORS, text, members=absent)
        return None

    def _await_three(self) -> Phase:
        held = self.holding.edition
        if held is None:
            text = f"no common trees or linear model yet: these need {LEAST_MEMBERS} devices"
        elif self.holding.rules.has_revoked_rows(held):
            text = (
                "the common models still hold a revoked member's rows; they are fitted again as "
                f"soon as {LEAST_MEMBERS} members are present"
            )
            return self._await(Cause.AWAITS_THREE, text, level=logging.WARNING)
        else:
            text = f"the fit of the common models waits until {LEAST_MEMBERS} members are present"
            if held.is_partial:
                text += "; until then they are made from its sums so far"
            else:
                text += "; until then they hold the rows of the last fit, also any removed since"
        return self._await(Cause.AWAITS_THREE, text)

    def _await(
        self, cause: Cause, text: str, *, members: tuple[int, ...] = (), level: int = logging.INFO
    ) -> Phase:
        self._condition.clear(
            Cause.FIT_FAILED, *(other for other in WAITS_FOR_FIT if other is not cause)
        )
        if self._condition.note(cause, text, members=members):
            log.log(level, "%s", text)
        return Phase.WAITING

    def _present(self) -> frozenset[int]:
        """Return the members that a fit can have now, this one included."""
        keys = self._context.credentials
        others = map(self._swarm.member, self._swarm.trusted(self._plan.horizon))
        learning = [other.record for other in others if other and not other.status.done]
        admitted = [other.index for other in learning if keys is None or keys.is_member(other.peer)]
        return frozenset([self._context.index, *admitted])

    @property
    def _origin(self) -> _Origin:
        """Whose rows and which sums the held models are of."""
        held = self.holding.edition
        if held is None:
            return _Origin()
        return _Origin(frozenset(held.members), frozenset(held.dropped), held.lacking)

    async def _compare(self, site: Site) -> None:
        self._enter(Phase.ASKING)
        models = await self._spreading.compare(site)
        if models is not None and self.phase is not Phase.ENDED:
            await self.holding.take(models)
            log.info("got the common models of %d members", len(models.common.members))
            self._news.set()

    async def _fit(self, fitting: Fitting, site: Site) -> Site:
        self._condition.clear(*WAITS_FOR_FIT)
        self._condition.note(Cause.FITTING, "the common models are being fitted")
        await self._hear_of_quorum()
        if self._plan.epsilon:  # all must go on from the same sums
            await self._compare(site)
        held = self.holding.edition
        last = max(self._spreading.last_serial, 0 if held is None else held.serial)
        is_first = not (last or self._retries.has_given) and self._plan.generation == 1
        outcome = Outcome.TAKEN
        if not self._has_paid:
            with self._context.transport.activity.working():
                outcome = await fitting.run(site, last, is_first=is_first)
        self._fitting = None
        self._enter(Phase.ASKING)
        self._board.post(Post("", {OFFER: None}))
        self._condition.clear(Cause.FITTING)
        self._spreading.again_at = now = time.monotonic()
        self._retries.end(outcome, self._present(), len(site.y), now)
        if outcome in (Outcome.LOST, Outcome.INFERIOR):
            text = (
                f"no fit of the common models with this peer; it ended after {fitting.steps} sums"
            )
            self._condition.note(Cause.FIT_FAILED, text)
            if outcome is Outcome.LOST:
                log.warning("%s, and is tried again if it is still needed", text)
        return site

    @property
    def _has_paid(self) -> bool:
        """Whether the one fit that epsilon pays for is over."""
        held = self.holding.edition
        return bool(self._plan.epsilon) and held is not None and not held.is_partial

    # What the others ask.

    async def _answer_of_fit(self, request: Collect) -> Response:
        if request.topic.startswith((OFFER, LIST)) and self._may_join():
            is_fresh = await self._is_fresh(self._swarm.index_of(request.sender))
            if is_fresh and self._may_join():
                self._joins.take(1, time.monotonic())
                self._enter(Phase.FITTING)
        return await self._board.answer(request)

    def _may_join(self) -> bool:
        is_free = self.phase not in (Phase.STARTING, Phase.FITTING, Phase.ENDED)
        is_willing = not (self._has_paid or lacks_listed(self._context))
        return is_free and is_willing and self._joins.tokens(time.monotonic()) >= 1

    async def _is_fresh(self, caller: int | None) -> bool:
        """Tell whether a member calls to a new fit. One that has slept still calls to the last, and
        would cause a needless one. A fit that has totals already has no place for this peer."""
        position = None
        with suppress(UnreachableError):
            position = None if caller is None else await self._spreading.position_of(caller)
        if position is None:
            return True
        rested = time.monotonic() - self._retries.ended_at
        return position.age is not None and position.age < rested and not position.steps

    def _lookup(self, request: Collect) -> bytes | None:
        """Answer a topic that is not on the board: see `Board`."""
        kind, *words = request.topic.split()
        fitting = self._fitting
        if self.phase is Phase.STARTING:
            raise RefusedError(Reason.NOT_YET, "starting")
        if kind == EDITION and words:
            self._spreading.hear(self._swarm.index_of(request.sender), words[0])
            self._news.set()
            age = None if fitting is None else time.monotonic() - fitting.began
            steps = 0 if fitting is None else fitting.steps
            position = Position(edition=self.holding.edition, age=age, steps=steps)
            return position.model_dump_json(exclude_defaults=True).encode()
        if fitting is not None and (kind in (OFFER, LIST) or words[:1] == [self._board.key]):
            return None
        if kind == HELD:
            return self._spreading.content()
        raise RefusedError(Reason.GONE, f"no such {kind}")
