"""The board on which a live member posts for the sums, and how it reads those of the others."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from statistics import median_low

from peer.base.tasks import wait_at_most
from peer.errors import ProtocolError, RefusedError, UnreachableError
from peer.masking.session import LIST, OFFER, Post, Read
from peer.network.security.offences import Offence
from peer.network.swarm.swarm import Swarm
from peer.network.wire.coding import split
from peer.network.wire.fields import Reason, State
from peer.network.wire.messages import Collect, Posted, Response
from peer.plan import Plan
from peer.rounds.live.snapshots import MAX_WAITERS, PATIENCE

_KEPT = 6
"""Posts that stay, beside the lists of a meeting. Nobody is more than a step behind."""
_SLOWEST = 3000.0
"""[choice] Bytes a second that a sum may travel at: 128 kbit/s, shared by a few members."""
_LAG = 0.5
"""[choice] A member lags if it takes three times as long as most, and so many seconds more."""


class Board:
    """Posts by topic. `lookup(request)` answers a topic that is not posted: it returns a content,
    None if one may still come, or raises RefusedError. `sent` counts the bytes given out. `mean` is
    the number of the mean that this peer is at, on a board for the sums of rounds. `laggards` were
    far slower than the rest in the last read."""

    def __init__(self, plan: Plan, swarm: Swarm, lookup: Callable[[Collect], bytes | None]) -> None:
        self._swarm, self._lookup = swarm, lookup
        self._patience = plan.network.request_timeout
        self._longest = plan.network.round_timeout
        self._last_size = 0
        self.laggards: list[int] = []
        self._posts: dict[str, bytes] = {}
        self._lists: dict[str, bytes] = {}
        self._changed, self._waiters = asyncio.Event(), 0
        self.key, self.sent = "", 0
        self.mean: int | None = None
        self._follows_later_leader = False

    def post(self, post: Post) -> None:
        """Answer a `Post`, and wake those who wait."""
        self.key, lists = post.key, dict[str, bytes]()
        for topic, content in post.contents.items():
            self._posts.pop(topic, None)
            if content is not None:
                (lists if topic.startswith(LIST) else self._posts)[topic] = content
        self._lists = lists or self._lists
        self._posts = dict([*self._posts.items()][-_KEPT:])
        self._wake_waiters()

    def _wake_waiters(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    async def answer(self, request: Collect) -> Response:
        """Return the reply with a post, once it is there. Raises RefusedError."""
        loop, topic = asyncio.get_running_loop(), request.topic
        end = loop.time() + (min(request.wait, PATIENCE) if self._waiters < MAX_WAITERS else 0)
        self._waiters += 1
        try:
            while True:
                content = self._posts.get(topic, self._lists.get(topic))
                if topic == OFFER and request.mean != self.mean:  # all other topics name a key
                    content = None
                if content is not None or (content := self._lookup(request)) is not None:
                    self.sent += len(content)
                    return Posted(), split(content)
                is_for_this_meeting = topic.startswith(LIST) and request.mean == self.mean
                if is_for_this_meeting and self._follows_later_leader:
                    # The caller may be that leader, and each would wait for the other's list.
                    raise RefusedError(Reason.GONE, "this member's turn to lead is over")
                if loop.time() >= end:
                    raise RefusedError(Reason.NOT_YET, "not posted")
                await wait_at_most(self._changed, end - loop.time())
        finally:
            self._waiters -= 1

    async def read(self, read: Read) -> dict[int, bytes | None]:
        """Answer a `Read`."""
        found: dict[int, bytes | None] = dict.fromkeys(read.topics)
        now = asyncio.get_running_loop().time
        began = now()
        taken: dict[int, float] = {}
        patience = self._patience
        if not any(topic.startswith((OFFER, LIST)) for topic in read.topics.values()):
            # A slow member may still be fetching the last total, however small this sum is.
            patience += min(self._longest, max(read.size, self._last_size) / _SLOWEST)
            self._last_size = read.size

        async def ask(member: int) -> None:
            content = await self._ask(member, read.topics[member], read.size, patience)
            if content is None:
                del found[member]
            else:
                found[member] = content
                taken[member] = now() - began

        with suppress(TimeoutError), self._noting_leader(read):
            async with asyncio.timeout(read.turns * patience), asyncio.TaskGroup() as group:
                for member in read.topics:
                    group.create_task(ask(member), name=f"collect-{member}")
        usual = median_low(taken.values() or [0.0])
        self.laggards = [member for member, seconds in taken.items() if seconds > 3 * usual + _LAG]
        return found

    @contextmanager
    def _noting_leader(self, read: Read) -> Iterator[None]:
        """Note while this member waits for the list of one whose turn comes after its own."""
        own = self._swarm.own.record.index
        if not any(j > own and topic.startswith(LIST) for j, topic in read.topics.items()):
            yield
            return
        self._follows_later_leader = True
        self._wake_waiters()
        try:
            yield
        finally:
            self._follows_later_leader = False

    async def _ask(self, index: int, topic: str, size: int, patience: float) -> bytes | None:
        """Return a member's post, however long that takes; None if it will never come."""
        swarm = self._swarm
        request = Collect(topic=topic, wait=min(PATIENCE, self._patience / 2), mean=self.mean)
        # A member that the swarm does not know is a newcomer, or else was revoked.
        expected_until = time.monotonic() + self._patience
        while (member := swarm.member(index)) is None or (
            member.state not in (State.DEAD, State.LEFT) and not swarm.is_unreachable(index)
        ):
            if member is None and time.monotonic() >= expected_until:
                return None
            if member is not None:
                expected_until = 0.0
                record = member.record
                try:
                    _, chunks = await swarm.transport.request(
                        record.data, request, timeout=patience, max_payload=size,
                        of=record.peer,
                    )  # fmt: skip
                    return b"".join(chunks)
                except ProtocolError as error:
                    swarm.misbehaved(index, str(error), Offence.MALFORMED)
                    return b""  # it fits no request, so the member is left out from now on
                except RefusedError as refusal:
                    if refusal.reason not in (Reason.NOT_YET, Reason.BUSY):
                        return None
                except UnreachableError as error:
                    swarm.unreachable(index, record.data, error)
            await asyncio.sleep(0.2)
        return None
