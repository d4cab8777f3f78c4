"""A node's one TCP port: it checks who calls, and splices members to the node's ZeroMQ sockets.

Those sockets listen on loopback only, so strangers never reach libzmq. Before its call is verified,
a connection costs one task, a kilobyte and three seconds at most.
"""

from __future__ import annotations

import asyncio
import errno
import secrets
import socket
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Final

from peer.errors import DeniedError, ProtocolError, UnreachableError, UserError
from peer.network.reach import calls
from peer.network.reach.calls import PATIENCE, Call, Denial, Tasks, Verb
from peer.network.reach.splice import Splice
from peer.network.security.limits import Allowance, Limiter
from peer.network.security.member_list import ListedCredentials
from peer.network.security.zap import Blame
from peer.network.transport.strain import time_limit
from peer.network.wire.address import CONTROL, LAST_PORT, HostPort, resolve, unmapped
from peer.network.wire.counters import Fault
from peer.wording import flag

ACCEPTED_AT_ONCE: Final = 16
MAX_UNKNOWN: Final = 1024
MAX_UNKNOWN_PER_HOST: Final = 128
"""Connections whose call is not verified yet; further ones are closed at once."""
MAX_SPLICES: Final = 32
"""Connections of one member to this node's sockets; a further one ends the oldest."""
CALLS: Final = Allowance(requests=100, request_burst=2000)
"""Calls of one member per second, and in a burst."""
DIAL_BACKS: Final = Allowance(requests=0.5, request_burst=10)
DIAL_BACK_PATIENCE: Final = 2.0


@dataclass
class Visit:
    """A verified `call` from the IP address `host`. Its connection is closed after the handler,
    unless that has taken it."""

    call: Call
    host: str
    connection: socket.socket
    is_taken: bool = False

    def take(self) -> socket.socket:
        """Return the connection, which the caller owns from now on."""
        self.is_taken = True
        return self.connection

    def arguments(self, count: int) -> list[str]:
        """Return the first `count` arguments. Raises DeniedError without them."""
        if len(self.call.arguments) < count:
            raise DeniedError(Denial.UNKNOWN)
        return self.call.arguments[:count]


Handler = Callable[[Visit], Awaitable[None]]
"""Answers a visit by `Gateway.answer`, or raises DeniedError."""


class Gateway:
    """Listens once it is bound. `handlers` answer members; `guest_handlers` answer anybody, and
    check the signer themselves. `ports` are those of this node's ZeroMQ sockets on loopback."""

    def __init__(self, credentials: ListedCredentials, blame: Blame) -> None:
        self.port = 0
        self.ports: Sequence[int] = ()
        self.handlers: dict[str, Handler] = {
            Verb.HELLO: lambda visit: self.answer(visit, visit.host),
            Verb.OPEN: self._open,
            Verb.DIAL_BACK: self.dial_back,
        }
        self.guest_handlers: dict[str, Handler] = {Verb.ECHO: self._echo}
        self.screen: Callable[[Visit], None] = lambda _: None
        """Sees a call before `handlers` do, whoever has signed it, and may raise DeniedError."""
        self._credentials, self._blame = credentials, blame
        self._listener: socket.socket | None = None
        self._tasks = Tasks()
        self._unknown: Counter[str] = Counter()
        self._calls, self._dial_backs = Limiter(CALLS), Limiter(DIAL_BACKS)
        self._splices: dict[Splice, str] = {}
        self._expected: dict[str, tuple[str, asyncio.Future[socket.socket]]] = {}
        self._echoes: dict[str, asyncio.Event] = {}
        self.handlers[Verb.ACCEPT] = self._accept

    def bind(self, address: HostPort, before: int = 0) -> None:
        """Listen at an address; `::` is every address of IPv4 and IPv6. Port 0 takes the port of
        `before` if it is free, else any. Raises UserError."""
        try:
            host = resolve(address.host)
            if host == "::" and not socket.has_dualstack_ipv6():
                host = "0.0.0.0"  # noqa: S104 - all addresses were asked for
            try:
                listener = _listening(HostPort(host, address.port or before))
            except OSError:
                if address.port or not before:
                    raise
                listener = _listening(HostPort(host, 0))
        except (OSError, UnicodeError) as error:
            why = str(getattr(error, "strerror", "") or error).partition(" (while")[0].lower()
            used = getattr(error, "errno", 0) == errno.EADDRINUSE
            hint = "is it running already? If not, " if used else ""
            raise UserError(
                f"cannot listen on {address}: {why}",
                f"{hint}give " + flag("listen") + " another HOST:PORT",
            ) from None
        listener.setblocking(False)
        self._listener, self.port = listener, listener.getsockname()[1]
        asyncio.get_running_loop().add_reader(listener, self._arrive, listener)

    async def close(self) -> None:
        """Stop listening, and end every connection."""
        if self._listener is not None:
            asyncio.get_running_loop().remove_reader(self._listener)
            self._listener.close()
        await self._tasks.close()
        self.cut()

    def cut(self, peer: str | None = None) -> None:
        """End the connections of a member to this node's sockets; of all without one."""
        for splice in [own for own, caller in self._splices.items() if peer in (None, caller)]:
            splice.close()

    async def answer(self, visit: Visit, *values: str) -> None:
        """Accept a call. Raises OSError."""
        await calls.answer(visit.connection, self._credentials.key, visit.call, *values)

    async def serve(self, connection: socket.socket, caller: str, channel: int) -> None:
        """Splice a member's connection to a ZeroMQ socket; it is owned from now on."""
        try:
            # The loser of a race says nothing, and would count as a failed handshake in ZeroMQ.
            async with time_limit(2 * PATIENCE):
                first = await calls.read(connection, 1)
                port = self.ports[0 if channel == CONTROL else -1]
                inner = await calls.connect(HostPort("127.0.0.1", port))
        except BaseException as error:
            connection.close()
            if not isinstance(error, OSError):
                raise
            return
        with suppress(OSError):  # the splice notices it
            inner.send(first)
        own = [splice for splice, holder in self._splices.items() if holder == caller]
        if len(own) >= MAX_SPLICES and caller:
            own[0].close()
        self._splices[Splice(connection, inner, self._forget)] = caller

    @contextmanager
    def expecting(self, peer: str) -> Iterator[tuple[str, asyncio.Future[socket.socket]]]:
        """Yield a one-time token, and the connection on which `peer` accepts it.

        The block owns the connection only if it ends without an error.
        """
        token, arrival = secrets.token_hex(16), asyncio.get_running_loop().create_future()
        self._expected[token] = peer, arrival
        try:
            yield token, arrival
        except BaseException:
            if arrival.done() and not arrival.cancelled():
                arrival.result().close()
            raise
        finally:
            arrival.cancel()
            self._expected.pop(token, None)

    @contextmanager
    def listening_for_echo(self) -> Iterator[tuple[str, asyncio.Event]]:
        """Yield a nonce, and an event that is set when somebody brings it to this gateway."""
        nonce = secrets.token_hex(16)
        self._echoes[nonce] = asyncio.Event()
        try:
            yield nonce, self._echoes[nonce]
        finally:
            del self._echoes[nonce]

    async def dial_back(self, visit: Visit) -> None:
        """Bring a nonce to a port of the caller. The host is the observed one, never a named one,
        so that nobody can aim this node at a third party."""
        port, nonce, peer = visit.arguments(3)
        if not (port.isascii() and port.isdigit() and len(port) < 6 and 0 < int(port) <= LAST_PORT):
            raise DeniedError(Denial.UNKNOWN)
        now = asyncio.get_running_loop().time()
        if not self._dial_backs.admits(visit.call.caller.encode(), now):
            raise DeniedError(Denial.BUSY)
        with suppress(UnreachableError, TimeoutError):
            async with time_limit(DIAL_BACK_PATIENCE):
                target = HostPort(visit.host, int(port))
                await calls.ask(self._credentials.key, peer, [target], Verb.ECHO, nonce[:32])
        await self.answer(visit, visit.host)

    def _forget(self, splice: Splice) -> None:
        del self._splices[splice]

    def _arrive(self, listener: socket.socket) -> None:
        # With one caller in each turn of a slow loop, all would have given up before theirs.
        for _ in range(ACCEPTED_AT_ONCE):
            try:
                connection, source = listener.accept()
            except OSError as error:
                if error.errno in (errno.EMFILE, errno.ENFILE):  # or the loop would spin
                    asyncio.get_running_loop().remove_reader(listener)
                    self._tasks.start(self._listen_again(listener))
                return
            self._let_in(connection, unmapped(source[0].partition("%")[0]))

    def _let_in(self, connection: socket.socket, host: str) -> None:
        if self._unknown.total() >= MAX_UNKNOWN or self._unknown[host] >= MAX_UNKNOWN_PER_HOST:
            self._blame(Fault.LIMITED, ("gateway", host), f"{host}: too many silent connections")
            connection.close()
            return
        self._unknown[host] += 1
        self._tasks.start(self._receive(calls.tune(connection), host))

    async def _listen_again(self, listener: socket.socket) -> None:
        self._blame(Fault.LIMITED, "files", "too many open files: raise the limit (ulimit -n)")
        await asyncio.sleep(1.0)
        asyncio.get_running_loop().add_reader(listener, self._arrive, listener)

    async def _receive(self, connection: socket.socket, host: str) -> None:
        visit = None
        try:
            try:
                async with time_limit(PATIENCE):
                    call = await calls.hear_call(connection, self._credentials.key.peer)
            finally:
                self._unknown -= Counter([host])
            visit = Visit(call, host, connection)
            try:
                await self._handler_of(visit)(visit)
            except DeniedError as error:
                key = self._credentials.key
                await calls.answer(connection, key, call, error.detail, denial=error.denial)
        except ProtocolError as error:
            self._blame(Fault.UNDECODABLE, ("gateway", host), f"{host}: {error}")
        except OSError:
            pass  # a scanner, or the loser of a race between addresses
        finally:
            if visit is None or not visit.is_taken:
                connection.close()

    def _handler_of(self, visit: Visit) -> Handler:
        """Raises DeniedError for a call that is not answered."""
        caller, verb, credentials = visit.call.caller, visit.call.verb, self._credentials
        if verb in self.guest_handlers:
            return self.guest_handlers[verb]
        self.screen(visit)
        if not credentials.is_member(caller):
            name = credentials.name_of(caller)
            told = f"{name} is no longer a member" if name else f"{visit.host} is no member"
            self._blame(Fault.UNLISTED, ("gateway", visit.host, name), f"{told}, so it was refused")
            raise DeniedError(Denial.REVOKED if credentials.is_revoked(caller) else Denial.STRANGER)
        if not self._calls.admits(caller.encode(), asyncio.get_running_loop().time()):
            self._blame(Fault.LIMITED, ("calls", caller), f"{visit.host}: calls too often")
            raise DeniedError(Denial.BUSY)
        if verb not in self.handlers:
            raise DeniedError(Denial.UNKNOWN)
        return self.handlers[verb]

    async def _open(self, visit: Visit) -> None:
        channel = channel_of(*visit.arguments(1))
        await self.answer(visit)
        await self.serve(visit.take(), visit.call.caller, channel)

    async def _accept(self, visit: Visit) -> None:
        (token,) = visit.arguments(1)
        peer, arrival = self._expected.get(token, ("", None))
        if arrival is None or peer != visit.call.caller:
            raise DeniedError(Denial.ABSENT)
        del self._expected[token]
        await self.answer(visit)
        if not arrival.done():
            arrival.set_result(visit.take())

    async def _echo(self, visit: Visit) -> None:
        if (heard := self._echoes.get(visit.arguments(1)[0])) is None:
            raise DeniedError(Denial.UNKNOWN)
        heard.set()
        await self.answer(visit)


def channel_of(text: str) -> int:
    """Return the channel that a call names. Raises DeniedError."""
    if text not in ("1", "2"):
        raise DeniedError(Denial.UNKNOWN)
    return int(text)


def _listening(address: HostPort) -> socket.socket:
    family = socket.AF_INET6 if ":" in address.host else socket.AF_INET
    dual = address.host == "::"
    return socket.create_server(tuple(address), family=family, backlog=512, dualstack_ipv6=dual)
