"""A live peer's part in one fit of the common models."""

from __future__ import annotations

import logging
import secrets
import time
from enum import Enum, auto

from peer.learning.training.budget import SharedBudget
from peer.masking.live.board import Board
from peer.masking.live.company import LiveCompany, answered
from peer.masking.requests import Program
from peer.masking.session import OFFER, Post, Read
from peer.metrics.formatting import human_bytes
from peer.rounds.live.context import PeerContext
from peer.tables.common.common import Common
from peer.tables.common.groups.choices import ForgedChoiceError
from peer.tables.common.live.holding import Given, Holding
from peer.tables.common.rows import Site
from peer.tables.common.site.summed import common_program

log = logging.getLogger("peer.tables.common.live.service")

_TOLD_EVERY = 15.0
"""Seconds between two lines on a long fit."""


class Outcome(Enum):
    """How a fit has ended for this peer."""

    TAKEN = auto()
    INFERIOR = auto()  # its models lack rows that the held ones have
    LOST = auto()  # too few took part, or the others went on without this peer
    UNPAID = auto()  # too few have any epsilon left


class Fitting:
    """One fit on a `board`, whose result goes to the `holding`.

    Attributes:
        began: its monotonic time. steps: its totals so far.
        meetings: more than one show that a member has dropped out.
    """

    def __init__(self, context: PeerContext, board: Board, holding: Holding) -> None:
        self.began = time.monotonic()
        self.steps = 0
        self.meetings = 0
        self._context = context
        self._board = board
        self._holding = holding
        self._founders: tuple[int, ...] = ()  # the members of its first sum
        self._told_at = self.began

    async def run(self, site: Site, last_serial: int, *, is_first: bool) -> Outcome:
        """Give the rows of a `site` to the fit after number `last_serial`.

        Only one that `is_first` is repeatable. If a later one drew the same rows, the difference of
        two totals would be exactly the new rows of another member.
        """
        plan = self._context.plan
        holding = self._holding
        drawn = site if is_first else site._replace(secret=secrets.randbits(63))
        budget = self._context.budget
        budgets = {site.member: budget} if isinstance(budget, SharedBudget) else {}
        paid = holding.paid_so_far()
        company = LiveCompany(self._context)
        session = company.session(
            site.member,
            last_serial % (2**31 - 1) + 1,
            resumes=paid.digest,
            laggards=lambda: self._board.laggards,
        )

        def begin(members: tuple[int, ...], serial: int) -> Program[Common | Outcome]:
            self._founders = members
            try:
                common = yield from common_program(
                    plan, [drawn], budgets, members, serial, meeting=session.meeting, paid=paid
                )
            except ForgedChoiceError as error:
                log.warning("this device leaves the fit: %s", error)
                return Outcome.LOST
            return common or Outcome.UNPAID

        log.info("meeting the other members to fit the common models (trees and a linear model)")
        sent_before = self._board.sent
        common = await answered(
            session.run(begin), self._board, company, lambda step: self._watch(step, session.steps)
        )
        if not isinstance(common, Common):
            await holding.salvage(site, paid)
            return common or Outcome.LOST
        if budgets:
            models = holding.described_by(common, site, paid, is_partial=False)
        else:
            models = holding.described(common, self._founders)
        if (successor := holding.as_successor(models)) is None:
            log.info("the common models stay: a new fit lacks rows of members that are absent")
            return Outcome.INFERIOR
        await holding.take(successor, Given.of(site))
        log.info(
            "fitted the common models among %d members, in %d masked sums; %s sent",
            len(common.members), session.steps, human_bytes(self._board.sent - sent_before),
        )  # fmt: skip
        for spent in budgets.values():
            log.info("%.2f of epsilon = %g is spent", spent.epsilon, plan.epsilon)
        return Outcome.TAKEN

    def _watch(self, request: Post | Read, steps: int) -> None:
        self.steps = steps
        if isinstance(request, Post) and request.contents.get(OFFER):
            self.meetings += 1
            if steps:
                log.info("a sum of the fit was lost; the members meet again")
        if time.monotonic() > self._told_at + _TOLD_EVERY:
            log.info("fitting the common models: %d sums so far", steps)
            self._told_at = time.monotonic()
