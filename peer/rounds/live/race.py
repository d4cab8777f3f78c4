"""The live driver of `peer.rounds.race`: a peer asks the jurors for their errors, and answers.

A peer that comes later takes the recipe that the others have. One that has raced compares its
result with the jurors' in the end, since peers that know other members may have summed differently.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from typing import Any

from peer.base.condition import Cause
from peer.base.recipe import Chosen, Recipe, most_common
from peer.base.tasks import background, wait_at_most
from peer.errors import ProtocolError, RefusedError, UnreachableError
from peer.learning import race as site
from peer.learning.learner import Learner
from peer.network.security.offences import Offence
from peer.network.wire.conditions import ToldChoice
from peer.network.wire.fields import Reason
from peer.network.wire.messages import AskRace, RaceResult
from peer.plan import Plan
from peer.plan.recipes import ladders, leaves_rate_open
from peer.rounds import race, waiting
from peer.rounds.addends import Of
from peer.rounds.live.context import PeerContext
from peer.rounds.live.service import Service
from peer.rounds.live.snapshots import PATIENCE
from peer.rounds.program import AddUp, resume
from peer.rounds.race import Errors, Heat

log = logging.getLogger(__name__)

_PAUSE = 0.2
"""Seconds until a peer that could not answer is asked again."""

InWorker = Callable[..., Awaitable[Any]]
"""Runs a function with its arguments off the event loop."""


async def race_alone(learner: Learner, in_worker: InWorker) -> None:
    """Give a learner the recipe that its own validation samples choose, if it needs one."""
    if (entrant := site.entrant_of(learner)) is None:
        return
    steps = race.race(entrant.plan)
    step = resume(steps)
    while isinstance(step, Heat):
        step = resume(steps, await _own_errors(learner, step, in_worker))
    site.choose(learner, step)


async def _own_errors(learner: Learner, heat: Heat, in_worker: InWorker) -> Errors | None:
    """Return a site's errors in a heat; None without validation samples. A stop need not wait for
    more than one recipe."""
    if (entrant := site.entrant_of(learner)) is None or not entrant.samples:
        return None
    values = [await in_worker(site.error_of, learner, one, heat.rounds) for one in heat.recipes]
    return Errors(tuple(values), entrant.samples)


class LiveRace:
    """Gives the peer of a `context` its recipe."""

    def __init__(self, context: PeerContext, in_worker: InWorker) -> None:
        self._context, self._in_worker = context, in_worker
        self._plan, self._swarm = context.plan, context.swarm
        self._chosen: Chosen | None = None
        entrant = site.entrant_of(context.learner)
        self._is_over = entrant is None
        of_optimisers = [] if entrant is None else ladders(entrant.plan)
        self._allowed = {recipe for ladder in of_optimisers for recipe in ladder}
        self._given: dict[int | None, tuple[Heat, Errors | None]] = {}
        self._moved = asyncio.Event()
        self._overdue: set[int] = set()

    def serve(self) -> None:
        """Answer the other peers from now on."""
        self._context.transport.router.add(AskRace, self._answer)

    def resume(self, learner: Learner) -> None:
        """Take up the recipe that a learner has from its checkpoint, unless an edit of the plan
        has ruled it out."""
        entrant = site.entrant_of(learner)
        if entrant is not None and entrant.chosen and entrant.chosen.recipe in self._allowed:
            self._settle(entrant.chosen)

    async def run(self, learner: Learner, service: Service, t: int) -> None:
        """Return once the learner has its recipe, if it needs one. Its next round is t.

        Raises UserError if the user's code fails.
        """
        if self._is_over or (entrant := site.entrant_of(learner)) is None:
            return
        condition = self._context.state.condition
        try:
            await self._meet_the_others()
            chosen = await self._of_earlier_members()
            if chosen is None:
                condition.note(Cause.RACING, "choosing the optimiser and its rate")
                log.info("choosing the optimiser and its rate on validation samples")
                chosen = await self._raced(learner, entrant.plan, service, t)
        finally:
            condition.clear(Cause.RACING)
        site.choose(learner, chosen)
        self._settle(chosen)
        log.info("training by %s", chosen)

    def _settle(self, chosen: Chosen) -> None:
        self._chosen, self._is_over = chosen, True
        # After an edit of the rate, only the model alone still trains by it.
        self._context.state.condition.training = chosen if leaves_rate_open(self._plan) else None
        self._wake()

    def _wake(self) -> None:
        self._moved.set()
        self._moved = asyncio.Event()

    # Asking

    def _others(self) -> list[int]:
        if race.chooses_alone(self._plan):
            return []
        present = self._swarm.trusted(max(1, self._plan.horizon - 1))
        return [index for index in present if index not in self._overdue]

    def _jury(self) -> list[int]:
        return race.jury(self._plan, [self._context.index, *self._others()])

    async def _meet_the_others(self) -> None:
        """Wait a moment for the plan's quorum. A coordinator may have heard of it before this peer,
        or may reach devices that do not reach each other."""
        if not self._plan.traits.is_central:
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(self._plan.network.request_timeout):
                while len(self._others()) + 1 < self._plan.quorum:
                    await self._swarm.changed(_PAUSE)

    async def _of_earlier_members(self) -> Chosen | None:
        """Return the recipe of the members that have begun their rounds, if any has one."""
        members = ((index, self._swarm.member(index)) for index in self._others())
        begun = [index for index, member in members if member and member.status.reached]
        results = await self._gather(race.jury(self._plan, begun), AskRace(heat=None, wait=0))
        # A single liar must not spare the founders their race.
        return self._agreed(results, least=1 if 2 * len(begun) >= len(self._others()) else 2)

    async def _raced(self, learner: Learner, plan: Plan, service: Service, t: int) -> Chosen:
        steps = race.race(plan)
        step = resume(steps)
        is_alone = race.chooses_alone(self._plan)
        while isinstance(step, Heat):
            began = time.monotonic()
            is_juror = is_alone or self._context.index in self._jury()
            own_errors = await _own_errors(learner, step, self._in_worker) if is_juror else None
            errors = own_errors
            if self._plan.by_sums and not is_alone:
                mean = await service.add_up(AddUp(t, step.of), race.part_of(step, own_errors))
                errors = race.errors_in(mean)
            elif not is_alone:
                self._given[step.of] = step, own_errors
                self._wake()
                results = await self._of_jurors(step.of, began)
                if (chosen := self._agreed(results, least=2)) is not None:
                    return chosen
                errors = self._summed(step, own_errors, results)
            if errors is None:
                is_alone = True
                errors = own_errors or await _own_errors(learner, step, self._in_worker)
            step = resume(steps, errors)
        return await self._confirmed(step)

    async def _confirmed(self, own: Chosen) -> Chosen:
        """Return what most of the jurors and this peer have found."""
        self._chosen = own
        self._wake()
        results = await self._of_jurors(None, time.monotonic())
        common = most_common([own, *self._choices_in(results)])
        return own if common is None else common[0]

    def _choices_in(self, results: dict[int, RaceResult]) -> list[Chosen]:
        """Return what some peers have chosen, as far as this one's plan allows it."""
        choices = (result.chosen.as_chosen() for result in results.values() if result.chosen)
        return [chosen for chosen in choices if chosen.recipe in self._allowed and chosen.sites]

    def _agreed(self, results: dict[int, RaceResult], *, least: int) -> Chosen | None:
        """Return the recipe that most of some peers have chosen, if they are at `least` so many."""
        common = most_common(self._choices_in(results))
        return common[0] if common is not None and common[1] >= least else None

    def _summed(
        self, heat: Heat, own: Errors | None, results: dict[int, RaceResult]
    ) -> Errors | None:
        """Return the sum over the jurors that have run the same heat."""
        given = {
            index: Errors(tuple(result.errors.values()), min(result.samples, site.MOST_SAMPLES))
            for index, result in results.items()
            if [*result.errors] == [*map(_name, heat.recipes)] and result.samples
        }
        if own is not None and self._context.index in self._jury():
            given[self._context.index] = own
        return race.summed([given[index] for index in sorted(given)])

    async def _of_jurors(self, heat: Of | None, began: float) -> dict[int, RaceResult]:
        """Return the other jurors' results of a heat that this peer `began` at a monotonic time, or
        their choices."""
        others = [index for index in self._jury() if index != self._context.index]
        wait = min(PATIENCE, self._plan.network.request_timeout / 2)
        return await self._gather(others, AskRace(heat=_number(heat), wait=wait), began)

    async def _gather(
        self, peers: Collection[int], request: AskRace, began: float | None = None
    ) -> dict[int, RaceResult]:
        """Return the answers by peer. Once half of all are ready, the rest get as long as a round
        would wait for them. Those that have not answered by then are not asked again."""
        network = self._plan.network
        results: dict[int, RaceResult] = {}

        async def ask(index: int) -> None:
            if (result := await self._result_of(index, request)) is not None:
                results[index] = result

        async with background() as start:
            tasks = {start(ask(index), f"race-{index}"): index for index in peers}
            waiting_for = set(tasks)
            with suppress(TimeoutError):
                async with asyncio.timeout(race.JURORS * network.round_timeout):
                    while 2 * len(waiting_for) > len(peers) + 1:
                        _, waiting_for = await asyncio.wait(
                            waiting_for, return_when=asyncio.FIRST_COMPLETED
                        )
            if waiting_for:
                _, waiting_for = await asyncio.wait(waiting_for, timeout=self._patience(began))
        for index in sorted(tasks[task] for task in waiting_for):
            log.info("the choice of the training goes on without %s", self._plan.name_of(index))
            self._overdue.add(index)
        return results

    def _patience(self, began: float | None) -> float:
        if began is None:
            return self._plan.network.request_timeout
        took = time.monotonic() - began
        if self._plan.pace:
            return waiting.patience(self._plan, took, is_hurried=True)
        return max(self._plan.network.round_timeout, took)

    async def _result_of(self, index: int, request: AskRace) -> RaceResult | None:
        """Ask a peer until it answers. Return None if it is gone, or has nothing to say."""
        swarm = self._swarm
        while index in self._others() and (member := swarm.member(index)) is not None:
            address = member.record.control
            try:
                result, _ = await self._context.transport.request(
                    address,
                    request,
                    timeout=self._plan.network.request_timeout,
                    of=member.record.peer,
                )
            except ProtocolError as error:
                swarm.misbehaved(index, str(error), Offence.MALFORMED)
                return None
            except RefusedError as refusal:
                if refusal.reason not in (Reason.NOT_YET, Reason.BUSY):
                    return None
            except UnreachableError as error:
                swarm.unreachable(index, address, error)
            else:
                return result
            await asyncio.sleep(_PAUSE)
        return None

    # Answering

    async def _answer(self, request: AskRace) -> RaceResult:
        deadline = time.monotonic() + min(request.wait, PATIENCE)
        while request.wait and not self._has_answer(request):
            if (left := deadline - time.monotonic()) <= 0:
                raise RefusedError(Reason.NOT_YET, "still racing")
            await wait_at_most(self._moved, left)
        may_tell = self._chosen is not None and race.may_tell(self._plan, self._chosen)
        chosen = ToldChoice.of(self._chosen) if self._chosen and may_tell else None
        if request.heat not in self._given:
            return RaceResult(chosen=chosen)
        heat, errors = self._given[request.heat]
        if errors is None:
            return RaceResult(chosen=chosen)
        by_recipe = dict(zip(map(_name, heat.recipes), errors.values, strict=True))
        return RaceResult(chosen=chosen, errors=by_recipe, samples=errors.samples)

    def _has_answer(self, request: AskRace) -> bool:
        has_chosen = self._is_over or self._chosen is not None
        return has_chosen or request.heat in self._given


def _number(heat: Of | None) -> int | None:
    return None if heat is None else int(heat)


def _name(recipe: Recipe) -> str:
    return f"{recipe.optimiser} {recipe.lr!r}"
