"""How a live peer comes by its common models: it fetches them, or fits them with the others.

A fit needs only the rows, so it runs beside the rounds. The first member that needs one asks for
the list, and thereby wakes all others, wherever they are in their rounds.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Callable
from functools import partial

import safetensors.numpy
from safetensors import SafetensorError

from peer.base.logs import warn_once
from peer.errors import RefusedError
from peer.learning.blend.access import at_finishing
from peer.learning.blend.finishing import Finishing
from peer.learning.blend.summed import common_program
from peer.learning.learner import Learner
from peer.learning.sums.common import LARGEST, Common
from peer.learning.sums.rows import Site
from peer.learning.training.budget import SharedBudget
from peer.metrics.formatting import human_bytes
from peer.network.security.member_list import ListedCredentials
from peer.network.security.offences import Offence
from peer.network.wire.messages import Collect, Reason, Response
from peer.plan.tables.common import LEAST_MEMBERS
from peer.rounds.live.board import Board
from peer.rounds.live.company import LiveCompany, answered, lacks_listed
from peer.rounds.live.context import PeerContext
from peer.rounds.live.means import LiveMeans
from peer.rounds.sums.session import LIST, OFFER, Post, Read

log = logging.getLogger(__name__)

COMMON = "common"
_ASKED = 3
"""[choice] Members that are asked for newer common models."""
_QUORUM_WAIT = 10.0
"""[choice] Seconds for which a peer waits at most to hear of the quorum."""
_TOLD_EVERY = 15.0
"""Seconds between two lines on a long fit."""


class LiveSums:
    """The common models of the peer of a `context`, whose current learner `learner()` returns.
    `means` answers for the sums of the rounds, where the plan has any."""

    def __init__(
        self, context: PeerContext, learner: Callable[[], Learner], means: LiveMeans | None = None
    ) -> None:
        self._context, self._learner, self._means = context, learner, means
        self._plan, self._swarm = context.plan, context.swarm
        self._board = Board(context.plan, context.swarm, self._lookup)
        self._woken, self._idle = asyncio.Event(), asyncio.Event()
        self._idle.set()
        self._newest: tuple[Common, int] | None = None
        self._round, self._may_join, self._has_fitted = 0, True, False
        self._givers: dict[int, str] = {}
        self._warned_of = 0
        self._quorum_deadline: float | None = None

    def serve(self) -> None:
        """Answer the other members from now on."""
        self._context.transport.router.add(Collect, self._answer)

    async def _answer(self, request: Collect) -> Response:
        if request.mean is not None and self._means is not None:
            return await self._means.answer(request)
        return await self._board.answer(request)

    async def run(self) -> None:
        """Take part in a fit whenever this peer or another one needs it; never returns."""
        while True:
            await self._woken.wait()
            try:
                await self._fit()
            finally:
                # [choice] A member joins one fit a round, so that nobody makes it fit forever.
                self._may_join = False
                self._woken.clear()
                self._idle.set()
                self._board.post(Post("", {OFFER: None}))

    async def before(self, after: int, t: int) -> None:
        """Bring the common models up to date if they are due in round t; see `Plan.renews_sums`."""
        is_new, self._round = t > self._round, t
        self._may_join |= is_new
        self._note_givers()
        if not is_new or not self._plan.renews_sums(after, t) or (own := self._finishing) is None:
            return
        if (site := await self._context.in_worker(own.site)) is None:
            return
        await self._hear_of_quorum()
        await self._idle.wait()
        await self._fetch(site)
        await self._idle.wait()
        if own.needs_fit(site, self._common) or self._has_revoked_rows():
            if len(self._swarm.trusted(self._plan.horizon)) + 1 >= LEAST_MEMBERS:
                self._wake()
                await self._idle.wait()
                await self._fetch(site)
            elif self._common is None:
                log.info(
                    "no common trees or linear model yet: these need %d devices", LEAST_MEMBERS
                )
            elif self._has_revoked_rows() and self._warned_of != self._common.serial:
                self._warned_of = self._common.serial
                log.warning(
                    "the common models still hold a revoked member's rows; they are fitted again "
                    "as soon as %d members are present", LEAST_MEMBERS,
                )  # fmt: skip
        if self._newest is not None:
            newest, self._newest = self._newest, None
            own.progress.common = newest[0]  # others may ask for it at any moment
            self._givers.clear()
            self._note_givers()
            await self._context.in_worker(own.take, *newest)
        self._may_join &= t < self._plan.last

    async def _hear_of_quorum(self) -> None:
        """Wait, once and briefly, until this peer has heard of the quorum, dead members included.
        A coordinator can lead through the first rounds faster than news of the members spreads."""
        now = asyncio.get_running_loop().time
        patience = min(_QUORUM_WAIT, self._plan.network.request_timeout / 2)
        end = self._quorum_deadline = self._quorum_deadline or now() + patience
        while len(self._swarm.members()) + 1 < self._plan.quorum and now() < end:
            await self._swarm.changed(0.2)

    @property
    def _finishing(self) -> Finishing | None:
        return at_finishing(self._learner(), lambda own: own)

    @property
    def _common(self) -> Common | None:
        if self._newest is not None:
            return self._newest[0]
        return None if (own := self._finishing) is None else own.progress.common

    def _note_givers(self) -> None:
        """Note the ids of the peers whose rows the common models in use have. The swarm forgets a
        revoked peer, and its index may go to another one."""
        if (own := self._finishing) is None or (common := own.progress.common) is None:
            return
        keys = self._context.credentials
        listed = keys.members.devices if isinstance(keys, ListedCredentials) else ()
        known = {member.record.index: member.record.peer for member in self._swarm.members()}
        known |= {device.index: device.card.peer for device in listed}
        self._givers = {i: known[i] for i in common.members if i in known} | self._givers

    def _has_revoked_rows(self) -> bool:
        """Tell whether the common models in use have a revoked member's rows, and no others have
        come. [choice] The rows of a member that is merely absent still serve the others."""
        if self._newest is not None or (keys := self._context.credentials) is None:
            return False
        return not all(map(keys.is_member, self._givers.values()))

    def _wake(self) -> None:
        self._idle.clear()
        self._woken.set()

    def _lookup(self, request: Collect) -> bytes | None:
        """Answer a topic that is not on the board: see `Board`."""
        kind, *words = request.topic.split()
        is_fitting = not self._idle.is_set()
        if kind == COMMON and words:
            if is_fitting:
                return None
            if (common := self._common) is not None and common.serial > int(words[0], 16):
                return safetensors.numpy.save(common.tensors())
        elif kind in (OFFER, LIST) and (is_fitting or self._may_join):
            self._wake()
            return None
        elif words[:1] == [self._board.key]:
            return None
        raise RefusedError(Reason.GONE, f"no such {kind}")

    async def _fetch(self, site: Site) -> None:
        """Ask a few members for newer common models, and wait for a fit that they are in."""
        others = sorted(
            self._swarm.trusted(self._plan.horizon), key=lambda other: (other < site.member, other)
        )
        turns = round(self._plan.network.round_timeout / self._plan.network.request_timeout) or 1
        for member in others[:_ASKED]:
            serial = 0 if self._common is None else self._common.serial
            read = Read({member: f"{COMMON} {serial:x}"}, LARGEST, turns)
            content = (await self._board.read(read)).get(member)
            await self._idle.wait()  # the answer may be of a fit that this peer is just finishing
            if self._newest is not None:
                return
            if not content:
                continue
            try:
                common = Common.of(safetensors.numpy.load(content), site.x.shape[1], site.classes)
            except (SafetensorError, ValueError, KeyError, TypeError):
                self._swarm.misbehaved(member, "common models that fit nothing", Offence.MALFORMED)
                continue
            log.info("got the common models of %d members", len(common.members))
            self._newest = common, site.secret
            return

    async def _fit(self) -> None:
        own, loop = self._finishing, asyncio.get_running_loop()
        if own is None or (site := await asyncio.to_thread(own.site)) is None:
            return
        await self._hear_of_quorum()
        if lacks_listed(self._context):
            warn_once("this device joins no fit while fewer than two of its --members are present")
            return
        last = 0 if self._common is None else self._common.serial
        company = LiveCompany(self._context)
        session = company.session(
            site.member, last % (2**31 - 1) + 1, counts_inputs=not self._plan.epsilon
        )
        # Only a first fit is repeatable. If a later one drew the same rows, the difference of two
        # totals would be exactly the new rows of another member.
        is_first = not (last or self._has_fitted) and self._plan.generation == 1
        self._has_fitted = True
        drawn = site if is_first else site._replace(secret=secrets.randbits(63))
        budget = self._context.budget
        budgets = {site.member: budget} if isinstance(budget, SharedBudget) else {}
        steps = session.run(
            partial(common_program, self._plan, [drawn], budgets, meeting=session.meeting)
        )
        sent, told = self._board.sent, loop.time()
        log.info("meeting the other members to fit the common models (trees and a linear model)")

        def watch(request: Post | Read) -> None:
            nonlocal told
            if isinstance(request, Post) and request.contents.get(OFFER) and session.steps:
                log.info("a sum of the fit was lost; the members meet again")
            if loop.time() > told + _TOLD_EVERY:
                log.info("fitting the common models: %d sums so far", session.steps)
                told = loop.time()

        if (common := await answered(steps, self._board, company, watch)) is None:
            log.warning(
                "no fit of the common models with this peer; it ended after %d sums; it needs 3 "
                "members%s, of which none waits for absent --members",
                session.steps, " with epsilon left" * bool(budgets),
            )  # fmt: skip
            return
        self._newest = common, site.secret
        log.info(
            "fitted the common models among %d members, in %d masked sums; %s sent",
            len(common.members), session.steps, human_bytes(self._board.sent - sent),
        )  # fmt: skip
        if not (session.meeting.counts_inputs or budgets or site.pretrained):
            log.warning(
                "a member runs release 0.4.0, so this fit could not hide the categories and gaps "
                "that only one or two sites have; upgrade all devices"
            )
        for paid in budgets.values():
            log.info("%.2f of epsilon = %g is spent", paid.epsilon, self._plan.epsilon)
