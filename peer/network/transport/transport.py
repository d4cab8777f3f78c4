"""Requests and replies over ZeroMQ.

Contract. A `Transport` binds one ROUTER for control and one for data, so that a ping never queues
behind models, and keeps one DEALER per address it has asked something. Every message from outside
passes `messages.decode`, or is counted and dropped. A bad request is logged once a sender; a bad
reply raises an error at the caller. A request gets at most one reply; a late reply is dropped.

Known traps, and what is done about them:
- A send that blocks makes all later ones of the same socket wait: all sends are non-blocking and
  tried again, each by its own task and for a bounded time.
- A connection to a host that vanished looks open for minutes: after a request during which nothing
  was heard, the next one to that address makes a new connection.
- libzmq resolves names in its only I/O thread: names are resolved before they reach it.
- CURVE without ZAP admits any key, and a context has one ZAP handler: a transport with credentials
  has a context and a `ZapHandler` of its own.
- A refused CURVE client never tries again: the next request makes a new connection, as above.
- MAXMSGSIZE bounds a frame, not the number of frames, and libzmq gathers all frames of a message
  first. Only admission and the memory limit of the process bound that. Of a message that has
  arrived, no more frames become objects than are allowed.
"""

from __future__ import annotations

import asyncio
import errno
import itertools
import logging
import math
import os
from collections import Counter, OrderedDict
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Protocol, Self

import zmq
import zmq.asyncio

from peer.errors import (
    MisdirectedError,
    NotAdmittedError,
    ProtocolError,
    RefusedError,
    SilentError,
    UnreachableError,
    UserError,
    VersionError,
)
from peer.network.security.limits import Allowance, Limiter
from peer.network.security.zap import (
    METADATA,
    NOT_ADMITTED,
    ZapHandler,
    complaint,
    level_of,
    observe,
    present,
)
from peer.network.transport.channel import Channel
from peer.network.transport.emulation import Shaper
from peer.network.transport.versions import VersionWatch
from peer.network.wire.address import (
    CONTROL,
    DATA,
    Answer,
    HostPort,
    check_ports,
    is_ip,
    is_key_address,
    is_loopback,
    key_address,
    key_of,
    parse_address,
    resolve,
    shown_address,
    what_answers,
    with_key,
)
from peer.network.wire.counters import Counters, Fault
from peer.network.wire.messages import (
    CHUNK,
    MAX_HEADER,
    PROTOCOL,
    REPLIES,
    Buffer,
    Observe,
    Reason,
    Refused,
    Reply,
    Request,
    ShowDevices,
    ShowPlan,
    decode,
    encode,
)

if TYPE_CHECKING:
    from peer.network.security.membership_file import Credentials

log = logging.getLogger(__name__)

Handler = Callable[[Request], Awaitable[tuple[Reply, Sequence[Buffer]]]]
"""Answers a request by a reply and its chunks.

Raises RefusedError to refuse. The chunks of a reply are not copied: they must not change any more.
"""

RENDEZVOUS_TIMEOUT = 3.0
"""Seconds that a bootstrap node or a sought peer has to answer."""
MAX_WAITING = 256
"""Requests that a transport works on at once; further ones are refused as busy."""
MAX_WAITING_PER_SENDER = 16
SEND_PATIENCE = 10.0
"""Seconds that a reply waits for a receiver that does not read."""
MAX_LINKS = 512
"""Connections to others that are kept open; the least recently used is closed first."""
IDLE_LINK = 120.0
"""Seconds after which an unused connection is closed."""
MAX_LOGGED = 1024
"""Senders whose faults are logged (once each) before faults are only counted."""
MAX_SOCKETS = 16_384
"""Sockets that one ZeroMQ context may hold: several transports can share it."""

MISTAKES: Final = frozenset(
    {
        Reason.PLAN_MISMATCH,
        Reason.MODEL_MISMATCH,
        Reason.SCHEMA_MISMATCH,
        Reason.PERMUTATION_MISMATCH,
        Reason.BEHIND,
        Reason.INDEX_CLASH,
        Reason.INDEX_HELD,
        Reason.BAD_REQUEST,
    }
)
"""Refusals that tell of a sender at fault, not of a moment."""

_FRAME_MARGIN: Final = 1024
_HANDSHAKE: Final = 3.0
"""Seconds that ZeroMQ's handshake may take."""


class Tunnel(Protocol):
    """A way to a key address, as the local `url` at which ZeroMQ connects."""

    url: str
    opened: float
    ended: asyncio.Event
    is_broken: bool


class Dialer(Protocol):
    """What a transport needs of `peer.network.reach.dialer.Dialer`."""

    def attach(self, ports: Sequence[int]) -> str: ...
    def has_reached(self, address: str) -> bool: ...
    async def open(self, address: str) -> Tunnel: ...


@dataclass
class _Pending:
    """A request without its reply yet; `of` is the id of who must answer, None for anybody."""

    expected: type[Reply]
    max_payload: int
    of: str | None
    reply: asyncio.Future[tuple[Reply, list[memoryview]]]


@dataclass(eq=False)
class _Link:
    """The connection to one address; `heard` and `used` are the times of its last traffic."""

    address: str
    channel: Channel
    used: float
    monitor: zmq.asyncio.Socket | None = None
    heard: float = -math.inf
    pending: dict[int, _Pending] = field(default_factory=dict)
    tunnel: Tunnel | None = None

    @property
    def socket(self) -> zmq.Socket[bytes]:
        """Its DEALER."""
        return self.channel.socket

    def most_frames(self) -> int:
        """Return how many frames a reply can have, given what was asked for."""
        payload = max((pending.max_payload for pending in self.pending.values()), default=0)
        return 1 + _most_chunks(payload)

    def fail(self, error: Exception) -> None:
        """Give all who wait on this connection an error."""
        for pending in self.pending.values():
            if not pending.reply.done():
                pending.reply.set_exception(error)


class Transport:
    """Asks others and answers them; an async context manager that owns its sockets and tasks.

    Args:
        listen: HOST:PORT to bind; port 0 takes any free one. The data socket takes the next port,
            or any free one as well.
        advertise: HOST or HOST:PORT that others are told to dial, if it differs from what is bound.
        handler: answers requests; each call runs in its own task.
        ports: to take where `listen` leaves the choice, as far as they are free: those of before.
        counters: where messages and faults are counted.
        context: a ZeroMQ context to share with other transports of this process; with credentials
            it is not used.
        credentials: who this peer is and whom it admits; connections are then encrypted, and
            addresses name the key of who must be there.
        insecure: whether a transport without credentials may listen beyond loopback.
        observable: whether a transport without credentials answers observers on other machines.
        data: whether to bind a data socket; without one `data` equals `control`.
        shaper: a network that an experiment puts between this peer and the others.
        dialer: opens the ways to key addresses; this transport's own are key addresses then.

    Attributes:
        control, data: the advertised addresses, tcp://HOST:PORT or tcp://KEY@HOST:PORT, once
            entered.
        ports: those that are bound, once entered.

    Entering raises UserError when an address cannot be bound.
    """

    control: str
    data: str
    ports: tuple[int, ...]
    judge: Callable[[str, str], None] | None
    """Told the proved id of a sender that sends what no honest peer does, and a line about it."""

    def __init__(
        self,
        *,
        listen: str,
        advertise: str | None = None,
        handler: Handler,
        counters: Counters,
        ports: Sequence[int] = (),
        context: zmq.asyncio.Context | None = None,
        data: bool = True,
        shaper: Shaper | None = None,
        credentials: Credentials | None = None,
        insecure: bool = False,
        observable: bool = False,
        dialer: Dialer | None = None,
    ) -> None:
        self._dialer = dialer
        self._opening: dict[str, asyncio.Future[UnreachableError | None]] = {}
        self._listen = parse_address(listen, listening=True)
        self._advertise = (
            None if advertise is None else parse_address(advertise, default_port=0, listening=True)
        )
        self._wanted = ports
        self._handler = handler
        self.counters = counters
        self.versions = VersionWatch()
        self._shared_context = None if credentials is not None else context
        self._with_data = data
        self._shaper = shaper
        self._credentials = credentials
        self._insecure = insecure
        self._observable = observable
        self._gate: ZapHandler | None = None
        self._monitors: list[zmq.asyncio.Socket] = []
        self._sender = "" if credentials is None else credentials.key.peer
        self._plan = ""
        self._ids = itertools.cycle(range(2**32))
        self._links: OrderedDict[str, _Link] = OrderedDict()
        self._retired: set[_Link] = set()
        """Connections that are used no more, and are closed as soon as nobody waits on them."""
        self._open: set[zmq.Socket[Any]] = set()
        self._channels: dict[zmq.Socket[Any], Channel] = {}
        self._running: set[asyncio.Task[None]] = set()
        self._answering = 0
        self._waiting: Counter[bytes] = Counter()
        self._limiter = Limiter(Allowance())
        self.judge = None
        self._logged: set[object] = set()
        self._is_closing = False

    def introduce(self, *, sender: str, plan: str) -> None:
        """Set the peer id and plan digest that go with every message from now on."""
        self._sender, self._plan = sender, plan

    @property
    def proves_senders(self) -> bool:
        """Whether it is proved who a request is from, and who answers at an address."""
        return self._credentials is not None

    def allow(self, allowance: Allowance) -> None:
        """Set what one sender may ask for from now on; what was asked before is forgiven."""
        self._limiter = Limiter(allowance)

    async def __aenter__(self) -> Self:
        self._context = self._shared_context or zmq.asyncio.Context()
        self._context.set(zmq.MAX_SOCKETS, MAX_SOCKETS)
        self._resolver = ThreadPoolExecutor(2, thread_name_prefix="resolve")
        try:
            if self._credentials is not None:
                self._gate = ZapHandler(self._context, self._credentials, self.blame)
                self._open.add(self._gate.socket)
            routers = await self._bind()
        except BaseException:
            self._close_sockets()
            raise
        self._tasks = await asyncio.TaskGroup().__aenter__()
        for name, router in zip(("control", "data"), routers, strict=False):
            self._spawn(router.serve(partial(self._accept, router), lambda: 2), f"serve-{name}")
        self._spawn(self._close_idle(), "close-idle-links")
        if self._gate is not None:
            self._spawn(self._gate.serve(), "gate")
            self._spawn(self._gate.refresh(), "refresh-federation")
            for monitor in self._monitors:
                self._spawn(self._gate.watch(monitor), "watch-handshakes")
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        for link in [*self._links.values(), *self._retired]:
            link.fail(UnreachableError("the transport is closed"))
        self._is_closing = True
        for task in self._running:
            task.cancel()
        try:
            # An error of the body goes on as it is, not in a group. A cancellation may be the
            # group's own, because a receiver failed: the group must see it.
            if isinstance(error, asyncio.CancelledError):
                await self._tasks.__aexit__(kind, error, traceback)
            else:
                await self._tasks.__aexit__(None, None, None)
        finally:
            self._close_sockets()

    async def request(
        self,
        address: str,
        request: Request,
        *,
        timeout: float,  # noqa: ASYNC109 - it covers the look-up, the connection and the answer
        max_payload: int = 0,
        of: str | None = None,
    ) -> tuple[Reply, list[memoryview]]:
        """Ask `address` (tcp://HOST:PORT) and return its reply with its chunks.

        The reply is of the kind that answers `request`; its chunks have at most `max_payload`
        bytes together. `of` is the id of the peer that must answer, "" for a node that is no peer,
        None for anybody. Raises UnreachableError without an answer in `timeout` seconds
        (NotAdmittedError: this peer is not admitted there; MisdirectedError: another answers),
        RefusedError for a refusal, ProtocolError for an answer that the protocol does not allow,
        and UserError once this peer's own federation file does not admit it.
        """
        if self._credentials is not None:
            self._credentials.check()
        loop = asyncio.get_running_loop()
        started = loop.time()
        number = next(self._ids)
        header = encode(request, id=number, sender=self._sender, plan=self._plan)
        pending = _Pending(REPLIES[type(request)], max_payload, of, loop.create_future())
        # A request that is cancelled when its reply fails leaves an error that nobody looks at.
        pending.reply.add_done_callback(lambda reply: reply.cancelled() or reply.exception())
        link: _Link | None = None
        try:
            async with asyncio.timeout(timeout):
                link = await self._link(address)
                link.pending[number] = pending
                link.used = started
                leaves = self._shaper is None or await self._shaper.leave(address, 0)
                if leaves and await link.channel.send([header], timeout, until=pending.reply.done):
                    self.counters.sent(request.kind, len(header), 0)
                reply, chunks = await pending.reply
                payload = sum(map(len, chunks))
                if self._shaper and not await self._shaper.arrive(address, payload):
                    raise TimeoutError
        except TimeoutError:
            why, silence = "", f"no answer from {shown_address(address)} within {timeout:.3g} s"
            if link is not None and link.heard < started:
                why = self._complaint(link)
                # On a long way through a relay, a ping ends before the handshake does.
                if why or link.tunnel is None or loop.time() > link.tunnel.opened + _HANDSHAKE:
                    self._retire(link)
            if link is not None and link.heard < started and not why:
                raise SilentError(silence) from None
            failure = NotAdmittedError if why == NOT_ADMITTED else UnreachableError
            raise failure(f"{silence}: {why}" if why else silence) from None
        finally:
            if link is not None:
                link.pending.pop(number, None)
                if link in self._retired:
                    self._retire(link)
        if isinstance(reply, Refused):
            raise RefusedError(reply.reason, reply.detail)
        return reply, chunks

    def forget(self, address: str) -> None:
        """Close the connections to `address`; requests on them become unreachable."""
        for link in [*self._links.values(), *self._retired]:
            if link.address == address:
                link.fail(UnreachableError(f"{shown_address(address)} was given up"))
                self._retire(link)

    async def what_answers(self, address: str, seconds: float) -> Answer:
        """Return `peer.network.wire.address.what_answers`; of a key address, whether a way led
        there."""
        if self._dialer is not None and is_key_address(address):
            return Answer.ZEROMQ if self._dialer.has_reached(address) else Answer.NOTHING
        return await what_answers(address, seconds)

    def blame(
        self, fault: Fault, culprit: object, detail: str, *, level: int = logging.WARNING
    ) -> None:
        """Count a fault, and log it unless something of the same culprit was logged before."""
        self.counters.fault(fault)
        if culprit not in self._logged and len(self._logged) < MAX_LOGGED:
            self._logged.add(culprit)
            log.log(level, "%s: %s (further ones are counted, not logged)", fault, detail)

    # Listening.

    async def _bind(self) -> list[Channel]:
        """Bind the ROUTERs and set the advertised addresses."""
        host = await self._resolve(self._listen.host, "listen on")
        if self._credentials is None and not (self._insecure or is_loopback(host)):
            raise UserError(
                f"without keys anybody who reaches {self._listen.host} could join and read along",
                "give --federation FILE (peer federation new makes one), or say --insecure",
            )
        port = self._listen.port
        count = 2 if self._with_data else 1
        if self._with_data:
            check_ports("--listen", self._listen)
        wanted = [port + offset for offset in range(count)] if port else list(self._wanted)
        routers = []
        for number in range(count):
            router = self._router(models=number > 0)
            router.set(zmq.IPV6, ":" in host)
            self._take(router, host, wanted[number : number + 1], given=port)
            routers.append(router)
        self.ports = bound = tuple(
            int(str(router.get_string(zmq.LAST_ENDPOINT)).rpartition(":")[2]) for router in routers
        )
        if self._advertise is None:
            shown = [HostPort(self._listen.host, port) for port in bound]
        elif self._advertise.port == 0:
            shown = [HostPort(self._advertise.host, port) for port in bound]
        else:
            first = self._advertise
            shown = [HostPort(first.host, first.port + offset) for offset in range(len(bound))]
        key = None if self._credentials is None else self._credentials.key.curve.public
        self.control, self.data = (with_key(place.url, key) for place in (shown[0], shown[-1]))
        if self._dialer is not None and key is not None:
            name = self._dialer.attach(bound)
            self.control = key_address(key, name, CONTROL)
            self.data = key_address(key, name, DATA if self._with_data else CONTROL)
        return [self._channels[router] for router in routers]

    def _router(self, *, models: bool) -> zmq.Socket[bytes]:
        router = self._socket(zmq.ROUTER)
        router.set(zmq.MAXMSGSIZE, MAX_HEADER + _FRAME_MARGIN)
        router.set(zmq.ROUTER_MANDATORY, 1)
        # Replies that are under way when the transport closes get a moment to leave.
        router.set(zmq.LINGER, 200)
        router.set(zmq.SNDHWM, 4 if models else 64)
        if self._gate is not None:
            monitor = self._gate.guard(router)
            self._open.add(monitor)
            self._monitors.append(monitor)
        return router

    def _take(
        self, router: zmq.Socket[bytes], host: str, wanted: Sequence[int], *, given: int
    ) -> None:
        """Bind to a wanted port, else, if port 0 was given, to any. Raises UserError."""
        failure, hint = "", "give --listen another HOST:PORT; port 0 takes any free one"
        host = f"[{host}]" if ":" in host else host
        for place in [*wanted, *([] if given else ["*"])]:
            try:
                router.bind(f"tcp://{host}:{place}")
            except zmq.ZMQError as error:
                failure = f"{host}:{place}: {os.strerror(error.errno or 0).lower()}"
                if error.errno in (errno.EADDRNOTAVAIL, errno.ENODEV):
                    hint = f"{host} is no address of this machine; 0.0.0.0 listens at all it has"
            else:
                return
        pair = f" (it takes the port given and the next, {given} and {given + 1})"
        raise UserError(
            f"cannot listen on {failure}{pair if given and self._with_data else ''}", hint
        )

    def _accept(self, router: Channel, frames: list[zmq.Frame]) -> None:
        """Decode one request and start a task that answers it."""
        routing_id, parts = frames[0].bytes, frames[1:]
        host, sender = _host(parts), ""
        if self._credentials is not None:
            user, introduction = _property(parts, "User-Id"), _property(parts, METADATA)
            try:
                sender = self._credentials.sender(user, introduction)
            except ProtocolError as error:
                self.blame(Fault.UNLISTED, host, f"{host}: {error}")
                # It knows the token, or did: it may be told.
                refused = Refused(reason=Reason.NOT_ADMITTED)
                self._spawn(self._reply(router, routing_id, 0, refused, patience=0), "not-admitted")
                return
            host = f"{sender} at {host}"
        if len(parts) != 1:
            self._accuse(Fault.FRAMES, host, sender, "not one frame")
            return
        header = parts[0].buffer
        try:
            request = decode(header)
        except VersionError as error:
            self.blame(Fault.VERSION, host, f"{host}: {error}")
            now = asyncio.get_running_loop().time()
            self.versions.note(error, f"a peer at {host}", now, dialled=False)
            # Of use to whoever reads the sender's log: it cannot decode this either, and says why.
            refused = Refused(reason=Reason.VERSION, detail=f"protocol {PROTOCOL} is spoken here")
            self._spawn(self._reply(router, routing_id, 0, refused, patience=0), "refuse-version")
            return
        except ProtocolError as error:
            self._accuse(Fault.UNDECODABLE, host, sender, str(error))
            return
        if not isinstance(request, Request):
            self._accuse(Fault.NOT_A_REQUEST, host, sender, f"{request.kind} is not a request")
            return
        if sender and request.sender != sender:
            self._accuse(
                Fault.FORGED, host, sender, f"says that it is {request.sender or 'nobody'}"
            )
            return
        self.counters.received(request.kind, len(header), 0)
        asker = self._asker(routing_id, request)
        if isinstance(request, Observe | ShowPlan | ShowDevices) and not self._may_observe(host):
            hint = "observers must be on this machine; --observable admits others"
            refused = Refused(reason=Reason.NOT_ADMITTED, detail=hint)
            answer = self._reply(router, routing_id, request.id, refused, patience=0)
        elif (why := self._overload(asker, host)) is not None:
            refused = Refused(reason=Reason.BUSY, detail=why)
            answer = self._reply(router, routing_id, request.id, refused, patience=0)
        else:
            self._answering += 1
            self._waiting[asker] += 1
            answer = self._answer(router, routing_id, request, host)
        self._spawn(answer, f"answer-{request.kind}-{request.sender[:8]}")

    def _may_observe(self, host: str) -> bool:
        """Tell whether an observer at `host` is answered: with credentials, members always are."""
        return self._credentials is not None or self._observable or is_loopback(host)

    def _accuse(self, fault: Fault, host: str, sender: str, why: str) -> None:
        """Count what no honest peer sends, and tell the judge whose it is where that is proved."""
        self.blame(fault, host, f"{host}: {why}")
        if sender and self.judge is not None:
            self.judge(sender, why)

    def _asker(self, routing_id: bytes, request: Request) -> bytes:
        """Return by what a sender is known: its id where that is proved, else its connection."""
        return routing_id if self._credentials is None else request.sender.encode()

    def _overload(self, sender: bytes, host: str) -> str | None:
        """Return why a request cannot be answered now; None when it can."""
        if self._answering >= MAX_WAITING or self._waiting[sender] >= MAX_WAITING_PER_SENDER:
            self.counters.fault(Fault.BUSY)
            return "too many wait"
        if not self._limiter.admits(sender, asyncio.get_running_loop().time()):
            # By the host, as whoever floods may connect again and again.
            self.blame(Fault.LIMITED, ("limited", host), f"{host}: asks for too much")
            return "you ask for too much"
        return None

    async def _answer(
        self, router: Channel, routing_id: bytes, request: Request, host: str
    ) -> None:
        asker = self._asker(routing_id, request)
        try:
            try:
                reply, chunks = await self._handler(request)
                now = asyncio.get_running_loop().time()
                self._limiter.spend(asker, sum(map(len, chunks)), now)
                await self._respond(router, routing_id, request, reply, chunks)
            except RefusedError as refusal:
                refused = _refused(refusal)
                if refused.reason in MISTAKES:
                    proved = self._credentials is not None  # then `host` names the sender
                    who = host if proved else f"{request.sender or 'nobody'} at {host}"
                    why = f"{refused.reason}: {refused.detail}"
                    self.blame(Fault.REFUSED, who, f"{request.kind} of {who}: {why}")
                await self._respond(router, routing_id, request, refused)
            except Exception as error:  # whatever a handler does wrong, the peer lives on
                self.counters.fault(Fault.HANDLER)
                if (culprit := (request.kind, type(error))) not in self._logged:
                    self._logged.add(culprit)
                    log.exception("answering a %s failed", request.kind)
                mistake = Refused(reason=Reason.BAD_REQUEST)
                await self._respond(router, routing_id, request, mistake)
        finally:
            self._answering -= 1
            self._waiting[asker] -= 1
            if not self._waiting[asker]:
                del self._waiting[asker]

    async def _respond(
        self,
        router: Channel,
        routing_id: bytes,
        request: Request,
        reply: Reply,
        chunks: Sequence[Buffer] = (),
    ) -> None:
        """Answer a request over whatever network is between."""
        payload = sum(map(len, chunks))
        if self._shaper is None or await self._shaper.leave(request.sender, payload):
            await self._reply(router, routing_id, request.id, reply, chunks)

    async def _reply(
        self,
        router: Channel,
        routing_id: bytes,
        number: int,
        reply: Reply,
        chunks: Sequence[Buffer] = (),
        *,
        patience: float | None = None,
    ) -> None:
        """Answer the request `number` of a sender that may be slow to read, or gone."""
        header = encode(reply, id=number, sender=self._sender, plan=self._plan)
        if patience is None:
            # The fewer places are left, the sooner one is taken from a receiver that does not read.
            patience = SEND_PATIENCE * (1 - self._answering / MAX_WAITING)
        try:
            if await router.send([routing_id, header, *chunks], patience):
                self.counters.sent(reply.kind, len(header), sum(map(len, chunks)))
        except TimeoutError:
            who = routing_id.hex()
            self.blame(Fault.SLOW_READER, routing_id, f"{who}: a {reply.kind} was not taken")

    # Asking.

    async def _link(self, address: str) -> _Link:
        """Return the connection to `address`, made now if need be."""
        if self._dialer is not None and is_key_address(address):
            await self._open_tunnel(self._dialer, address)
        elif address not in self._links:
            keyless = key_of(address) is None
            if keyless is not (self._credentials is None):
                raise UnreachableError(f"{address} {'has no key' if keyless else 'has a key'}")
            if is_key_address(address):
                raise UnreachableError(f"only invited devices find {shown_address(address)}")
            try:
                target = parse_address(address)
                host = await self._resolve(target.host, "dial")
            except UserError as error:
                raise UnreachableError(error.message) from None
            # While the name was looked up another request may have made the connection.
            if address not in self._links:
                self._add_link(address, HostPort(host, target.port).url)
        self._links.move_to_end(address)
        return self._links[address]

    def _add_link(self, address: str, url: str) -> _Link:
        while len(self._links) >= MAX_LINKS:
            self._retire(next(iter(self._links.values())))
        link = self._links[address] = self._connect(address, url)
        collect = link.channel.serve(partial(self._collect, link), link.most_frames)
        self._spawn(collect, f"collect-{address}")
        return link

    async def _open_tunnel(self, dialer: Dialer, address: str) -> None:
        """See to a link to a key address. The search for a way outlives a request that times out.

        Raises UnreachableError.
        """
        if (link := self._links.get(address)) is not None:
            if link.tunnel is None or not link.tunnel.ended.is_set():
                return
            self._retire(link)  # `_keep_tunnel` has not had its turn yet
        if self._is_closing:
            raise UnreachableError("the transport is closed")
        if address not in self._opening:
            self._opening[address] = asyncio.get_running_loop().create_future()
            self._spawn(self._keep_tunnel(dialer, address), f"tunnel-{address}")
        failure = await asyncio.shield(self._opening[address])
        if failure is not None:
            raise type(failure)(str(failure))
        if address not in self._links:
            raise UnreachableError(f"the way to {shown_address(address)} broke")

    async def _keep_tunnel(self, dialer: Dialer, address: str) -> None:
        failure: UnreachableError | None = None
        try:
            tunnel = await dialer.open(address)
            link = self._add_link(address, tunnel.url)
        except UnreachableError as error:
            failure = error
            return
        finally:
            self._opening.pop(address).set_result(failure)
        link.tunnel = tunnel
        await tunnel.ended.wait()
        if tunnel.is_broken:
            link.fail(UnreachableError(f"the way to {shown_address(address)} broke"))
        self._retire(link)

    def _connect(self, address: str, url: str) -> _Link:
        """Return a new connection. Raises UnreachableError when too many files are open."""
        with ExitStack() as undone:
            try:
                dealer = self._socket(zmq.DEALER)
                undone.callback(self._close, dealer)
                dealer.set(zmq.IMMEDIATE, 1)
                dealer.set(zmq.IPV6, "[" in url)
                dealer.set(zmq.MAXMSGSIZE, CHUNK + _FRAME_MARGIN)
                dealer.set(zmq.LINGER, 0)
                dealer.set(zmq.SNDHWM, 64)
                key = key_of(address)
                if self._credentials is not None and key is not None:
                    present(self._credentials, dealer, key)
                monitor = observe(dealer, encrypted=self._credentials is not None)
            except zmq.ZMQError as error:
                raise UnreachableError(f"no connection: {error.strerror}") from None
            undone.pop_all()
        self._open.add(monitor)
        dealer.connect(url)
        now = asyncio.get_running_loop().time()
        return _Link(address, self._channels[dealer], used=now, monitor=monitor)

    def _collect(self, link: _Link, frames: list[zmq.Frame]) -> None:
        if link.monitor is not None and self._credentials is None:
            # It does not encrypt either, and so for good: one socket less.
            link.socket.disable_monitor()
            self._close(link.monitor)
            link.monitor = None
        link.heard = asyncio.get_running_loop().time()
        self._deliver(link, frames[0].buffer, [chunk.buffer for chunk in frames[1:]])

    def _deliver(self, link: _Link, header: memoryview, chunks: list[memoryview]) -> None:
        """Hand one reply to the request that waits for it."""
        try:
            reply = decode(header)
            if not isinstance(reply, Reply):
                raise ProtocolError(f"{reply.kind} is not a reply")
        except ProtocolError as error:
            # It cannot be told whose reply this was meant to be: trust none of this connection's.
            self.counters.fault(Fault.BAD_REPLY)
            if isinstance(error, VersionError):
                who = f"the node at {link.address}"
                self.versions.note(error, who, link.heard, dialled=True)
            link.fail(error)
            return
        if not reply.sender or reply.sender != self._sender:
            self.versions.understood()
        payload = sum(map(len, chunks))
        self.counters.received(reply.kind, len(header), payload)
        if isinstance(reply, Refused) and reply.reason is Reason.NOT_ADMITTED:
            # Nothing that is asked on this connection is even read there.
            told = f"{shown_address(link.address)}: {NOT_ADMITTED}"
            self.blame(Fault.HANDSHAKE, (link.address, NOT_ADMITTED), told)
            link.fail(NotAdmittedError(told))
            self._retire(link)
            return
        pending = link.pending.get(reply.id)
        if pending is None or pending.reply.done():
            self.counters.fault(Fault.LATE)
            return
        if pending.of not in (None, reply.sender):
            pending.reply.set_exception(MisdirectedError(link.address, reply.sender))
            return
        try:
            if not isinstance(reply, pending.expected | Refused):
                raise ProtocolError(f"{reply.kind} instead of {pending.expected.__name__}")
            limit = 0 if isinstance(reply, Refused) else pending.max_payload
            if payload > limit or len(chunks) > _most_chunks(limit):
                raise ProtocolError(f"{len(chunks)} chunks of {payload} bytes, at most {limit}")
        except ProtocolError as error:
            self.counters.fault(Fault.BAD_REPLY)
            pending.reply.set_exception(error)
            return
        pending.reply.set_result((reply, chunks))

    def _retire(self, link: _Link) -> None:
        """Use `link` no more, and close it once nobody waits on it."""
        if self._links.get(link.address) is link:
            del self._links[link.address]
        if link.pending:
            self._retired.add(link)
        else:
            self._retired.discard(link)
            self._close(link.socket)
            if link.monitor is not None:
                self._close(link.monitor)

    def _complaint(self, link: _Link) -> str:
        """Return why nothing was heard on a connection, as far as its handshake tells."""
        why = complaint(link.monitor) if link.monitor is not None else ""
        if why:
            culprit, detail = (link.address, why), f"{shown_address(link.address)}: {why}"
            self.blame(Fault.HANDSHAKE, culprit, detail, level=level_of(why))
        return why

    async def _close_idle(self) -> None:
        while True:
            await asyncio.sleep(IDLE_LINK / 4)
            oldest = asyncio.get_running_loop().time() - IDLE_LINK
            for link in list(self._links.values()):
                if link.used < oldest and not link.pending:
                    self._retire(link)

    # Sockets and tasks.

    def _socket(self, kind: int) -> zmq.Socket[bytes]:
        created: zmq.Socket[bytes] = zmq.Socket(self._context, kind)
        self._open.add(created)
        self._channels[created] = Channel(created)
        created.set(zmq.RCVHWM, 4)
        created.set(zmq.HANDSHAKE_IVL, round(1000 * _HANDSHAKE))
        created.set(zmq.RECONNECT_IVL, 100)
        created.set(zmq.RECONNECT_IVL_MAX, 5_000)
        created.set(zmq.TCP_KEEPALIVE, 1)
        created.set(zmq.TCP_KEEPALIVE_IDLE, 15)
        created.set(zmq.TCP_KEEPALIVE_INTVL, 5)
        created.set(zmq.TCP_KEEPALIVE_CNT, 3)
        # Milliseconds for which sent bytes may go unacknowledged.
        created.set(zmq.TCP_MAXRT, 30_000)
        return created

    def _close(self, socket: zmq.Socket[Any]) -> None:
        """Close a socket; its receiver ends with it."""
        self._open.discard(socket)
        if (channel := self._channels.pop(socket, None)) is not None:
            channel.stop()
        _unmonitor(socket)
        socket.close()

    def _close_sockets(self) -> None:
        for socket in self._open:  # before any of their monitors is closed
            _unmonitor(socket)
        for socket in list(self._open):
            self._close(socket)
        self._links.clear()
        self._resolver.shutdown(wait=False, cancel_futures=True)
        if self._shared_context is None:
            self._context.term()

    async def _resolve(self, host: str, purpose: str) -> str:
        """Return the IP address of a host. Raises UserError when there is none."""
        if is_ip(host):
            return host
        try:
            return await asyncio.get_running_loop().run_in_executor(self._resolver, resolve, host)
        except (OSError, UnicodeError) as error:
            raise UserError(
                f"cannot {purpose} {host}: no IP address ({getattr(error, 'strerror', error)})",
                "check the host's name",
            ) from None

    def _spawn(self, work: Coroutine[Any, Any, None], name: str) -> None:
        task = self._tasks.create_task(work, name=name)
        self._running.add(task)
        task.add_done_callback(self._running.discard)


def _unmonitor(socket: zmq.Socket[Any]) -> None:
    """End a socket's reports, which must come before its monitor is closed.

    libzmq ends a connection after `close` has returned, and may report a broken handshake
    meanwhile. A report to a closed monitor blocks the I/O thread, and so all sockets, for ever.
    """
    with suppress(zmq.ZMQError):
        if not socket.closed:
            socket.disable_monitor()


def _most_chunks(payload: int) -> int:
    """Return how many chunks may carry `payload` bytes, in two vectors."""
    return payload // CHUNK + 2 if payload else 0


def _host(frames: Sequence[zmq.Frame]) -> str:
    """Return the IP address that a message came from, as far as libzmq says it."""
    return _property(frames, "Peer-Address") or "somebody"


def _property(frames: Sequence[zmq.Frame], name: str) -> str:
    """Return what the handshake of a message's connection said by a name, empty without."""
    try:
        return str(frames[0].get(name))
    except (IndexError, zmq.ZMQError):
        return ""


def _refused(refusal: RefusedError) -> Refused:
    """Return the message that carries a refusal, in the characters that it allows."""
    detail = refusal.detail.encode("ascii", "replace").decode()
    printable = "".join(c if c.isprintable() else "?" for c in detail)
    known = {reason.value for reason in Reason}
    reason = Reason(refusal.reason) if refusal.reason in known else Reason.BAD_REQUEST
    return Refused(reason=reason, detail=printable[:300])
