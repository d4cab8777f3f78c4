"""The handshake at a gateway: a greeting, one signed call, and one signed answer.

The gateway greets with a nonce. The caller signs that nonce, the id of the node that it means to
call, and its own nonce, so a call holds for one connection. The answer signs the call. Nothing in
the handshake is secret; what follows it is CURVE's.
"""

from __future__ import annotations

import asyncio
import secrets
import socket
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from contextlib import suppress
from enum import StrEnum
from functools import partial
from typing import Any, Final, NamedTuple, TypeVar

import msgpack

from peer.base import audit
from peer.errors import DeniedError, OtherNodeError, ProtocolError, UnreachableError
from peer.network.security.identity import IdentityKey, Signed, SignedPurpose
from peer.network.wire.address import GATEWAY_NAME, HostPort, is_ip

MAGIC: Final = GATEWAY_NAME + b" 1\n"
NONCE: Final = 16
MAX_FRAME: Final = 1024
PATIENCE: Final = 3.0
"""Seconds for a connection, and for each step of its handshake."""
LOOK_UP: Final = 20.0
"""Seconds for a name. glibc waits 5 s for each silent name server, of which it asks three."""
STAGGER: Final = 0.15
"""Seconds by which an address has the lead over the next one (RFC 8305)."""

Item = TypeVar("Item")


class Verb(StrEnum):
    """What a call asks for.

    hello: the answer alone. open: a splice to one of the gateway's ZeroMQ sockets. dial-back: an
    `echo` at the caller's address. reserve: notices from a relay. carry: a splice to a node that
    has a reservation. summon: that node is to dial the caller. accept: this connection is the one
    that a notice asked for. check and redeem are signed with a ticket. leave: the bootstrap node is
    to end the caller's membership.
    """

    HELLO = "hello"
    OPEN = "open"
    DIAL_BACK = "dial-back"
    ECHO = "echo"
    RESERVE = "reserve"
    CARRY = "carry"
    SUMMON = "summon"
    ACCEPT = "accept"
    CHECK = "check"
    REDEEM = "redeem"
    LEAVE = "leave"


class Denial(StrEnum):
    """Why a gateway refuses a call."""

    STRANGER = "not a member"
    REVOKED = "revoked"
    UNKNOWN = "not understood"
    BUSY = "at its limit"
    ABSENT = "the other node is not there"
    NO_TICKET = "unknown ticket"
    USED = "used ticket"
    EXPIRED = "expired ticket"
    TAKEN = "a member by another name"


class Call(NamedTuple):
    """A verified call: the id of its signer, its verb and its arguments."""

    caller: str
    verb: str
    arguments: list[str]
    signature: bytes


class Answered(NamedTuple):
    """An accepted call: its connection, which the receiver owns, and the answer's values."""

    connection: socket.socket
    values: list[str]


def tune(connection: socket.socket) -> socket.socket:
    """Return a TCP socket that is non-blocking, sends at once, and notices a vanished host."""
    connection.setblocking(False)
    options = {"NODELAY": 1, "KEEPIDLE": 15, "KEEPINTVL": 5, "KEEPCNT": 3, "USER_TIMEOUT": 30_000}
    options["KEEPALIVE"] = options["KEEPIDLE"]  # as macOS calls it
    with suppress(OSError):  # macOS refuses options of a connection that has ended
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, value in options.items():
            if (option := getattr(socket, f"TCP_{name}", None)) is not None:
                connection.setsockopt(socket.IPPROTO_TCP, option, value)
    return connection


async def read(connection: socket.socket, size: int) -> bytes:
    """Return exactly `size` bytes, and read no further. Raises OSError."""
    content = b""
    while len(content) < size:
        part = await asyncio.get_running_loop().sock_recv(connection, size - len(content))
        if not part:
            raise ConnectionResetError(0, "the connection was closed")
        content += part
    return content


async def _send(connection: socket.socket, to: str, content: bytes | Signed) -> None:
    if isinstance(content, Signed):
        content = len(frame := content.pack()).to_bytes(2) + frame
    audit.record(to, "handshake", len(content))
    await asyncio.get_running_loop().sock_sendall(connection, content)


async def _receive(connection: socket.socket, purpose: SignedPurpose) -> tuple[Signed, list[str]]:
    """Return a frame and its texts, at least two. Raises OSError or ProtocolError."""
    if (size := int.from_bytes(await read(connection, 2))) > MAX_FRAME:
        raise ProtocolError(f"a frame of {size} bytes")
    signed = Signed.unpack(await read(connection, size), limit=MAX_FRAME)
    try:
        texts = msgpack.unpackb(signed.verify(purpose), max_array_len=16, max_map_len=0)
    except (ValueError, RecursionError, msgpack.UnpackException):
        texts = None
    if not isinstance(texts, list) or len(texts) < 2 or any(type(t) is not str for t in texts):
        raise ProtocolError("a frame that holds no texts")
    return signed, texts


async def hear_call(connection: socket.socket, own: str) -> Call:
    """Greet as the node of id `own`, and return the call. Raises OSError or ProtocolError."""
    nonce = secrets.token_bytes(NONCE)
    await _send(connection, "", MAGIC + bytes.fromhex(own) + nonce)
    signed, texts = await _receive(connection, SignedPurpose.CALL)
    if len(texts) < 4 or texts[:2] != [nonce.hex(), own]:
        raise ProtocolError("a call that was made for another connection")
    return Call(signed.signer, texts[3], texts[4:], signed.signature)


async def answer(
    connection: socket.socket, key: IdentityKey, call: Call, *values: str, denial: str = ""
) -> None:
    """Answer a call by `values`, or by a `denial`. Raises OSError."""
    payload = msgpack.packb([call.signature.hex(), denial, *values])
    await _send(connection, call.caller, key.sign(SignedPurpose.ANSWER, payload))


async def connect(address: HostPort) -> socket.socket:
    """Return a connection to an IP address. Raises OSError."""
    connection = socket.socket(socket.AF_INET6 if ":" in address.host else socket.AF_INET)
    try:
        await asyncio.get_running_loop().sock_connect(tune(connection), address)
    except BaseException:
        connection.close()
        raise
    return connection


async def _looked_up(address: HostPort) -> list[HostPort]:
    """Return the IP addresses of a host. Raises UnreachableError."""
    if is_ip(address.host):
        return [address]
    try:
        async with asyncio.timeout(LOOK_UP):
            loop = asyncio.get_running_loop()
            entries = await loop.getaddrinfo(address.host, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError) as error:
        why = getattr(error, "strerror", None) or str(error) or "no name server answers"
        raise UnreachableError(f"the name {address.host} has no address ({why})") from None
    return [HostPort(str(entry[4][0]), address.port) for entry in entries]


def _in_order(addresses: Iterable[HostPort]) -> list[HostPort]:
    return sorted(dict.fromkeys(addresses), key=lambda address: ":" not in address.host)


async def resolved(addresses: Iterable[HostPort]) -> list[HostPort]:
    """Return the IP addresses of hosts, IPv6 first; a name without one is left out."""
    found = await asyncio.gather(*map(_looked_up, addresses), return_exceptions=True)
    return _in_order(address for own in found if isinstance(own, list) for address in own)


async def _first_greeted(addresses: Iterable[HostPort], node: str) -> Answered:
    """Return `_greeted` of the quickest address. A name is looked up within the race, so that a
    slow name server delays no other address."""

    async def attempt(address: HostPort) -> Answered:
        if is_ip(address.host):
            return await _greeted(address, node)
        return await _first_greeted(await _looked_up(address), node)

    places = enumerate(_in_order(addresses))
    attempts = [(STAGGER * place, partial(attempt, address)) for place, address in places]
    return await race(attempts, lambda lost: lost.connection.close())


async def _greeted(address: HostPort, node: str) -> Answered:
    """Return a connection to the gateway that says that it is `node`, and its nonce."""
    try:
        async with asyncio.timeout(PATIENCE):
            connection = await connect(address)
    except ConnectionRefusedError:
        raise UnreachableError(f"nobody listens at {address}") from None
    except OSError:
        raise UnreachableError(f"no connection to {address}") from None
    try:
        try:
            async with asyncio.timeout(PATIENCE):
                if await read(connection, 2) != MAGIC[:2]:
                    raise OtherNodeError(f"{address} answers, but it takes no tickets")
                greeting = await read(connection, len(MAGIC) - 2 + 16 + NONCE)
        except OSError:
            raise UnreachableError(f"{address} does not greet") from None
        if not greeting.startswith(MAGIC[2:]):
            raise OtherNodeError(f"{address} runs another release of panmesh")
        if greeting[-16 - NONCE : -NONCE].hex() != node:
            raise OtherNodeError(f"the node at {address} has another key")
    except BaseException:
        connection.close()
        raise
    return Answered(connection, [greeting[-NONCE:].hex()])


async def call(
    key: IdentityKey, node: str, addresses: Iterable[HostPort], verb: Verb, *arguments: str
) -> Answered:
    """Call the gateway of the node of an id, at the first of its addresses that greets.

    Raises DeniedError for that node's refusal, and UnreachableError for all else.
    """
    connection, (nonce,) = await _first_greeted(addresses, node)
    try:
        texts = [nonce, node, secrets.token_hex(NONCE), verb, *arguments]
        signed = key.sign(SignedPurpose.CALL, msgpack.packb(texts))
        try:
            async with asyncio.timeout(2 * PATIENCE):  # a relay waits for the other node first
                await _send(connection, node, signed)
                reply, (echo, denial, *values) = await _receive(connection, SignedPurpose.ANSWER)
        except (OSError, ProtocolError):
            raise UnreachableError("the gateway broke off the handshake") from None
        if reply.signer != node or echo != signed.signature.hex():
            raise OtherNodeError("the node that answers has another key")
        if denial:
            known = denial in Denial.__members__.values()
            raise DeniedError(denial if known else Denial.UNKNOWN, "".join(values[:1]))
    except BaseException:
        connection.close()
        raise
    return Answered(connection, values)


async def ask(
    key: IdentityKey, node: str, addresses: Iterable[HostPort], verb: Verb, *arguments: str
) -> list[str]:
    """Return the values of a `call` whose connection has no further use."""
    connection, values = await call(key, node, addresses, verb, *arguments)
    connection.close()
    return values


async def race(
    attempts: Iterable[tuple[float, Callable[[], Awaitable[Item]]]], drop: Callable[[Item], None]
) -> Item:
    """Return the first result of attempts, and `drop` the others.

    An attempt begins after its seconds, or once all earlier ones have failed. Raises the most
    telling UnreachableError when all fail.
    """
    loop = asyncio.get_running_loop()
    waiting, began = sorted(attempts, key=lambda attempt: attempt[0]), loop.time()
    running: set[asyncio.Future[Item]] = set()
    failures: list[UnreachableError] = []

    def dropped(task: asyncio.Future[Item]) -> None:
        if not task.cancelled() and task.exception() is None:
            drop(task.result())

    try:
        while waiting or running:
            if waiting and (not running or loop.time() >= began + waiting[0][0]):
                running.add(asyncio.ensure_future(waiting.pop(0)[1]()))
            pause = max(0.0, began + waiting[0][0] - loop.time()) if waiting else None
            done, _ = await asyncio.wait(running, timeout=pause, return_when="FIRST_COMPLETED")
            for task in done:
                running.remove(task)
                try:
                    return task.result()
                except UnreachableError as error:
                    failures.append(error)
    finally:
        for task in running:
            task.cancel()
            task.add_done_callback(dropped)
    telling = [error for error in failures if type(error) is not UnreachableError]
    raise (telling or failures[::-1] or [UnreachableError("no address is known")])[0]


class Tasks:
    """Background tasks that end with their owner."""

    def __init__(self) -> None:
        self._running: set[asyncio.Task[None]] = set()

    def __len__(self) -> int:
        return len(self._running)

    def start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run `work`, which handles its own failures."""
        task = asyncio.create_task(work)
        self._running.add(task)
        task.add_done_callback(self._running.discard)
        return task

    async def close(self) -> None:
        """Cancel the tasks, and wait for their ends."""
        for task in self._running:
            task.cancel()
        await asyncio.gather(*self._running, return_exceptions=True)
