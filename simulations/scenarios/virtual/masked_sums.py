"""The fits of the common models in virtual time.

Every sum travels to its collectors and back, as live. A member that is gone by then costs that step
and one time-out. [choice] Meetings and arithmetic take no time, and one fit runs at a time.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from operator import methodcaller
from typing import Any

from peer.learning.blend.access import at_finishing, common_of
from peer.learning.sums.common import Common, common_models
from peer.learning.sums.rows import Regrouped, Site, Sum
from peer.plan import Plan
from peer.rounds.program import resume
from peer.rounds.sums.masks import size_of
from peer.rounds.sums.roster import collectors_of, groups_of, is_enough
from simulations.populations.sums import as_told
from simulations.scenarios.virtual.deferred_training import Backlog
from simulations.scenarios.virtual.link_model import LinkModel
from simulations.scenarios.virtual.network_view import NetworkView


class VirtualSums:
    """The common models of the `peers` of a virtual federation, whose bytes it counts."""

    def __init__(
        self,
        plan: Plan,
        world: NetworkView,
        wire: LinkModel,
        backlog: Backlog,
        peers: Sequence[Any],
    ) -> None:
        self._plan, self._world, self._wire = plan, world, wire
        self._backlog, self._peers = backlog, peers
        self._newest: Common | None = None
        self._checksums: dict[int, int] = {}
        self._lives: dict[int, int] = {}  # of the members of the fit that runs
        self._waiting: list[Callable[[], None]] = []
        self._steps = 0

    def before(self, i: int, after: int, t: int, then: Callable[[], None]) -> None:
        """Call `then` once peer i has the common models that are due in round t, unless it ends."""
        if not self._plan.renews_sums(after, t) or (site := self._site(i)) is None:
            return then()
        self._waiting.append(partial(self._take, site, self._world.incarnation[i], then))
        if self._lives:
            return None
        learner = self._backlog.learning.learners[i]
        if not at_finishing(learner, methodcaller("needs_fit", site, self._newest)):
            return self._end()
        return self._begin([j for j in self._alive() if j == i or self._world.reaches(i, j)])

    def _alive(self) -> list[int]:
        return [j for j in range(self._plan.n) if self._world.alive[j]]

    def _site(self, i: int) -> Site | None:
        site: Site | None = at_finishing(self._backlog.learning.learners[i], methodcaller("site"))
        return site

    def _begin(self, members: list[int]) -> None:
        if not is_enough(len(members), len(self._alive())):
            return self._end()
        self._sites = [site for site in map(self._site, members) if site is not None]
        self._lives, self._steps = {j: self._world.incarnation[j] for j in members}, 0
        liars = [j for j in members if self._peers[j].attack is not None]
        serial = 1 if self._newest is None else self._newest.serial + 1
        self._program = common_models(
            as_told(self._sites, liars), self._plan.seed, tuple(members), serial
        )
        return self._answer(None)

    def _answer(self, answer: Sum | Regrouped | None) -> None:
        """Resume the program, and send its next sum on its way."""
        request = resume(self._program, answer)
        if isinstance(request, Common):
            self._newest = request
            self._checksums = {s.member: s.secret for s in self._sites if s.member in self._lives}
            return self._end()
        collectors = collectors_of(groups_of([*self._lives], b""), self._steps)
        awaited, arrivals = Counter(collectors.values()), iter(reversed(range(len(collectors))))

        def up(j: int) -> None:
            if j in collectors:
                self._carry(j, collectors[j], size_of(request), partial(collected, collectors[j]))
            else:
                down(j)

        def collected(j: int) -> None:
            awaited[j] -= 1
            if not awaited[j]:
                up(j)

        def down(j: int) -> None:
            for member in (k for k in collectors if collectors[k] == j) if j in awaited else ():
                self._carry(j, member, size_of(request), partial(told, member))

        def told(j: int) -> None:
            down(j)
            if not next(arrivals):
                self._stepped(request, collectors)

        for member in [j for j in collectors if j not in awaited]:
            up(member)
        return None

    def _stepped(self, totals: Sum, collectors: dict[int, int]) -> None:
        world = self._world
        gone = {j for j, life in self._lives.items() if world.incarnation[j] != life}
        gone |= {j for j in self._lives if not world.alive[j]}
        gone |= {
            j for j, own in collectors.items() if own not in gone and not world.reaches(j, own)
        }
        if not gone:
            self._steps += 1
            return self._answer(totals)
        self._lives = {j: life for j, life in self._lives.items() if j not in gone}
        if not is_enough(len(self._lives), len(self._alive())):
            return self._end()
        timeout = self._plan.network.request_timeout
        return world.clock.after(timeout, self._answer, Regrouped(tuple(self._lives)))

    def _carry(self, i: int, j: int, size: int, then: Callable[[], None]) -> None:
        self._peers[i].sent += size
        self._peers[j].received += size
        self._wire.carry(i, j, size, then)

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

        had = common_of(learner)
        holders = [j for j in common.members if j == i or world.reaches(i, j)] if common else []
        if common is None or not holders or (had is not None and had.serial >= common.serial):
            return go_on()
        self._backlog.clear()  # earlier trainings have not seen these models
        at_finishing(learner, methodcaller("take", common, self._checksums.get(i, site.secret)))
        if i in holders:
            return go_on()
        return self._carry(holders[0], i, sum(v.nbytes for v in common.tensors().values()), go_on)
