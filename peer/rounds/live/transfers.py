"""Models travel in pieces, so that a transfer that is cut goes on from where it was.

The receiver sizes the pieces by how fast the last ones came, and asks for several ahead. So a fast
link takes a model at once, a slow one never stands idle, and a cut costs a small part of it.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Awaitable, Callable, Hashable, Sequence
from dataclasses import dataclass, field
from typing import Final, Generic, NamedTuple

import xxhash

from peer.base.condition import Condition
from peer.base.files.offload import Offloaded
from peer.errors import ProtocolError, RefusedError, UnreachableError
from peer.network.transport.arrivals import STALL
from peer.network.wire.coding import split
from peer.network.wire.fields import CHUNK, LEAST_PIECE, MOST_PIECE, Piece, Reason, Wanted
from peer.network.wire.messages import ReplyT

PIECES: Final = 16
"""[choice] A slow link gets a model in about so many, so that a cut loses a small part of it."""
SHORTEST: Final = 0.05
LONGEST: Final = 0.25
"""[choice] Seconds that a piece should take: its header is cheap, and no time-out is near."""
AHEAD: Final = 8
"""[choice] Pieces that are asked for at once, so that the link is busy during a round trip. Half as
many wait for a model that is not there yet."""
SILENCE: Final = 2.5
"""[choice] A transfer is given up after so many request time-outs without a byte. One of them may
pass before a cut is even noticed."""


def piece_size(total: int, rate: float) -> int:
    """Return the bytes of a piece of `total` bytes, for a link of `rate` bytes a second. It splits
    no value of a vector."""
    wanted = min(max(total / PIECES, rate * SHORTEST), rate * LONGEST)
    return int(min(max(LEAST_PIECE, wanted), MOST_PIECE)) // 4 * 4


def checksum_of(parts: Sequence[memoryview | Offloaded]) -> str:
    """Return the name of the content that some parts make up."""
    checksum = xxhash.xxh3_128()
    for chunk in chunks_of(parts):
        checksum.update(chunk)
    return checksum.hexdigest()


def chunks_of(parts: Sequence[memoryview | Offloaded]) -> list[memoryview]:
    """Return the chunks of some parts, each of which begins a new one."""
    return [
        chunk
        for part in parts
        for chunk in (part.chunks(CHUNK) if isinstance(part, Offloaded) else split(part))
    ]


def piece_of(parts: Sequence[memoryview | Offloaded], offset: int, size: int) -> list[memoryview]:
    """Return the chunks of up to `size` bytes of some parts, from an `offset` on."""
    found = []
    for chunk in chunks_of(parts):
        if -size < offset < len(chunk):
            found.append(chunk[max(0, offset) : offset + size])
        offset -= len(chunk)
    return found


class Answer(NamedTuple, Generic[ReplyT]):
    """A checked `reply` with the `chunks` of a `piece` of a content, which is of round t and has
    `total` bytes. Without a piece, its sender has no such content."""

    reply: ReplyT
    chunks: Sequence[memoryview]
    piece: Piece | None
    t: int
    total: int


class _Asked(NamedTuple, Generic[ReplyT]):
    """A request that `began` at a monotonic time, when so many bytes were `outstanding` with it."""

    wanted: Wanted
    began: float
    outstanding: int
    answer: asyncio.Future[Answer[ReplyT]]


@dataclass
class Arrival:
    """The pieces of one transfer that have arrived, and the header of the `first`."""

    first: Piece | None = None
    round: int = 0
    total: int = 0
    content: bytearray = field(default_factory=bytearray)

    def add(self, wanted: Wanted, answer: Answer[ReplyT]) -> None:
        """Take the piece that was `wanted`. Raises ProtocolError, and RefusedError as busy if it is
        of another content, so that the transfer begins anew."""
        piece = answer.piece
        assert piece is not None
        if not wanted.offset:
            self.first, self.round, self.total = piece, answer.t, answer.total
        elif self.first is None or piece.checksum != self.first.checksum:
            self.content = bytearray()  # its sender has restarted, or has dropped the base
            raise RefusedError(Reason.BUSY, "its transfer begins anew")
        expected = wanted.offset, min(wanted.size, self.total - wanted.offset), self.total
        if (piece.offset, sum(map(len, answer.chunks)), answer.total) != expected:
            raise ProtocolError("not the piece that was asked for")
        for chunk in answer.chunks:
            self.content += chunk


class Transfers:
    """The unfinished transfers of a device, in both directions, and the rates of its links.

    The device's `condition` always tells whether one of them moves.
    """

    def __init__(self, condition: Condition) -> None:
        self._condition = condition
        self._moved: dict[Hashable, tuple[int, float]] = {}  # how far each is, and since when
        self._seconds: dict[Hashable, float] = {}  # for how long each has moved
        self._rates: dict[int, float] = {}  # bytes a second, by sender
        self._totals: dict[int, int] = {}  # the bytes of each sender's last content

    def note(self, transfer: Hashable, done: int, total: int) -> None:
        """Note that a transfer has so many of its `total` bytes done. A repetition is no move."""
        now = time.monotonic()
        before, since = self._moved.get(transfer, (0, now))
        seconds = self._seconds.get(transfer, 0.0) + min(now - since, STALL)
        if done >= total:
            condition = self._condition
            condition.others_move_until = max(condition.others_move_until, now + seconds)
            self.end(transfer)
        elif done > before:
            self._moved[transfer] = done, now
            self._seconds[transfer] = seconds
            self._tell()

    def end(self, transfer: Hashable) -> None:
        """Note that a transfer is over, finished or not."""
        if self._moved.pop(transfer, None):
            del self._seconds[transfer]
            self._tell()

    def end_all(self, *, silent_for: float) -> None:
        """Forget the transfers that have not moved for so many seconds."""
        for transfer in [*self._moved]:
            if not self.has_moved(silent_for, transfer):
                self.end(transfer)

    def has_moved(self, seconds: float, transfer: Hashable | None = None) -> bool:
        """Tell whether an unfinished transfer, or any, has moved within the last `seconds`."""
        since = time.monotonic() - seconds
        asked = self._moved.keys() if transfer is None else self._moved.keys() & {transfer}
        return any(self._moved[own][1] > since for own in asked)

    @property
    def others_may_move(self) -> bool:
        """Whether a transfer between two other devices may still be under way."""
        return self._condition.others_may_move

    def _tell(self) -> None:
        times = [at + STALL for _, at in self._moved.values()]
        self._condition.moves_until = max(times, default=0.0)

    async def fetch(
        self, index: int, arrival: Arrival, ask: Callable[[Wanted], Awaitable[Answer[ReplyT]]]
    ) -> tuple[ReplyT, memoryview | None]:
        """Return the last reply of the peer of an `index`, and all bytes if it has any.

        A second call with the same `arrival` goes on with its pieces. Raises as `ask` and
        `Arrival.add` do.
        """
        asked: deque[_Asked[ReplyT]] = deque()
        first_came = 0.0
        try:
            while True:
                while (wanted := self._next_wanted(index, arrival, asked)) is not None:
                    outstanding = wanted.offset + wanted.size - len(arrival.content)
                    task = asyncio.ensure_future(ask(wanted))
                    asked.append(_Asked(wanted, time.monotonic(), outstanding, task))
                oldest = asked.popleft()
                answer = await oldest.answer
                if answer.piece is None:
                    return answer.reply, None
                arrival.add(oldest.wanted, answer)
                self._note_rate(index, oldest, arrival.total)
                self.note(index, len(arrival.content), arrival.total)
                first_came = first_came or time.monotonic()
                if len(arrival.content) == arrival.total:
                    self._condition.last_transfer = time.monotonic() - first_came
                    self._totals[index] = arrival.total
                    content, arrival.content = memoryview(arrival.content), bytearray()
                    return answer.reply, content
        except UnreachableError:
            self._rates.pop(index, None)  # its link may have become slow
            raise
        finally:
            for needless in asked:
                needless.answer.cancel()
                needless.answer.add_done_callback(lambda task: task.cancelled() or task.exception())

    def _next_wanted(
        self, index: int, arrival: Arrival, asked: Sequence[_Asked[ReplyT]]
    ) -> Wanted | None:
        """Return a further piece to ask for now. Until the first one has told how many bytes there
        are, they are expected to be as many as last time."""
        done = len(arrival.content)
        total = arrival.total if done else self._totals.get(index, 0)
        size = piece_size(total, self._rates.get(index, 0.0))
        if not asked:
            return Wanted(offset=done, size=size)
        # A new sender's first piece may have waited for its round, so the second tells its rate.
        if index not in self._totals and done <= LEAST_PIECE:
            return None
        offset = asked[-1].wanted.offset + asked[-1].wanted.size
        most = AHEAD if done else AHEAD // 2
        has_room = len(asked) < most and offset + size - done <= MOST_PIECE
        return Wanted(offset=offset, size=size) if has_room and offset < total else None

    def _note_rate(self, index: int, asked: _Asked[ReplyT], total: int) -> None:
        wanted = asked.wanted
        unused = max(0, wanted.offset + wanted.size - total)
        rate = (asked.outstanding - unused) / max(time.monotonic() - asked.began, 1e-4)
        # The first pieces may wait for their round, and a short one's time is mostly latency.
        is_among_first = asked.outstanding == wanted.offset + wanted.size
        may_be_faster = unused or is_among_first
        self._rates[index] = max(rate, self._rates.get(index, 0.0)) if may_be_faster else rate
