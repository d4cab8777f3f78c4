"""The common models that a live peer holds: in memory, in its state, and in its learner."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple, Self

import numpy as np

from peer.base.condition import HeldFit
from peer.learning.blend.blend import under, within
from peer.learning.learner import Learner
from peer.masking.requests import MOST_MEMBERS, Numbers
from peer.metrics import group_text
from peer.metrics.found_groups import FoundGroups
from peer.network.security.member_list import ListedCredentials
from peer.rounds.live.context import PeerContext
from peer.storage.checkpoint import keep_tensors, stored_tensors
from peer.storage.sums import HELD, PAID
from peer.tables.common.common import Common
from peer.tables.common.editions import Edition, Succession
from peer.tables.common.paid import Paid
from peer.tables.common.private import models_so_far, sums_of
from peer.tables.common.rows import Site
from peer.tables.common.site.candidates import SummedCandidates, summed_in

log = logging.getLogger(__name__)

GONE_FOR_GOOD = 7 * 86_400.0
"""[choice] Without keys nobody can be revoked. A member counts as gone after so many seconds."""


class Models(NamedTuple):
    """Some `common` models and their `edition`. A partial one comes with the sums `paid` for."""

    common: Common
    edition: Edition
    paid: Paid

    def tensors(self) -> dict[str, Numbers]:
        """Return all of it as arrays by name."""
        told = {"edition": np.frombuffer(self.edition.model_dump_json().encode(), np.uint8)}
        return told | under("common/", self.common.tensors()) | under("paid/", self.paid.tensors())

    @classmethod
    def of(cls, tensors: dict[str, Numbers], site: Site) -> Self:
        """Return the models among `tensors`, which may come from another member. Raises ValueError
        or KeyError unless they are models of the rows of a `site`."""
        common = Common.of(within("common/", tensors), site.x.shape[1], site.classes)
        edition = Edition.model_validate_json(tensors["edition"].tobytes())
        told = edition.digest, edition.serial, edition.members
        if told != (common.digest, common.serial, common.members):
            raise ValueError("common models of another edition")
        return cls(common, edition, Paid.of(within("paid/", tensors)))


class Given(NamedTuple):
    """The rows that this peer last gave to a fit: their `Site.secret`, and their number."""

    checksum: int
    rows: int

    @classmethod
    def of(cls, site: Site) -> Self:
        """Return what stands for the rows of a site."""
        return cls(site.secret, len(site.y))


class Holding:
    """The `models` of the peer of a `context`, whose current learner `learner()` returns."""

    def __init__(self, context: PeerContext, learner: Callable[[], Learner]) -> None:
        self.models: Models | None = None
        self.given = Given(0, 0)
        self.rules = Succession(is_private=bool(context.plan.epsilon), revoked_in=self._revoked_in)
        self._context = context
        self._learner = learner
        self._absent_since: dict[int, float] = {}
        self._folder = context.state.path
        self._plan = context.plan
        self._logged_place = ""
        self._learner_was_busy = asyncio.Event()

    @property
    def edition(self) -> Edition | None:
        """That of its models."""
        return None if self.models is None else self.models.edition

    async def site(self) -> Site | None:
        """Return this peer's present rows; None if its data get no common models."""
        candidates = self._candidates
        return None if candidates is None else await asyncio.to_thread(candidates.site)

    async def load(self, site: Site) -> None:
        """Take up what the state has, also the sums of a private fit that a crash broke off."""
        self.given = Given.of(site)
        since = None
        stored = await asyncio.to_thread(stored_tensors, self._folder / HELD, self._plan.digest)
        with suppress(ValueError, KeyError):
            self.models = Models.of(stored, site)
            self.given = Given(*stored["given"].tolist())
            since = stored["since"].item()
        candidates = self._candidates
        if self.models is None and candidates and (common := candidates.common):
            # The file is missing or damaged, and the checkpoint has a copy of the models.
            self.models = self.described(common)
            self.given = self.given._replace(checksum=candidates.progress.checksum)
        self._show(since)
        await self.hand_to_learner()
        stored = await asyncio.to_thread(stored_tensors, self._folder / PAID, self._plan.digest)
        await self.salvage(site, Paid.of(stored))

    def described(self, common: Common, asked: Collection[int] = (), **history: object) -> Models:
        """Return models with their edition. `asked` are the members that gave to any sum."""
        dropped = sorted(set(asked).difference(common.members))[
            : MOST_MEMBERS - len(common.members)
        ]
        known = self._ids()
        ids = {index: known[index] for index in (*common.members, *dropped) if index in known}
        return Models(common, Edition.of(common, dropped=dropped, ids=ids, **history), Paid())

    def described_by(self, common: Common, site: Site, paid: Paid, *, is_partial: bool) -> Models:
        """Return private models with their edition, which follows from the sums `paid` for."""
        asked = {member for one in paid.opened for member in one.members}
        lacking = max(0, sums_of(site) - len(paid.opened))
        models = self.described(common, asked, lacking=lacking, is_partial=is_partial)
        return models._replace(paid=paid) if is_partial else models

    def paid_so_far(self) -> Paid:
        """Return the sums that a private fit goes on from, which stores each further one."""

        def keep(paid: Paid) -> None:
            keep_tensors(self._folder / PAID, paid.tensors(), self._plan.digest)

        return Paid([] if self.models is None else list(self.models.paid.sums), keep)

    async def salvage(self, site: Site, paid: Paid) -> None:
        """Hold the models of a private fit that broke off, unless those held have as many sums."""
        # Members differ in how many sums they saw lost at the end, and must go on from the same.
        while paid.sums and paid.sums[-1].opened is None:
            paid.sums.pop()
        if paid.sums:
            common = await asyncio.to_thread(models_so_far, self._plan, site, paid)
            models = self.described_by(
                common, site, paid, is_partial=len(paid.sums) < sums_of(site)
            )
            if self.prefers(models.edition):
                await self.take(models)

    def gone_for_good(self) -> set[int]:
        """Look who is absent, and return the contributors that fits no longer wait for."""
        if self.edition is None or self._context.credentials is not None:
            return set()
        now = time.monotonic()
        present = self._context.swarm.known(self._plan.horizon)
        absent = set(self.edition.contributors).difference(present, [self._context.index])
        self._absent_since = {index: self._absent_since.get(index, now) for index in absent}
        return {index for index in absent if now > self._absent_since[index] + GONE_FOR_GOOD}

    def as_successor(self, fitted: Models) -> Models | None:
        """Return the models of this peer's own fit as they follow the held ones, if they may."""
        if (held := self.edition) is None:
            return fitted
        edition = fitted.edition.without(self.gone_for_good())
        if not self.rules.may_replace(edition, held):
            return None
        return fitted._replace(edition=edition.without((*held.given_up, *held.weighty)))

    def prefers(self, other: Edition) -> bool:
        """Tell whether this peer would rather hold the models of another edition."""
        held = self.edition
        return held is None or self.rules.best([held, other]).name != held.name

    async def take(self, models: Models, given: Given | None = None) -> None:
        """Hold other models from now on, to whose fit this peer may have `given` its rows."""
        self.models = models
        self.given = given or self.given
        since = time.time()
        self._show(since)
        tensors = models.tensors() | {"given": np.array(self.given), "since": np.array([since])}
        await asyncio.to_thread(keep_tensors, self._folder / HELD, tensors, self._plan.digest)
        (self._folder / PAID).unlink(missing_ok=True)
        try:
            async with asyncio.timeout(self._plan.network.request_timeout):
                await self.hand_to_learner()
        except TimeoutError:  # training that hangs must not keep this peer in a fit
            self._learner_was_busy.set()

    async def hand_over_later(self) -> None:
        """Give the learner the models that it was too busy for, once it is free; never returns."""
        while True:
            await self._learner_was_busy.wait()
            self._learner_was_busy.clear()
            await self.hand_to_learner()

    async def hand_to_learner(self) -> None:
        """Let the learner's next blend use the models. New rows bring another learner."""
        candidates = self._candidates
        if self.models is None or candidates is None:
            return
        in_use = candidates.common
        if in_use is None or in_use.digest != self.models.common.digest:
            await self._context.in_worker(candidates.take, self.models.common, self.given.checksum)
        self._show_place(candidates)

    @property
    def _candidates(self) -> SummedCandidates | None:
        return summed_in(self._learner())

    def _show(self, since: float | None) -> None:
        condition = self._context.state.condition
        if self.models is None:
            condition.fit = None
            return
        edition = self.models.edition
        grouping = self.models.common.grouping
        condition.fit = HeldFit(
            edition.serial,
            edition.contributors,
            since,
            edition.is_partial,
            edition.dropped,
            grouping=None if grouping is None else grouping.model_dump_json(),
        )

    def _show_place(self, candidates: SummedCandidates) -> None:
        """Put the site's place among the groups into its condition, and any news into the log."""
        context = self._context
        fit = context.state.condition.fit
        common = candidates.common
        if fit is None or common is None or common.grouping is None:
            return
        place = candidates.progress.place
        if place is None or common.serial != fit.serial:  # newer models have come meanwhile
            return
        context.state.condition.fit = replace(fit, place=place.model_dump_json())
        found = FoundGroups(common.grouping, {context.index: place})
        of_site = group_text.site_lines(context.recorder.plan, found, context.index)
        text = " ".join([group_text.answer_line(common.grouping), *of_site])
        if text != self._logged_place:
            self._logged_place = text
            log.log(logging.WARNING if place.is_like_nobody else logging.INFO, "%s", text)

    def _ids(self) -> Mapping[int, str]:
        """Return the peer ids that the indices have now."""
        swarm = self._context.swarm
        known = {
            member.record.index: member.record.peer for member in (*swarm.members(), swarm.own)
        }
        if isinstance(keys := self._context.credentials, ListedCredentials):
            known |= {device.index: device.card.peer for device in keys.members.devices}
        return known

    def _revoked_in(self, edition: Edition) -> list[int]:
        """Return the revoked contributors. They are known by their ids, because the swarm forgets
        a revoked peer, and its index may go to another one."""
        keys = self._context.credentials
        if keys is None:
            return []
        if not isinstance(keys, ListedCredentials):
            return [index for index, peer in edition.ids.items() if not keys.is_member(peer)]
        # An index that is not listed belongs to a newcomer of whom this peer has yet to hear.
        listed = {device.index: device.card.peer for device in keys.members.devices}
        return [
            index
            for index in edition.contributors
            if index in listed and not keys.is_member(edition.ids.get(index, listed[index]))
        ]
