"""How a peer learns how far the others are, and waits until all have finished a round.

Among a few, it asks each one that is not known to be so far. In a crowd that would take n * n
requests, so the indices form a tree. The question goes up to the root, and from there down every
branch. Each peer passes it on once for all who ask, so a barrier costs it about two requests.

A peer that is absent or does not answer is left out of the tree: those below it turn to the next
one above. If there is none, they ask the other branches themselves.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import cache, partial
from typing import Any, Final, Protocol

from peer.base.tasks import background
from peer.errors import ProtocolError, RefusedError, UnreachableError
from peer.network.security.offences import Offence
from peer.network.swarm.swarm import Swarm
from peer.network.transport.router import Router
from peer.network.transport.strain import time_limit
from peer.network.wire.fields import MAX_UPDATES, PeerRecord, Reason, Status
from peer.network.wire.messages import AllReached, Await, AwaitAll, Reached, ReplyT, Request
from peer.plan import Plan
from peer.rounds.live.snapshots import PATIENCE, SnapshotStore

BRANCHES: Final = 8
"""[choice] Peers directly below one. A hundred thousand peers make a tree of depth six."""
BYPASS: Final = 30.0
"""[choice] Seconds for which a peer that has failed to answer is left out of the tree."""
DISTRUST: Final = 10
"""[choice] The same in round time-outs, for one that has said for a whole one that others lag."""
RETRY: Final = 0.2
"""Seconds until a question without a useful answer is put again."""


class Ask(Protocol):
    """Sends a request to the peer of an index, and raises as `Transport.request` does."""

    async def __call__(
        self, index: int, channel: str, request: Request[ReplyT], max_payload: int
    ) -> tuple[ReplyT, list[memoryview]]: ...


@cache
def path_to(index: int) -> tuple[int, ...]:
    """Return the indices from the root of the tree down to `index`, with both ends."""
    return (*path_to((index - 1) // BRANCHES), index) if index else (0,)


class Barrier:
    """Both sides of the waits for the rounds of others.

    `overdue` has the peers that nobody waits for, each with the kind of request that it owes.
    """

    def __init__(
        self,
        plan: Plan,
        swarm: Swarm,
        snapshots: SnapshotStore,
        ask: Ask,
        is_moving: Callable[[float], bool] = lambda _overdue: False,
    ) -> None:
        self._is_moving = is_moving
        self._plan = plan
        self._swarm = swarm
        self._snapshots = snapshots
        self._ask = ask
        self._wait = min(PATIENCE, plan.network.request_timeout / 2)
        self.overdue: set[tuple[int, str]] = set()
        self._finished: dict[int, tuple[PeerRecord, int]] = {}
        """The rounds that peers are known to have finished, whatever their status says."""
        self._asked_for_all: set[int] = set()
        self._bypassed_until: dict[int, float] = {}
        self._questions: dict[tuple[int, Await | AwaitAll], asyncio.Future[bool]] = {}
        self._late_below: dict[int, tuple[int, ...]] = {}  # by the top of each branch
        self._late_above: tuple[int, ...] = ()
        self._told_of_end: set[str] = set()

    def serve(self, router: Router) -> None:
        """Answer the others from now on."""
        router.add(Await, self._answer_await)
        router.add(AwaitAll, self._answer_for_all)

    def note_finished(self, record: PeerRecord, t: int) -> None:
        """Note that a peer has finished round t, so that it need not be asked."""
        who, known = self._finished.get(record.index, (None, 0))
        if t > known or who is not record:
            self._finished[record.index] = record, t

    def passed_over_by_any(self, *, branch: bool = False) -> set[int]:
        """Return whom any peer has passed over lately, or any peer of this one's `branch`."""
        below = set(self._swarm.passed_over).union(*self._late_below.values())
        return below if branch else below.union(self._late_above)

    def give_up(self, index: int, kind: str) -> None:
        """Note that a live peer delivered nothing for a whole `round_timeout`.

        [choice] It takes part as before, but until it delivers again it gets `request_timeout`
        only: else one peer that only answers pings would cost every round that time.
        """
        self.overdue.add((index, kind))
        self._swarm.overdue(index, f"did not deliver in {self._plan.network.round_timeout:g} s")

    async def wait_for_stragglers(self, t: int) -> None:
        """Wait until all have finished round t: for one `round_timeout`, and then for as long as a
        model may be under way."""
        with suppress(TimeoutError):
            async with time_limit(self._plan.network.round_timeout, self._is_moving):
                await self._wait_for_all(t)
            return
        if self._swarm.is_crowd:  # the tree does not tell who is late, and rumours may be old
            await self.progress(self._behind(t))
            if not self._behind(t):  # so it was the tree that failed
                until = time.monotonic() + DISTRUST * self._plan.network.round_timeout
                self._bypassed_until |= dict.fromkeys(self._asked_for_all, until)
        for index in self._behind(t):
            self.give_up(index, "await")

    async def wait_for_end(self, seconds: float) -> bool:
        """Return whether all live peers have finished the last round within `seconds`.

        In a crowd, this peer then stays until those below it know that, too.
        """
        has_ended = False
        with suppress(TimeoutError):
            async with time_limit(seconds, self._is_moving):
                await self._wait_for_all(self._plan.last)
                has_ended = True
                while self._swarm.is_crowd and self._is_needed_below():
                    await self._swarm.changed(RETRY)
        if self._swarm.is_crowd and (above := self._above()) is not None:
            self._swarm.dependants.add(self._record(above).peer)
        return has_ended

    async def progress(self, asked: Collection[int]) -> list[Status]:
        """Return the own status of each of the `asked`; nothing unless half of them answer.

        [choice] When more than half have answered in the time of four pings, the rest is given up:
        one of them may be dead and not noticed yet.
        """
        heard: list[Status] = []

        async def ask(index: int) -> None:
            with suppress(ProtocolError, RefusedError, UnreachableError):
                heard.append(await self._status_from(index, Await(round=0, wait=0.0)))

        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(ask(j), name=f"progress-{j}") for j in sorted(asked)]
            if tasks:
                await asyncio.wait(tasks, timeout=4 * self._plan.network.probe_timeout)
            if 2 * len(heard) > len(asked):
                for task in tasks:
                    task.cancel()
        return heard if 2 * len(heard) >= len(asked) else []

    async def does_any_answer(self, asked: Collection[int]) -> bool:
        """Tell whether one of the `asked` is within reach."""

        async def answers(index: int) -> bool:
            with suppress(ProtocolError, RefusedError, UnreachableError):
                await self._status_from(index, Await(round=0, wait=0.0))
                return True
            return False

        async with background() as start:
            for answered in asyncio.as_completed([start(answers(j), f"ask-{j}") for j in asked]):
                if await answered:
                    return True
        return False

    # Answers.

    async def _answer_await(self, request: Await | AwaitAll) -> Reached:
        if request.round == self._plan.last and self._swarm.membership.is_present(request.sender):
            self._swarm.dependants.add(request.sender)
        await self._snapshots.wait_until(
            lambda: self._snapshots.status.finished >= request.round, request.wait
        )
        return Reached(status=self._snapshots.status)

    async def _answer_for_all(self, request: AwaitAll) -> AllReached:
        top = self._own if request.branch else 0
        excused = set(request.excused)
        with suppress(TimeoutError):
            async with asyncio.timeout(min(request.wait, PATIENCE)):
                await self._wait_for_all(request.round, excused, branch=request.branch)
                own = (await self._answer_await(request)).status.finished
            if own >= request.round:
                if request.round == self._plan.last and not request.branch:
                    self._told_of_end |= {request.sender} & self._swarm.dependants
                rounds = self._rounds(self._plan.horizon - 1, top, excused).values()
                status = Status(finished=max(request.round, min([own, *rounds])))
                late = sorted(self.passed_over_by_any(branch=request.branch))
                return AllReached(status=status, passed_over=tuple(late[:MAX_UPDATES]))
        raise RefusedError(Reason.OTHERS_LAG)

    # Questions.

    async def _wait_for_all(
        self, t: int, excused: Collection[int] = (), *, branch: bool = False
    ) -> None:
        """Return once the live peers of round t have finished it, or those of this peer's `branch`.

        Nobody waits for a peer that is `excused` or overdue, or gives invalid answers.
        """
        ignored = set(excused)

        async def ask(question: Await | AwaitAll, index: int) -> None:
            if (index, question) not in self._questions:
                self._questions[index, question] = asyncio.get_running_loop().create_future()
                # It outlives this wait, because others may have joined it.
                self._swarm.transport.spawn(self._put(index, question), f"await-{index}")
            if not await asyncio.shield(self._questions[index, question]):
                ignored.add(index)

        while behind := self._behind(t, self._own if branch else 0, ignored):
            questions = self._whom_to_ask(t, behind, self._excused() | ignored, branch=branch)
            await asyncio.gather(
                *(self._swarm.unless_passed_over(j, partial(ask, own)) for j, own in questions)
            )

    def _whom_to_ask(
        self, t: int, behind: list[int], excused: set[int], *, branch: bool
    ) -> list[tuple[int, Await | AwaitAll]]:
        """Return indices, each with a question, whose answers cover those that are `behind`."""
        direct = Await(round=t, wait=self._wait)
        if not self._swarm.is_crowd:
            return [(index, direct) for index in behind]
        named = tuple(sorted(excused)[:MAX_UPDATES])
        for_all = partial(AwaitAll, round=t, wait=self._wait, excused=named)
        if not branch and (above := self._above(excused)) is not None:
            return [(above, for_all(branch=False))]
        in_tree = self._in_tree(excused).difference(path_to(self._own))
        tops = {next((j for j in path_to(index) if j in in_tree), index) for index in behind}
        return [(j, for_all(branch=True) if j in in_tree else direct) for j in sorted(tops)]

    async def _put(self, index: int, question: Await | AwaitAll) -> None:
        """Put a question to a peer, and tell all who wait for it whether the answer was valid."""
        is_valid = True
        try:
            if not await self._is_answered(index, question):
                await asyncio.sleep(RETRY)
        except ProtocolError:
            is_valid = False
        finally:
            self._questions.pop((index, question)).set_result(is_valid)

    async def _is_answered(self, index: int, question: Await | AwaitAll) -> bool:
        """Ask a peer, and tell whether that has brought news. Raises ProtocolError."""
        if isinstance(question, AwaitAll):
            self._asked_for_all.add(index)
        try:
            return (await self._status_from(index, question)).finished >= question.round
        except (RefusedError, UnreachableError) as error:
            # It is busy, starting or gone, and membership says which before long.
            is_waiting = isinstance(error, RefusedError) and error.reason == Reason.OTHERS_LAG
            if not is_waiting:
                self._bypassed_until[index] = time.monotonic() + BYPASS
            return False

    async def _status_from(self, index: int, question: Await | AwaitAll) -> Status:
        """Note and return the status with which a peer answers.

        Raises like a request; a ProtocolError is noted as the peer's offence.
        """
        try:
            request: Request[Any] = question
            reply: Reached | AllReached = (await self._ask(index, "control", request, 0))[0]
            if reply.status.reached > self._plan.horizon:
                raise ProtocolError(f"beyond round {self._plan.horizon}")
        except ProtocolError as error:
            self._swarm.misbehaved(index, str(error), Offence.MALFORMED)
            raise
        if isinstance(question, AwaitAll) and isinstance(reply, AllReached):
            top = index if question.branch else 0
            for j in self._rounds(question.round, top, question.excused):
                self.note_finished(self._record(j), reply.status.finished)
            if question.branch:
                self._late_below[index] = reply.passed_over
            else:
                self._late_above = reply.passed_over
        else:
            self._swarm.note_status(index, reply.status)
        return reply.status

    # What is known.

    @property
    def _own(self) -> int:
        return self._swarm.own.record.index

    def _record(self, index: int) -> PeerRecord:
        member = self._swarm.member(index)
        assert member is not None
        return member.record

    def _excused(self) -> set[int]:
        return {*self._swarm.passed_over, *(index for index, _ in self.overdue)}

    def _rounds(self, t: int, top: int, excused: Collection[int]) -> dict[int, int]:
        """Return the last finished round of each peer of round t in the branch of index `top`."""
        ignored = self._excused().union(excused)
        rounds = {}
        for index in self._swarm.trusted(t):
            if index in ignored or top not in path_to(index):
                continue
            if member := self._swarm.member(index):
                who, finished = self._finished.get(index, (None, 0))
                is_of_this_life = who is member.record or who == member.record
                rounds[index] = max(member.status.finished, finished if is_of_this_life else 0)
        return rounds

    def _behind(self, t: int, top: int = 0, excused: Collection[int] = ()) -> list[int]:
        return [index for index, finished in self._rounds(t, top, excused).items() if finished < t]

    def _in_tree(self, excused: Collection[int] = ()) -> set[int]:
        """Return the indices of those that may answer for others."""
        now = time.monotonic()
        found = set(self._swarm.trusted(max(1, self._plan.horizon - 1))).difference(excused)
        return found - {index for index, until in self._bypassed_until.items() if now < until}

    def _above(self, excused: Collection[int] = ()) -> int | None:
        """Return the nearest peer above this one that may answer for all, if there is one."""
        in_tree = self._in_tree(excused)
        return next((index for index in reversed(path_to(self._own)) if index in in_tree), None)

    def _is_needed_below(self) -> bool:
        """Tell whether a peer that turns to this one has yet to hear of the end."""
        in_tree = self._in_tree(self._excused())
        # One that has left at the end has told its own branch.
        telling = in_tree | {
            member.record.index
            for member in self._swarm.members()
            if self._swarm.membership.is_expected_end(member)
        }
        return any(
            self._record(index).peer not in self._told_of_end
            for index in in_tree
            if self._own in path_to(index)
            and not any(j > self._own and j in telling for j in path_to(index)[:-1])
        )
