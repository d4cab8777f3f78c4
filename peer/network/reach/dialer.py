"""Finds a way to the holder of a key, and offers it to ZeroMQ as a port on loopback.

The ways race, and the better ones start first: the member's own addresses, then the member dialling
this node, then its relays. A relayed tunnel is replaced as soon as a direct call succeeds.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from enum import StrEnum
from functools import partial
from typing import Final, NamedTuple

from peer.base.condition import Cause
from peer.errors import DeniedError, NotAdmittedError, UnreachableError
from peer.network.reach import calls
from peer.network.reach.board import Board, Routes
from peer.network.reach.calls import PATIENCE, Denial, Tasks, Verb
from peer.network.reach.gateway import Gateway
from peer.network.reach.relay import Notice, Relay
from peer.network.reach.splice import Splice
from peer.network.transport.strain import Strain, time_limit
from peer.network.wire.address import CONTROL, DATA, HostPort, key_of, parse_address, place

LEAD: Final = 0.4
"""Seconds by which a way has the lead over the next one."""
PROVEN_LEAD: Final = 2.0
"""The lead of a member's own addresses once a call there has succeeded."""
SEARCHES: Final = 32
"""[choice] The most searches for a way that run at once."""
RETRY_DIRECT: Final = 30.0
"""Seconds between two direct calls to the members that are reached through a relay."""


class Way(StrEnum):
    """How a tunnel leads to a member. reversed: the member has dialled this node."""

    DIRECT = "direct"
    REVERSED = "reversed"
    RELAYED = "relayed"


class _Found(NamedTuple):
    way: Way
    connection: socket.socket


@dataclass(eq=False)
class Tunnel:
    """One connection at `url` is spliced to a member. `opened` is the event loop's time.

    `ended` is set when it must no longer be used: it `is_broken`, or a better way is known.
    """

    peer: str
    way: Way
    url: str
    opened: float
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    is_broken: bool = False
    splice: Splice | None = None

    def cut(self) -> None:
        """Break it."""
        self.is_broken = True
        self.ended.set()
        if self.splice is not None:
            self.splice.close()


class Dialer:
    """Opens tunnels for the transport of one node. `relay` is that node's own, if it is one."""

    def __init__(self, board: Board, gateway: Gateway, relay: Relay | None) -> None:
        self.tunnels: dict[Tunnel, None] = {}
        self.is_revoked = False
        """Whether the bootstrap node has said so."""
        self._board, self._gateway, self._relay = board, gateway, relay
        self._credentials = board.credentials
        self._tasks = Tasks()
        self._strain = Strain()
        self._searches = 0
        self._search_ended = asyncio.Event()
        self._reached: set[str] = set()
        self._proven: set[str] = set()
        board.listeners.append(self._follow)

    def attach(self, ports: Sequence[int], strain: Strain) -> str:
        """Take the ports and the strain of this node's transport, and return the node's name."""
        self._strain = strain
        self._gateway.ports = ports
        return self._credentials.name

    def has_reached(self, address: str) -> bool:
        """Tell whether the last search for a way to a key address succeeded."""
        return self._credentials.holder_of(key_of(address)) in self._reached

    async def open(self, address: str) -> Tunnel:
        """Return a tunnel to a key address. Raises UnreachableError."""
        peer = self._credentials.holder_of(key_of(address))
        if peer is None:
            raise UnreachableError(f"{place(address)} is no member")
        channel = CONTROL if parse_address(address).port == CONTROL else DATA
        try:
            found = await self._search(peer, channel)
        except UnreachableError as error:
            self._reached.discard(peer)
            raise self._failure(peer, place(address), error) from None
        self._reached.add(peer)
        (self._proven.add if found.way is Way.DIRECT else self._proven.discard)(peer)
        try:
            listener = socket.create_server(("127.0.0.1", 0))
        except OSError as error:
            found.connection.close()
            raise UnreachableError(f"no connection: {error.strerror}") from None
        listener.setblocking(False)
        url = HostPort(*listener.getsockname()).url
        tunnel = Tunnel(peer, found.way, url, asyncio.get_running_loop().time())
        self.tunnels[tunnel] = None
        self._tasks.start(self._join(tunnel, listener, found.connection))
        return tunnel

    async def _search(self, peer: str, channel: int) -> _Found:
        """Race the ways to a member. A starved node runs fewer races, and at longer intervals,
        because every way that is tried in vain loads a relay. Raises UnreachableError."""
        is_node = peer == self._credentials.node.peer
        while not is_node and self._searches >= max(2, SEARCHES / self._strain.slowdown):
            await self._search_ended.wait()
        self._searches += 1
        try:
            ways = [(at * self._strain.slowdown, way) for at, way in self._ways(peer, channel)]
            return await calls.race(ways, lambda lost: lost.connection.close())
        finally:
            self._searches -= 1
            self._search_ended.set()
            self._search_ended.clear()

    def cut(self, peer: str | None = None) -> None:
        """Break the tunnels to a member; to all without one."""
        for tunnel in [own for own in self.tunnels if peer in (None, own.peer)]:
            tunnel.cut()

    async def run(self) -> None:
        """Try again and again to replace relayed tunnels; never returns."""
        while True:
            await asyncio.sleep(RETRY_DIRECT)
            relayed = {tunnel.peer for tunnel in self.tunnels if tunnel.way is Way.RELAYED}
            await asyncio.gather(*map(self._upgrade, sorted(relayed)))

    async def close(self) -> None:
        """End every tunnel."""
        await self._tasks.close()
        self.cut()

    @property
    def _own(self) -> Routes:
        return self._board.routes_of(self._credentials.key.peer)

    def _failure(self, peer: str, name: str, error: UnreachableError) -> UnreachableError:
        if peer != self._credentials.node.peer:
            return UnreachableError(f"no way to {name}: {error}")
        denial = error.denial if isinstance(error, DeniedError) else None
        if denial == Denial.STRANGER:
            self._credentials.doubt.note(Cause.UNKNOWN_TO_NODE)
            return UnreachableError("the bootstrap node does not know this device")
        if denial == Denial.BEHIND:
            self._credentials.doubt.note(Cause.NODE_BEHIND)
            return UnreachableError("the bootstrap node has lost this device's member list")
        if denial == Denial.REVOKED:
            self.is_revoked = True
            return NotAdmittedError("the bootstrap node does not admit this device")
        return UnreachableError(str(error))

    def _ways(self, peer: str, channel: int) -> list[tuple[float, Callable[[], Awaitable[_Found]]]]:
        """Return the ways to a member, each after the seconds at which it starts."""
        ways: list[tuple[float, Callable[[], Awaitable[_Found]]]] = []
        own, start = self._credentials.key.peer, 0.0
        if addresses := self._board.addresses_of(peer, self._own.seen_at):
            ways.append((start, partial(self._direct, peer, addresses, channel)))
            start += PROVEN_LEAD if peer in self._proven else LEAD
        # An observer has a member's key, but neither its gateway nor its relay.
        relays = [r for r in self._board.routes_of(peer).relays if r != own or self._relay is None]
        is_here = self._relay is not None and self._relay.has(peer)
        if is_here or (relays and self._own.direct and self._gateway.port):
            ways.append((start, partial(self._reversed, peer, [] if is_here else relays, channel)))
            start += LEAD
        for relay in relays:
            ways.append((start, partial(self._relayed, peer, relay, channel)))
            start += LEAD
        return ways

    async def _direct(self, peer: str, addresses: list[HostPort], channel: int) -> _Found:
        key = self._credentials.key
        arguments = [str(channel)]
        # A device has no dealings with a node that is behind it. An observer may still look.
        names_list = peer == self._credentials.node.peer and bool(self._gateway.port)
        if names_list and self._credentials.statement is not None:
            arguments.append(str(self._credentials.members.serial))
        connection, _ = await calls.call(key, peer, addresses, Verb.OPEN, *arguments)
        if names_list:
            self._credentials.doubt.clear()
        return _Found(Way.DIRECT, connection)

    async def _relayed(self, peer: str, relay: str, channel: int) -> _Found:
        key, addresses = self._credentials.key, self._board.addresses_of(relay)
        connection, _ = await calls.call(key, relay, addresses, Verb.CARRY, peer, str(channel))
        return _Found(Way.RELAYED, connection)

    async def _reversed(self, peer: str, relays: list[str], channel: int) -> _Found:
        """Have a member dial this node: by a notice of one of its `relays`, else of this node's."""
        key = self._credentials.key
        with self._gateway.expecting(peer) as (token, arrival):
            if relays:
                ask = partial(self._summon, peer, str(channel), token)
                attempts = [(LEAD * at, partial(ask, relay)) for at, relay in enumerate(relays)]
                await calls.race(attempts, lambda _: None)
            elif self._relay is not None:
                self._relay.notify(peer, Notice(channel, key.peer, key.peer, token))
            with suppress(TimeoutError):
                async with time_limit(PATIENCE):
                    await asyncio.wait([arrival])
            if not arrival.done():
                raise UnreachableError("it did not dial back")
            return _Found(Way.REVERSED, arrival.result())

    async def _summon(self, peer: str, channel: str, token: str, relay: str) -> None:
        addresses = self._board.addresses_of(relay)
        await calls.ask(self._credentials.key, relay, addresses, Verb.SUMMON, peer, channel, token)

    async def _join(self, tunnel: Tunnel, listener: socket.socket, outer: socket.socket) -> None:
        """Splice the first connection to a tunnel's port."""

        def end(_: Splice | None = None) -> None:
            self.tunnels.pop(tunnel, None)
            tunnel.cut()

        try:
            with listener, suppress(OSError):
                async with time_limit(PATIENCE):
                    inner = await _first_connection(listener)
                tunnel.splice = Splice(calls.tune(inner), outer, end)
        finally:
            if tunnel.splice is None:
                outer.close()
            if tunnel.splice is None or tunnel.is_broken:
                end()

    def _follow(self, peer: str, before: Routes, routes: Routes) -> None:
        """Act on a member's new routes."""
        if peer == self._credentials.key.peer:
            # Members that are relayed may dial this node now.
            self._supersede(None if routes.direct and not before.direct else "")
        elif routes.has_moved(before):
            self._proven.discard(peer)
            self.cut(peer)
        elif routes.direct != before.direct:
            self._tasks.start(self._upgrade(peer))

    async def _upgrade(self, peer: str) -> None:
        if not any(own.peer == peer and own.way is Way.RELAYED for own in self.tunnels):
            return
        addresses = self._board.addresses_of(peer, self._own.seen_at)
        with suppress(UnreachableError):
            await calls.ask(self._credentials.key, peer, addresses, Verb.HELLO)
            self._proven.add(peer)
            self._supersede(peer)

    def _supersede(self, peer: str | None) -> None:
        """End the use of the relayed tunnels to a member, or to all; their requests may finish."""
        for tunnel in self.tunnels:
            if tunnel.way is Way.RELAYED and peer in (None, tunnel.peer):
                tunnel.ended.set()


async def _first_connection(listener: socket.socket) -> socket.socket:
    """Wait for a connection, and accept it. Raises OSError.

    The loop's `sock_accept` logs an InvalidStateError, and loses the connection, if it is cancelled
    in the turn of the loop in which the connection arrives.
    """
    loop = asyncio.get_running_loop()
    has_arrived = asyncio.Event()
    loop.add_reader(listener, has_arrived.set)
    try:
        await has_arrived.wait()
    finally:
        loop.remove_reader(listener)
    return listener.accept()[0]
