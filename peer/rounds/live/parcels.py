"""Both sides of a vector's transfer between a peer and its coordinator, in either direction.

It travels in pieces, and as a change if the receiver has its base.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Hashable
from dataclasses import dataclass
from functools import partial

from peer.base.condition import Condition
from peer.errors import ProtocolError, RefusedError
from peer.network.wire.changes import changed
from peer.network.wire.fields import Piece, Reason, Wanted
from peer.network.wire.messages import Fetch, Parcel, Response
from peer.network.wire.vectors import WIDTH, Vector, check_values, encode_vector, receive_vector
from peer.plan import Plan
from peer.rounds.feedback import Sent, digest_of
from peer.rounds.live.transfers import SILENCE, Answer, Arrival, Transfers, checksum_of, piece_of

Ask = Callable[[Fetch, int], Awaitable[tuple[Parcel, list[memoryview]]]]
"""Sends a request whose reply may have so many bytes. Raises like a request."""


class Offer:
    """A vector that waits to be fetched, in the forms that it can travel in."""

    def __init__(self, plan: Plan, sent: Sent) -> None:
        self._contents = {"": encode_vector(sent.vector, plan.network.precision)}
        if sent.change is not None:
            self._contents[sent.change.base] = sent.change.content
        self._checksums = {base: checksum_of([own]) for base, own in self._contents.items()}

    def form_for(self, base: str) -> tuple[str, memoryview, str]:
        """Return the base, bytes and checksum of the form for a receiver that has a `base`."""
        base = base if base in self._contents else ""
        return base, self._contents[base], self._checksums[base]


@dataclass(frozen=True)
class Expected:
    """A vector of `size` values, of which the first `trainable` are weights of at most this `norm`.
    The receiver has a `base` [size] for it, or None."""

    size: int
    trainable: int
    norm: float
    base: Vector | None = None


class Parcels:
    """The transfers of a peer or a coordinator. The `condition` tells whether one of them moves."""

    def __init__(self, plan: Plan, condition: Condition) -> None:
        self._plan = plan
        self._transfers = Transfers(condition)
        self._arrivals: dict[int, tuple[Hashable, Arrival]] = {}  # by sender, with their names
        self._served: dict[str, tuple[Hashable, Offer]] = {}  # likewise by receiver
        self._silence = SILENCE * plan.network.request_timeout

    def is_moving(self, index: int, peer: str) -> bool:
        """Tell whether a vector is under way from the peer of an `index`, or to that of an id."""
        return any(self._transfers.has_moved(self._silence, own) for own in (index, peer))

    def forget(self) -> None:
        """Drop what is kept of the last version, but for the offers that are still under way."""
        self._arrivals.clear()
        self._transfers.end_all(silent_for=self._silence)
        moves = partial(self._transfers.has_moved, self._silence)
        self._served = {peer: own for peer, own in self._served.items() if moves(peer)}

    def begun(self, request: Fetch) -> Offer | None:
        """Return the offer of which a request wants a further piece. Without it, a peer whose
        transfers outlast the rounds would never get a model."""
        name, offer = self._served.get(request.sender, (None, None))
        goes_on = request.wanted.offset > 0
        return offer if goes_on and name == (request.round, request.number) else None

    def answer(self, request: Fetch, offer: Offer) -> Response:
        """Return the reply to a request for a vector."""
        wanted = request.wanted
        base, content, checksum = offer.form_for(wanted.base)
        size = wanted.size
        if not wanted.offset:
            self._transfers.end(request.sender)
        if size < len(content):
            self._served[request.sender] = (request.round, request.number), offer
        self._transfers.note(request.sender, wanted.offset + size, len(content))
        piece = Piece(checksum=checksum, offset=wanted.offset, base=base)
        parcel = Parcel(round=request.round, number=request.number, size=len(content), piece=piece)
        return parcel, piece_of([content], wanted.offset, size)

    async def fetch(
        self, index: int, ask: Ask, request: Fetch, expected: Expected
    ) -> Vector | None:
        """Return the vector [e] of the sender of an `index`; None if it says that it has none.

        Raises like a request. Another call for the same vector goes on with the pieces so far.
        """
        name = request.round, request.number
        if self._arrivals.get(index, (None,))[0] != name:
            self._transfers.end(index)
            self._arrivals[index] = name, Arrival()
        arrival = self._arrivals[index][1]
        network, base = self._plan.network, expected.base
        digest = "" if base is None else digest_of(base)
        try:
            reply, chunks = await self._pieces(
                index, ask, request, arrival, expected, digest=digest
            )
        except (ProtocolError, RefusedError) as error:
            if not (isinstance(error, RefusedError) and error.reason == Reason.BUSY):
                self._arrivals.pop(index, None)
            raise
        self._arrivals.pop(index, None)
        if reply.piece is None:
            return None
        if base is not None and reply.piece.base:
            return await asyncio.to_thread(_changed, chunks[0], base, expected)
        return await receive_vector(
            chunks, expected.size, network.precision, expected.norm, expected.trainable
        )

    async def _pieces(
        self,
        index: int,
        ask: Ask,
        request: Fetch,
        arrival: Arrival,
        expected: Expected,
        *,
        digest: str,
    ) -> tuple[Parcel, list[memoryview]]:
        """Return the last reply and all bytes, for a receiver whose base has this `digest`."""
        whole = expected.size * WIDTH[self._plan.network.precision]

        async def ask_for(wanted: Wanted) -> Answer[Parcel]:
            wanted = wanted.model_copy(update={"base": digest})
            reply, chunks = await ask(request.model_copy(update={"wanted": wanted}), whole)
            if (reply.round, reply.number) != (request.round, request.number):
                raise ProtocolError("not the vector that was asked for")
            if reply.piece is None:
                if reply.size or chunks:
                    raise ProtocolError("a vector that does not say which piece it is")
            elif reply.piece.base not in ("", digest):
                raise ProtocolError("a change against another base than was asked for")
            elif reply.size > whole or (reply.size < whole and not reply.piece.base):
                raise ProtocolError(f"a vector of {reply.size} bytes, not {whole}")
            return Answer(reply, chunks, reply.piece, reply.round, reply.size)

        reply, content = await self._transfers.fetch(index, arrival, ask_for)
        return reply, [] if content is None else [content]


def _changed(content: memoryview, base: Vector, expected: Expected) -> Vector:
    vector = changed(content, None, base[: expected.trainable], expected.size)[:]
    check_values(vector, expected.norm, expected.trainable)
    return vector
