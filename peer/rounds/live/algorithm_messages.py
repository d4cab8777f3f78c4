"""Both sides of the transfer of the messages of a user's algorithm, in pieces like models."""

from __future__ import annotations

from functools import partial
from typing import NamedTuple

from peer.errors import ProtocolError, RefusedError
from peer.network.swarm.swarm import Swarm
from peer.network.wire.coding import split
from peer.network.wire.fields import Piece, Reason, Wanted
from peer.network.wire.messages import Response
from peer.network.wire.named_arrays import (
    Arrays,
    NamedArrays,
    PullArrays,
    decoded,
    encoded,
    length_of,
    most_bytes,
)
from peer.network.wire.vectors import computed
from peer.rounds.live.barrier import Ask
from peer.rounds.live.snapshots import Snapshot
from peer.rounds.live.transfers import Answer, Arrival, Transfers, checksum_of, piece_of


class Delivery(NamedTuple):
    """A neighbour's answer. It may have no message for this peer."""

    message: Arrays | None


class AlgorithmMessages:
    """Serves and fetches the messages of an algorithm whose model has so many trained `weights`."""

    def __init__(
        self, swarm: Swarm, ask: Ask, transfers: Transfers, weights: int, norm_limit: float
    ) -> None:
        self._swarm, self._ask, self._transfers = swarm, ask, transfers
        self._weights, self._norm_limit = weights, norm_limit

    async def answer(self, request: PullArrays, snapshot: Snapshot) -> Response:
        """Return a piece of the snapshot's message for the peer that asks. Raises RefusedError."""
        if (message := snapshot.messages.get(request.receiver)) is None:
            return NamedArrays(round=snapshot.t), ()
        receiver = self._swarm.member(request.receiver)
        # A peer that has restarted may have a new id, of which this one has yet to hear.
        if receiver is None or receiver.record.peer != request.sender:
            raise RefusedError(Reason.NOT_YET, "that message is for another peer")
        layouts, parts = encoded(message)
        form = str(request.receiver), False
        if form not in snapshot.checksums:
            snapshot.checksums[form] = await computed(self._weights, partial(checksum_of, parts))
        offset, size, total = request.wanted.offset, request.wanted.size, length_of(layouts)
        self._transfers.note((request.sender, snapshot.t), offset + size, total)
        piece = Piece(checksum=snapshot.checksums[form], offset=offset)
        # Many small arrays would be more chunks than a receiver takes.
        chunks = split(b"".join(piece_of(parts, offset, size)))
        return NamedArrays(round=snapshot.t, arrays=layouts, piece=piece), chunks

    async def fetch(self, index: int, t: int, wait: float, arrival: Arrival) -> Delivery:
        """Return what peer `index` has for this one in round t. A second call with the same
        `arrival` goes on with its pieces. Raises like a request."""
        own, most = self._swarm.own.record.index, most_bytes(self._weights)

        async def ask(wanted: Wanted) -> Answer[NamedArrays]:
            request = PullArrays(round=t, receiver=own, wait=wait, wanted=wanted)
            reply, chunks = await self._ask(index, "data", request, most)
            total = length_of(reply.arrays)
            if reply.round != t or total > most:
                raise ProtocolError(f"a message of round {reply.round} with {total} bytes")
            return Answer(reply, chunks, reply.piece, t, total)

        reply, content = await self._transfers.fetch(index, arrival, ask)
        if content is None:
            return Delivery(None)
        decode = partial(decoded, reply.arrays, [content], self._norm_limit)
        return Delivery(await computed(self._weights, decode))
