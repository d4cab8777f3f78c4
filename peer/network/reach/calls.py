"""The handshake at a gateway: a greeting, one signed call, and one signed answer.

The gateway greets with a nonce. The caller signs that nonce, the id of the node that it means to
call, and its own nonce, so a call holds for one connection. The answer signs the call. Nothing in
the handshake is secret; what follows it is CURVE's.

A gateway that does not greet directly is called through the proxy of the environment, if any.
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

from peer.base import audit, traffic
from peer.errors import (
    DeniedError,
    OtherNodeError,
    ProtocolError,
    ProxyError,
    ProxyRefusalError,
    UnreachableError,
)
from peer.network.reach.proxy import Proxy, is_exempt, proxy_variable
from peer.network.reach.proxy_handshake import pass_proxy
from peer.network.reach.proxy_memory import ProxyMemory
from peer.network.security.identity import IdentityKey, Signed, SignedPurpose
from peer.network.transport.strain import time_limit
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
DIRECT_LEAD: Final = 0.3
"""Seconds by which the last direct attempt has the lead over the proxy."""
PROXY_LEAD: Final = 1.0
"""Seconds by which the proxy has the lead where it was needed before."""

proxy_memory = ProxyMemory()

Item = TypeVar("Item")


class Verb(StrEnum):
    """What a call asks for.

    hello: the answer alone. open: a splice to one of the gateway's ZeroMQ sockets. dial-back: an
    `echo` at the caller's address. reserve: notices from a relay. carry: a splice to a node that
    has a reservation. summon: that node is to dial the caller. accept: this connection is the one
    that a notice asked for. check and redeem are signed with a ticket. leave: the bootstrap node is
    to end the caller's membership. remind: a member list follows, which the bootstrap node has
    signed and may have lost.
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
    REMIND = "remind"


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
    BEHIND = "it has lost the caller's member list"
    NAME_WANTED = "the ticket needs the device's name"
    FULL = "no place is free"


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
    traffic.count(size)
    return content


async def _send(connection: socket.socket, to: str, content: bytes | Signed) -> None:
    if isinstance(content, Signed):
        content = len(frame := content.pack()).to_bytes(2) + frame
    audit.record(to, "handshake", len(content))
    traffic.count(len(content))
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


async def _connected(address: HostPort) -> socket.socket:
    """Return a connection to an IP address. Raises UnreachableError."""
    try:
        async with time_limit(PATIENCE):
            return await connect(address)
    except ConnectionRefusedError:
        raise UnreachableError(f"nobody listens at {address}") from None
    except OSError:
        raise UnreachableError(f"no connection to {address}") from None


async def _greeted(address: HostPort, node: str) -> Answered:
    """Return a connection to the gateway that says that it is `node`, and its nonce."""
    return await _hear_greeting(await _connected(address), address, node)


async def _hear_greeting(
    connection: socket.socket, address: HostPort, node: str, no_gateway: ProxyError | None = None
) -> Answered:
    """Return a new connection with its nonce, or close it and raise UnreachableError.

    `no_gateway` is the error for silence and for another protocol, which may be a proxy's doing.
    """
    try:
        try:
            async with time_limit(PATIENCE):
                if await read(connection, 2) != MAGIC[:2]:
                    raise no_gateway or OtherNodeError(
                        f"{address} answers, but it takes no tickets"
                    )
                greeting = await read(connection, len(MAGIC) - 2 + 16 + NONCE)
        except OSError:
            raise no_gateway or UnreachableError(f"{address} does not greet") from None
        if not greeting.startswith(MAGIC[2:]):
            raise OtherNodeError(f"{address} greets in another protocol")
        if greeting[-16 - NONCE : -NONCE].hex() != node:
            raise OtherNodeError(f"the node at {address} has another key")
    except BaseException:
        connection.close()
        raise
    return Answered(connection, [greeting[-NONCE:].hex()])


async def _connect_to_proxy(proxy: Proxy) -> socket.socket:
    """Return a connection to the quickest address of a proxy. Raises ProxyError."""
    try:
        places = enumerate(_in_order(await _looked_up(proxy.address)))
        attempts = [(STAGGER * place, partial(_connected, address)) for place, address in places]
        return await race(attempts, lambda lost: lost.close())
    except UnreachableError as error:
        hint = f"check the host and the port in {proxy.variable}"
        raise ProxyError(f"{proxy} is out of reach: {error}", hint) from None


async def _greeted_by_proxy(proxy: Proxy, address: HostPort, node: str) -> Answered:
    """As `_greeted`, for a name too. Raises ProxyError or OtherNodeError."""
    proxy_memory.check(proxy, address)
    connection = await _connect_to_proxy(proxy)
    try:
        try:
            async with time_limit(2 * PATIENCE):  # the proxy looks the name up, and connects
                await pass_proxy(connection, proxy, address)
        except TimeoutError:
            hint = f"check {proxy.variable}, and that the node's firewall lets the proxy in"
            raise ProxyError(f"{proxy} does not connect to {address} in time", hint) from None
        except ProxyRefusalError as refusal:
            proxy_memory.note_refusal(proxy, address, refusal)
            raise
    except BaseException:
        connection.close()
        raise
    inspected = ProxyError(
        f"{proxy} accepts {address}, but no node greets through it: it may inspect TLS",
        f"panmesh does not speak TLS: ask to exempt {address} from TLS inspection, and check that "
        "no web server has that port",
    )
    greeted = await _hear_greeting(connection, address, node, inspected)
    proxy_memory.note_passage(node, proxy, address)
    return greeted


async def _greeted_either_way(addresses: Iterable[HostPort], node: str) -> Answered:
    """Race the direct attempts against those through the proxy, so that no fault of a proxy can
    spoil a direct connection. A ProxyError says why both have failed."""
    addresses = [*dict.fromkeys(addresses)]
    variable = proxy_variable()
    targets = [address for address in addresses if variable and not is_exempt(address)]
    preferred = proxy_memory.preferred_address(node)
    direct_failure: UnreachableError | None = None

    async def directly() -> Answered:
        nonlocal direct_failure
        try:
            greeted = await _first_greeted(addresses, node)
        except UnreachableError as error:
            direct_failure = error
            raise
        proxy_memory.passages.pop(node, None)
        return greeted

    if variable is None or not targets:
        return await directly()

    async def by_proxy() -> Answered:
        attempt = partial(_greeted_by_proxy, Proxy.of(variable))
        places = enumerate(sorted(targets, key=lambda address: address != preferred))
        attempts = [(STAGGER * place, partial(attempt, address, node)) for place, address in places]
        return await race(attempts, lambda lost: lost.connection.close())

    ways = [(0.0, directly), (STAGGER * (len(addresses) - 1) + DIRECT_LEAD, by_proxy)]
    if preferred in targets:
        ways = [(0.0, by_proxy), (PROXY_LEAD, directly)]
    try:
        return await race(ways, lambda lost: lost.connection.close())
    except ProxyError as error:
        if isinstance(direct_failure, OtherNodeError):
            raise direct_failure from None
        raise ProxyError(f"{direct_failure}, and {error}", error.hint) from None


async def call(
    key: IdentityKey, node: str, addresses: Iterable[HostPort], verb: Verb, *arguments: str
) -> Answered:
    """Call the gateway of the node of an id, at the first of its addresses that greets.

    Raises DeniedError for that node's refusal, and UnreachableError for all else.
    """
    # A dial-back tests the direct path. Through a proxy, it would have the proxy's host dialled.
    reach = _first_greeted if verb in (Verb.DIAL_BACK, Verb.ECHO) else _greeted_either_way
    connection, (nonce,) = await reach(addresses, node)
    try:
        texts = [nonce, node, secrets.token_hex(NONCE), verb, *arguments]
        signed = key.sign(SignedPurpose.CALL, msgpack.packb(texts))
        try:
            async with time_limit(2 * PATIENCE):  # a relay waits for the other node first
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
    running: list[asyncio.Future[Item]] = []
    failures: list[UnreachableError] = []

    def dropped(task: asyncio.Future[Item]) -> None:
        if not task.cancelled() and task.exception() is None:
            drop(task.result())

    try:
        while waiting or running:
            if waiting and (not running or loop.time() >= began + waiting[0][0]):
                running.append(asyncio.ensure_future(waiting.pop(0)[1]()))
            pause = max(0.0, began + waiting[0][0] - loop.time()) if waiting else None
            done, _ = await asyncio.wait(running, timeout=pause, return_when="FIRST_COMPLETED")
            for task in sorted(done, key=running.index):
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
        self._running: dict[asyncio.Task[None], None] = {}

    def __len__(self) -> int:
        return len(self._running)

    def start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run `work`, which handles its own failures."""
        task = asyncio.create_task(work)
        self._running[task] = None
        task.add_done_callback(self._running.pop)
        return task

    async def close(self) -> None:
        """Cancel the tasks, and wait for their ends."""
        for task in self._running:
            task.cancel()
        await asyncio.gather(*self._running, return_exceptions=True)
