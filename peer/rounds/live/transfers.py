"""Models travel in pieces, so that a transfer that is cut goes on from where it was.

The receiver asks for one piece after the other, and tells how fast the last one came. A fast link
thus takes a model at once, and a cut of a slow one costs a small part of it.
"""

from __future__ import annotations

import time
from collections.abc import Hashable, Sequence
from dataclasses import dataclass, field
from typing import Final

import xxhash

from peer.base.condition import Condition
from peer.base.files.offload import Offloaded
from peer.errors import ProtocolError, RefusedError
from peer.network.transport.arrivals import STALL
from peer.network.wire.coding import split
from peer.network.wire.fields import CHUNK, Piece, Reason

LEAST: Final = 8 * 1024
MOST: Final = 64 * CHUNK
"""Bytes of a piece. It may be as short as half of `LEAST`, if a model then has its `PIECES`."""
PIECES: Final = 48
"""[choice] A slow link gets a model in at least so many."""
SHORTEST: Final = 0.05
LONGEST: Final = 2.0
"""[choice] Seconds that a piece should take: no more is lost by a cut, and no time-out is near."""
SILENCE: Final = 2.5
"""[choice] A transfer is given up after so many request time-outs without a byte. One of them may
pass before a cut is even noticed."""


def piece_size(total: int, rate: int) -> int:
    """Return the bytes of a piece of `total` bytes, for a link of `rate` bytes a second. It
    splits no value of a vector."""
    share = total // PIECES + 4  # rounded down, it would leave a last piece of a few bytes
    wanted = min(max(share, rate * SHORTEST), rate * LONGEST)
    least = share if LEAST // 2 <= share < LEAST else LEAST
    return int(min(max(least, wanted), MOST)) // 4 * 4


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


@dataclass
class Arrival:
    """The pieces of one transfer that have arrived, and the header of the `first`."""

    first: Piece | None = None
    round: int = 0
    content: bytearray = field(default_factory=bytearray)
    furthest: int = 0

    def add(self, piece: Piece, t: int, chunks: Sequence[memoryview], size: int) -> bool:
        """Take a piece of round t that must have `size` bytes, and tell whether the transfer is
        further than ever. That of another content makes it begin anew. Raises ProtocolError."""
        if piece.offset != len(self.content) or sum(map(len, chunks)) != size:
            raise ProtocolError("not the piece that was asked for")
        if not piece.offset:
            self.first, self.round = piece, t
        elif self.first is None or piece.checksum != self.first.checksum:
            self.content = bytearray()  # its sender has restarted, or has dropped the base
            return False
        for chunk in chunks:
            self.content += chunk
        before, self.furthest = self.furthest, max(self.furthest, len(self.content))
        return self.furthest > before


class Transfers:
    """The unfinished transfers of a device, in both directions, and the rates of its links.

    The device's `condition` always tells whether one of them moves.
    """

    def __init__(self, condition: Condition) -> None:
        self._condition = condition
        self._moved: dict[Hashable, tuple[int, float]] = {}  # how far each is, and since when
        self._seconds: dict[Hashable, float] = {}  # for how long each has moved
        self._rates: dict[int, int] = {}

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

    def rate_of(self, index: int) -> int:
        """Return the bytes a second that a peer's last piece came with; 0 if that is not known."""
        return self._rates.get(index, 0)

    def receive(
        self,
        index: int,
        arrival: Arrival,
        piece: Piece,
        chunks: Sequence[memoryview],
        *,
        t: int,
        total: int,
        rate: int,
        began: float,
    ) -> memoryview | None:
        """Take a peer's piece of round t, and return all `total` bytes once they are there.

        It was asked for at the time `began`, for a link of this `rate`. Raises ProtocolError, and
        RefusedError as busy if the transfer has to begin anew.
        """
        offset, usual = len(arrival.content), piece_size(total, rate)
        size = max(0, min(usual, total - offset))
        found = min(int(size / max(time.monotonic() - began, 1e-4)), 2**40)
        # The first piece may have waited for its round, and the time of a rest is mostly latency.
        may_be_faster = size < usual or not offset
        self._rates[index] = max(found, self.rate_of(index)) if may_be_faster else found
        if arrival.add(piece, t, chunks, size):
            self.note(index, len(arrival.content), total)
        if len(arrival.content) == total:
            content, arrival.content = memoryview(arrival.content), bytearray()
            return content
        if not arrival.content:
            raise RefusedError(Reason.BUSY, "its transfer begins anew")
        return None

    def note_failure(self, index: int) -> None:
        """Ask a peer for small pieces again, since its link may have become slow."""
        self._rates.pop(index, None)
