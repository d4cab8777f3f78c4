"""The asking side of a transport: one connection for each address, and the replies on it."""

from __future__ import annotations

import asyncio
import itertools
import math
from collections import OrderedDict
from collections.abc import Collection, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Any, Protocol

import zmq
import zmq.asyncio

from peer.errors import (
    GivenUpError,
    MisdirectedError,
    NotAdmittedError,
    ProtocolError,
    RefusedError,
    SilentError,
    UnreachableError,
    UserError,
    VersionError,
)
from peer.network.security.zap import NOT_ADMITTED, complaint, level_of, observe, present
from peer.network.transport.arrivals import LONGEST_QUEUE
from peer.network.transport.endpoint import FRAME_MARGIN, HANDSHAKE, Endpoint
from peer.network.transport.link import Link, Pending, Tunnel, most_chunks
from peer.network.transport.strain import Strain, time_limit
from peer.network.wire.address import HostPort, is_key_address, key_of, parse_address, shown_address
from peer.network.wire.coding import decode, encode
from peer.network.wire.counters import Fault
from peer.network.wire.fields import CHUNK, Reason
from peer.network.wire.messages import Ping, PingRequest, Pong, Refused, Reply, Request

MAX_LINKS = 512
"""Connections to others that are kept open; the least recently used is closed first."""
SPARE_LINKS = 16
"""[choice] Connections that stay open in a crowd only because they were used last."""
IDLE_LINK = 120.0
"""Seconds after which an unused connection is closed."""
HASTY = 3.0
"""A request that is given fewer seconds can do without its answer, and gets no more time."""


class Dialer(Protocol):
    """What a transport needs of `peer.network.reach.dialer.Dialer`."""

    def attach(self, ports: Sequence[int], strain: Strain) -> str: ...
    def has_reached(self, address: str) -> bool: ...
    async def open(self, address: str) -> Tunnel: ...


class Client:
    """Sends the requests of an endpoint; `dialer` opens the ways to key addresses."""

    def __init__(self, endpoint: Endpoint, dialer: Dialer | None) -> None:
        self._endpoint, self._dialer = endpoint, dialer
        self._ids = (number % 2**32 for number in itertools.count())  # `cycle` would keep them all
        self._opening: dict[str, asyncio.Future[UnreachableError | None]] = {}
        self._links: OrderedDict[str, Link] = OrderedDict()
        self._retired: dict[Link, None] = {}
        """Connections that are used no more, and are closed as soon as nobody waits on them."""
        self._set_aside: dict[str, Link] = {}
        """Connections that fell silent. They may be dead or slow, so an answer brings them back."""
        self._is_closing = False

    async def request(
        self, address: str, request: Request[Any], seconds: float, max_payload: int, of: str | None
    ) -> tuple[Reply, list[memoryview]]:
        """See `Transport.request`."""
        if self._endpoint.credentials is not None:
            self._endpoint.credentials.check()
        loop = asyncio.get_running_loop()
        started = loop.time()
        number = next(self._ids)
        header = encode(request, id=number, sender=self._endpoint.sender, plan=self._endpoint.plan)
        pending = Pending(request.reply, max_payload, of, loop.create_future())
        # A request that is cancelled when its reply fails leaves an error that nobody looks at.
        pending.reply.add_done_callback(lambda reply: reply.cancelled() or reply.exception())
        link: Link | None = None

        def is_excused(overdue: float) -> bool:
            grace = 0.0 if link is None else link.grace.at(loop.time())
            if max(overdue, 0.0) < max(grace, self._endpoint.activity.strain.allowance):
                return True
            if seconds < HASTY or isinstance(request, Ping | PingRequest):
                return False
            if link is not None and link.is_delivering(pending, overdue, loop.time()):
                return True
            return overdue < LONGEST_QUEUE and self._endpoint.is_congested

        try:
            async with time_limit(seconds, is_excused):
                link = await self._link(address, is_member=bool(of))
                link.pending[number] = pending
                link.used = started
                leaves = self._endpoint.shaper is None or await self._endpoint.shaper.leave(
                    address, 0
                )
                if leaves:
                    await self._endpoint.send(
                        link.channel, address, request, [header], math.inf, until=pending.reply.done
                    )
                if link.tunnel is not None and link.tunnel.splice is not None:
                    # Not earlier: the bytes of the handshake belong to no reply.
                    link.tunnel.splice.on_bytes = partial(self._count_bytes, link)
                reply, chunks = await pending.reply
                link.grace.note(started + seconds, loop.time())
                payload = sum(map(len, chunks))
                if self._endpoint.shaper and not await self._endpoint.shaper.arrive(
                    address, payload
                ):
                    raise TimeoutError
        except TimeoutError:
            silence = f"no answer from {shown_address(address)} within {seconds:.3g} s"
            if link is None or link.heard >= started:
                raise UnreachableError(silence) from None
            link.missed = link.missed or started + seconds
            raise self._give_up(link, silence) from None
        finally:
            if link is not None:
                link.pending.pop(number, None)
                if link in self._retired:
                    self._retire(link)
        if isinstance(reply, Refused):
            raise RefusedError(reply.reason, reply.detail)
        return reply, chunks

    def forget(self, address: str) -> None:
        """Close the connections to `address`; requests on them raise GivenUpError."""
        for link in [*self._links.values(), *self._retired, *self._set_aside.values()]:
            if link.address == address:
                link.fail(GivenUpError(f"{shown_address(address)} was given up"))
                self._retire(link)

    def connected_at(self, address: str) -> float | None:
        """See `Transport.connected_at`."""
        link = self._links.get(address)
        return None if link is None or link.tunnel is None else link.tunnel.opened

    def keep(self, address: str) -> None:
        """See `Transport.keep`."""
        if (link := self._links.get(address)) is not None:
            link.used = asyncio.get_running_loop().time()

    def close_spare(self, needed: Collection[str]) -> None:
        """See `Transport.close_spare`."""
        spare = [link for link in self._links.values() if link.address not in needed]
        for link in spare[:-SPARE_LINKS]:
            if not link.pending:
                self._retire(link)

    def close(self) -> None:
        """Fail the requests that wait, and refuse further ones."""
        for link in [*self._links.values(), *self._retired, *self._set_aside.values()]:
            link.fail(UnreachableError("the transport is closed"))
        self._is_closing = True

    async def _link(self, address: str, *, is_member: bool = False) -> Link:
        """Return the connection to `address`, made now if need be."""
        if self._is_closing:
            raise UnreachableError("the transport is closed")
        if self._dialer is not None and is_key_address(address):
            await self._open_tunnel(self._dialer, address)
        elif address not in self._links:
            keyless = key_of(address) is None
            if keyless is not (self._endpoint.credentials is None):
                raise UnreachableError(f"{address} {'has no key' if keyless else 'has a key'}")
            if is_key_address(address):
                raise UnreachableError(f"only invited devices find {shown_address(address)}")
            try:
                target = parse_address(address)
                host = await self._endpoint.resolve(target.host, "dial")
            except UserError as error:
                raise UnreachableError(error.message) from None
            # While the name was looked up another request may have made the connection.
            if address not in self._links:
                self._add_link(address, HostPort(host, target.port).url, is_member=is_member)
        self._links.move_to_end(address)
        return self._links[address]

    def _add_link(self, address: str, url: str, *, is_member: bool = False) -> Link:
        while len(self._links) >= MAX_LINKS:
            self._retire(next(iter(self._links.values())))
        link = self._links[address] = self._connect(address, url, is_member=is_member)
        collect = link.channel.serve(partial(self._collect, link), link.most_frames)
        self._endpoint.spawn(collect, f"collect-{address}")
        return link

    async def _open_tunnel(self, dialer: Dialer, address: str) -> None:
        """See to a link to a key address. The search for a way outlives a request that times out.

        Raises UnreachableError.
        """
        if (link := self._links.get(address)) is not None:
            if link.tunnel is None or not link.tunnel.ended.is_set():
                return
            self._retire(link)  # `_keep_tunnel` has not had its turn yet
        if address not in self._opening:
            self._opening[address] = asyncio.get_running_loop().create_future()
            self._endpoint.spawn(self._keep_tunnel(dialer, address), f"tunnel-{address}")
        failure = await asyncio.shield(self._opening[address])
        if address in self._links:
            return
        if failure is not None:
            raise type(failure)(str(failure))
        raise UnreachableError(f"the way to {shown_address(address)} broke")

    async def _keep_tunnel(self, dialer: Dialer, address: str) -> None:
        failure: UnreachableError | None = None
        try:
            tunnel = await dialer.open(address)
            if address in self._links:  # the old one has answered; an unused tunnel ends by itself
                return
            link = self._add_link(address, tunnel.url)
        except UnreachableError as error:
            failure = error
            return
        finally:
            self._opening.pop(address).set_result(failure)
        link.tunnel = tunnel
        await tunnel.ended.wait()
        if tunnel.is_broken and not link.socket.closed:
            self._endpoint.arrivals.forget(address)
            link.fail(UnreachableError(f"the way to {shown_address(address)} broke"))
        self._retire(link)

    def _give_up(self, link: Link, silence: str) -> UnreachableError:
        """Act on a connection that was silent for a whole request, and return the error."""
        why = complaint(link.monitor) if link.monitor is not None else ""
        now = asyncio.get_running_loop().time()
        if why:
            culprit, detail = (link.address, why), f"{shown_address(link.address)}: {why}"
            self._endpoint.blame(Fault.HANDSHAKE, culprit, detail, level=level_of(why))
            self._retire(link)
            failure = NotAdmittedError if why == NOT_ADMITTED else UnreachableError
            return failure(f"{silence}: {why}")
        # On a long way or a busy machine, a ping ends before the handshake does.
        if now > (link.opened if link.tunnel is None else link.tunnel.opened) + HANDSHAKE:
            self._doubt(link)
        return SilentError(silence)

    def _doubt(self, link: Link) -> None:
        """Have the next request seek a new way, unless this silent one is known to be slow.

        On a full link a new connection would only be slower, with its many round trips.
        """
        is_slow = link.address in self._endpoint.arrivals.slow(asyncio.get_running_loop().time())
        if is_slow or self._links.get(link.address) is not link:
            return
        if link.address in self._set_aside:
            self._retire(link)
        else:
            self._set_aside[link.address] = self._links.pop(link.address)

    def _count_bytes(self, link: Link, size: int) -> None:
        now = asyncio.get_running_loop().time()
        if link.inflow.add(size, now):
            self._endpoint.arrivals.note_trickle(link.address, now)
        self._bring_back(link)

    def _bring_back(self, link: Link) -> None:
        if self._set_aside.get(link.address) is link:
            if link.address in self._links:
                self._retire(self._links[link.address])
            self._links[link.address] = self._set_aside.pop(link.address)

    def _connect(self, address: str, url: str, *, is_member: bool) -> Link:
        """Return a new connection. Raises UnreachableError when too many files are open."""
        with ExitStack() as undone:
            try:
                dealer = self._endpoint.socket(zmq.DEALER)
                undone.callback(self._endpoint.close, dealer)
                dealer.set(zmq.IMMEDIATE, 1)
                dealer.set(zmq.IPV6, "[" in url)
                dealer.set(zmq.MAXMSGSIZE, CHUNK + FRAME_MARGIN)
                dealer.set(zmq.LINGER, 0)
                dealer.set(zmq.SNDHWM, 64)
                key = key_of(address)
                if self._endpoint.credentials is not None and key is not None:
                    present(self._endpoint.credentials, dealer, key)
                encrypted = self._endpoint.credentials is not None
                # A monitor doubles the cost, and without keys no member's handshake can fail.
                monitor = (
                    observe(dealer, encrypted=encrypted) if encrypted or not is_member else None
                )
            except zmq.ZMQError as error:
                raise UnreachableError(f"no connection: {error.strerror}") from None
            undone.pop_all()
        if monitor is not None:
            self._endpoint.adopt(monitor)
        dealer.connect(url)
        now = asyncio.get_running_loop().time()
        return Link(address, self._endpoint.channels[dealer], used=now, monitor=monitor, opened=now)

    def _collect(self, link: Link, frames: list[zmq.Frame]) -> None:
        if link.monitor is not None and self._endpoint.credentials is None:
            # It does not encrypt either, and so for good: one socket less.
            link.socket.disable_monitor()
            self._endpoint.close(link.monitor)
            link.monitor = None
        link.heard = asyncio.get_running_loop().time()
        link.inflow.partial = 0
        self._bring_back(link)
        self._deliver(link, frames[0].buffer, [chunk.buffer for chunk in frames[1:]])

    def _deliver(self, link: Link, header: memoryview, chunks: list[memoryview]) -> None:
        """Hand one reply to the request that waits for it."""
        versions = self._endpoint.versions
        try:
            reply = decode(header)
            if not isinstance(reply, Reply):
                raise ProtocolError(f"{reply.kind} is not a reply")
        except ProtocolError as error:
            # It cannot be told whose reply this was meant to be: trust none of this connection's.
            self._endpoint.counters.fault(Fault.BAD_REPLY)
            if isinstance(error, VersionError):
                versions.note(error, error.sender, link.place, link.heard, dialled=True)
            link.fail(error)
            return
        if not reply.sender or reply.sender != self._endpoint.sender:
            versions.understood(reply.sender, link.place)
        payload = sum(map(len, chunks))
        self._endpoint.counters.received(reply.kind, len(header), payload)
        if isinstance(reply, Refused) and reply.reason is Reason.NOT_ADMITTED:
            # Nothing that is asked on this connection is even read there.
            told = f"{shown_address(link.address)}: {NOT_ADMITTED}"
            self._endpoint.blame(Fault.HANDSHAKE, (link.address, NOT_ADMITTED), told)
            link.fail(NotAdmittedError(told))
            self._retire(link)
            return
        pending = link.pending.get(reply.id)
        missed, link.missed = link.missed, None
        if pending is None or pending.reply.done():
            self._endpoint.counters.fault(Fault.LATE)
            if missed is not None:
                link.grace.note(missed, link.heard)
            if isinstance(reply, Pong):
                self._endpoint.arrivals.note_slow(link.address, link.heard)
            return
        if pending.of not in (None, reply.sender):
            pending.reply.set_exception(MisdirectedError(link.address, reply.sender))
            return
        try:
            if not isinstance(reply, pending.expected | Refused):
                raise ProtocolError(f"{reply.kind} instead of {pending.expected.__name__}")
            limit = 0 if isinstance(reply, Refused) else pending.max_payload
            if payload > limit or len(chunks) > most_chunks(limit):
                raise ProtocolError(f"{len(chunks)} chunks of {payload} bytes, at most {limit}")
        except ProtocolError as error:
            self._endpoint.counters.fault(Fault.BAD_REPLY)
            pending.reply.set_exception(error)
            return
        pending.reply.set_result((reply, chunks))

    def _retire(self, link: Link) -> None:
        """Use `link` no more, and close it once nobody waits on it."""
        if self._links.get(link.address) is link:
            del self._links[link.address]
        if self._set_aside.get(link.address) is link:
            del self._set_aside[link.address]
        if link.pending:
            self._retired[link] = None
        else:
            self._retired.pop(link, None)
            self._endpoint.close(link.socket)
            if link.monitor is not None:
                self._endpoint.close(link.monitor)

    async def close_idle(self) -> None:
        """Close the connections that are not used any more; never returns."""
        while True:
            await self._endpoint.activity.pause(IDLE_LINK / 4, IDLE_LINK)
            oldest = asyncio.get_running_loop().time() - IDLE_LINK
            for link in [*self._links.values(), *self._set_aside.values()]:
                if link.used < oldest and not link.pending:
                    self._retire(link)
