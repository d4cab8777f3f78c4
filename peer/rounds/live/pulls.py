"""Both sides of the transfer of a snapshot's model: in pieces, and whole or as a change."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from peer.errors import ProtocolError, RefusedError, UnreachableError
from peer.network.swarm.swarm import Swarm
from peer.network.wire.changes import Packed
from peer.network.wire.fields import Buffer, Piece, Reason, State, Wanted
from peer.network.wire.messages import Model, Pull, Response
from peer.network.wire.quantisation import Rounded, Values, decoded
from peer.network.wire.vectors import WIDTH, Vector, check_values, computed, take_vector
from peer.plan import Plan
from peer.rounds.bases import Base, Bases, check_digest
from peer.rounds.live.barrier import Ask
from peer.rounds.live.snapshots import Snapshot
from peer.rounds.live.transfers import SILENCE, Answer, Arrival, Transfers, checksum_of, piece_of


@dataclass(frozen=True)
class Received:
    """The answer to a pull: w_j [e], g_j [trainable] if asked for, j's number of samples, round."""

    model: Values
    gradient: Vector | None
    samples: int
    round: int


class Pulls:
    """Serves and fetches models of `size` values. `initial` [trainable] is the weights of w_0."""

    def __init__(
        self,
        plan: Plan,
        swarm: Swarm,
        ask: Ask,
        *,
        initial: Vector,
        size: int,
        bases: Bases,
        transfers: Transfers,
    ) -> None:
        self._plan = plan
        self._swarm = swarm
        self._ask = ask
        self._initial = initial
        self._size = size
        self._bases = bases
        self._transfers = transfers
        self._in_order = asyncio.Lock()  # threads would answer a transfer's pieces in any order

    async def answer(self, request: Pull, snapshot: Snapshot, samples: int) -> Response:
        """Return the reply to a request for a snapshot. Raises RefusedError."""
        wanted = request.wanted
        model, base, digest = snapshot.model, "", ""
        if isinstance(model, Packed):
            digest = model.digest
            content = partial(self._bases.content, model, wanted.base)
            async with self._in_order:
                model, base = await computed(self._size, content)
        if request.gradient and not snapshot.gradient:
            raise RefusedError(Reason.BAD_REQUEST, "this plan sends no gradients")
        parts = [model, snapshot.gradient] if request.gradient else [model]
        total = sum(map(len, parts))
        form = base, request.gradient
        if form not in snapshot.checksums:
            snapshot.checksums[form] = await computed(self._size, partial(checksum_of, parts))
        if self._swarm.membership.is_present(request.sender):
            self._transfers.note((request.sender, snapshot.t), wanted.offset + wanted.size, total)
        checksum = snapshot.checksums[form]
        reply = Model(
            round=snapshot.t,
            model_bytes=len(model),
            gradient_bytes=total - len(model),
            samples=samples,
            piece=Piece(checksum=checksum, offset=wanted.offset, base=base, model=digest),
        )
        return reply, piece_of(parts, wanted.offset, wanted.size)

    async def fetch(
        self, index: int, request: Pull, arrival: Arrival, check_round: Callable[[int], None]
    ) -> Received:
        """Return a peer's model. A second call with the same `arrival` goes on with its pieces.

        Raises like a request. A transfer that is worth another call raises RefusedError as busy.
        """
        base = self._bases.base_of(index)
        if arrival.first is not None and arrival.first.base not in ("", base and base.digest):
            arrival.content = bytearray()
        try:
            reply, chunks = await self._pieces(index, request, arrival, base, check_round)
        except (UnreachableError, RefusedError) as error:
            if self._may_go_on(index, error):
                raise RefusedError(Reason.BUSY, "its transfer is cut") from error
            raise
        try:
            return await computed(self._size, partial(self._decoded, index, reply, chunks, base))
        except ProtocolError:
            self._bases.forget(index)
            raise

    def _may_go_on(self, index: int, error: UnreachableError | RefusedError) -> bool:
        """Tell whether a transfer has moved lately, and its sender has not refused it. One who
        counts as dead may only be cut off, but is not awaited for as long."""
        member = self._swarm.member(index)
        if member is None or member.state is State.LEFT:
            return False
        seconds = self._plan.network.request_timeout
        if member.state is State.DEAD or self._swarm.is_unreachable(index):
            return self._transfers.has_moved(seconds, index)
        is_cut = isinstance(error, UnreachableError)
        return is_cut and self._transfers.has_moved(SILENCE * seconds, index)

    async def _pieces(
        self,
        index: int,
        request: Pull,
        arrival: Arrival,
        base: Base | None,
        check_round: Callable[[int], None],
    ) -> tuple[Model, list[memoryview]]:
        """Return the last reply, and all the bytes of the snapshot."""
        width = WIDTH[self._plan.network.precision]
        most = self._size * width, self._initial.size * width if request.gradient else 0

        async def ask(wanted: Wanted) -> Answer[Model]:
            wanted = wanted.model_copy(update={"base": base.digest if base else ""})
            exactly = {"round": arrival.round, "staleness": 0} if arrival.content else {}
            asked = request.model_copy(update={"wanted": wanted, **exactly})
            reply, chunks = await self._ask(index, "data", asked, sum(most))
            is_short = reply.model_bytes < most[0] and not self._plan.quantisation
            if is_short or reply.model_bytes > most[0] or reply.gradient_bytes != most[1]:
                raise ProtocolError(f"a model of {reply.model_bytes} bytes, not {most[0]}")
            check_round(reply.round)
            if not self._plan.quantisation and any(len(chunk) % width for chunk in chunks):
                raise ProtocolError("a chunk splits a value")
            total = reply.model_bytes + reply.gradient_bytes
            return Answer(reply, chunks, reply.piece, reply.round, total)

        reply, content = await self._transfers.fetch(index, arrival, ask)
        assert content is not None, "a model always has its piece"
        return reply, [content[: reply.model_bytes], content[reply.model_bytes :]]

    def _decoded(
        self, index: int, reply: Model, chunks: list[memoryview], base: Base | None
    ) -> Received:
        """Return what the bytes of a reply hold, and keep it as a base. Raises ProtocolError."""
        network, trainable, g = self._plan.network, self._initial.size, None
        piece = reply.piece
        if reply.gradient_bytes:
            g = take_vector([chunks.pop()], trainable, network.precision, network.norm_limit)
        model: Values
        if piece.base:
            if base is None or base.digest != piece.base:
                raise ProtocolError("a change against another base than was asked for")
            model = self._bases.model_of(chunks[0], base)
            check_values(model, network.norm_limit, trainable)
        elif self._plan.quantisation:
            model = decoded(chunks, self._initial, self._size, network.norm_limit)
        else:
            taken: list[Buffer] = [*chunks]
            chunks.clear()  # so that each is freed once it is copied
            model = take_vector(taken, self._size, network.precision, network.norm_limit, trainable)
        if isinstance(model, Rounded) and self._plan.sends_changes:
            check_digest(model, piece.model)
            self._bases.keep(index, reply.round, model)
        return Received(model, g, reply.samples, reply.round)
