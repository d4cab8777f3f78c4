"""The fits of the common models in virtual time.

A member that is gone during a sum costs that step and one time-out. [choice] Meetings and
arithmetic take no time, and one fit runs at a time.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from peer.masking.masks import size_of
from peer.masking.requests import Regrouped, Sum
from peer.masking.roster import is_enough
from peer.plan import Plan
from peer.rounds.program import resume
from peer.tables.common.common import Common
from peer.tables.common.editions import Edition, Succession
from peer.tables.common.rows import Site
from peer.tables.common.site.candidates import summed_in
from peer.tables.common.site.summed import common_program
from simulations.populations.common_fit import as_told, budgets_of, give_common, site_at
from simulations.scenarios.virtual.deferred_training import Backlog
from simulations.scenarios.virtual.masked_sums import VirtualSums
from simulations.scenarios.virtual.network_view import NetworkView


class VirtualFits:
    """The common models of the `peers` of a virtual federation, fitted by its `sums`."""

    def __init__(
        self,
        plan: Plan,
        world: NetworkView,
        sums: VirtualSums,
        backlog: Backlog,
        peers: Sequence[Any],
    ) -> None:
        self._plan, self._world, self._sums = plan, world, sums
        self._backlog, self._peers = backlog, peers
        self._newest: Common | None = None
        self._rules = Succession(is_private=bool(plan.epsilon))
        self._checksums: dict[int, int] = {}
        self._lives: dict[int, int] = {}  # of the members of the fit that runs
        self._waiting: list[Callable[[], None]] = []
        self._steps, self._budgets = 0, budgets_of(plan)

    def renew(self, i: int, then: Callable[[], None]) -> None:
        """Call `then` once peer i has the common models that are due now, unless it ends."""
        if (site := self._site(i)) is None:
            return then()
        self._waiting.append(partial(self._take, site, self._world.incarnation[i], then))
        if self._lives:
            return None
        held = self._edition
        present = [j for j in self._alive() if j == i or self._world.reaches(i, j)]
        has_new_rows = self._checksums.get(i) != site.secret
        is_needed = self._rules.needs_fit(held, i, has_new_rows=has_new_rows)
        if not is_needed or self._rules.awaited(
            held, present, brings_rows=i not in self._checksums
        ):
            return self._end()
        return self._begin(present)

    @property
    def _edition(self) -> Edition | None:
        return None if self._newest is None else Edition.of(self._newest)

    def _alive(self) -> list[int]:
        return [j for j in range(self._plan.n) if self._world.alive[j]]

    def _site(self, i: int) -> Site | None:
        return site_at(self._backlog.learning.learners[i])

    def _begin(self, members: list[int]) -> None:
        if not is_enough(len(members), len(self._alive())):
            return self._end()
        self._sites = [site for site in map(self._site, members) if site is not None]
        self._lives, self._steps = {j: self._world.incarnation[j] for j in members}, 0
        liars = [j for j in members if self._peers[j].attack is not None]
        serial = 1 if self._newest is None else self._newest.serial + 1
        self._program = common_program(
            self._plan, as_told(self._sites, liars), self._budgets, tuple(members), serial
        )
        return self._answer(None)

    def _answer(self, answer: Sum | Regrouped | None) -> None:
        """Resume the program, and send its next sum on its way."""
        request = resume(self._program, answer)
        held = self._edition
        if isinstance(request, Common) and (
            held is None or self._rules.may_replace(Edition.of(request), held)
        ):
            self._newest = request
            self._checksums = {s.member: s.secret for s in self._sites if s.member in self._lives}
        if not isinstance(request, Sum):
            return self._end()
        then = partial(self._stepped, request)
        return self._sums.travel(self._lives, self._steps, size_of(request), then)

    def _stepped(self, totals: Sum, gone: set[int]) -> None:
        if not gone:
            self._steps += 1
            return self._answer(totals)
        self._lives = {j: life for j, life in self._lives.items() if j not in gone}
        if not is_enough(len(self._lives), len(self._alive())):
            return self._end()
        timeout = self._plan.network.request_timeout
        return self._world.clock.after(timeout, self._answer, Regrouped(tuple(self._lives)))

    def _end(self) -> None:
        waiting, self._waiting, self._lives = self._waiting, [], {}
        for go_on in waiting:
            go_on()

    def _take(self, site: Site, life: int, then: Callable[[], None]) -> None:
        """Give a peer the newest models. One that was no member fetches them from one that was."""
        i, common, world = site.member, self._newest, self._world
        learner = self._backlog.learning.learners[i]

        def go_on() -> None:
            if world.alive[i] and world.incarnation[i] == life:
                then()

        candidates = summed_in(learner)
        had = None if candidates is None else candidates.common
        holders = [j for j in common.members if j == i or world.reaches(i, j)] if common else []
        if common is None or not holders or (had is not None and had.serial >= common.serial):
            return go_on()
        self._backlog.clear()  # earlier trainings have not seen these models
        spent = self._budgets[i].epsilon if self._budgets else 0.0
        checksum = self._checksums.get(i, site.secret)
        give_common(learner, common, checksum, spent)
        if i in holders:
            return go_on()
        return self._sums.carry(
            holders[0], i, sum(v.nbytes for v in common.tensors().values()), go_on
        )
