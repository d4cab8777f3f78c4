"""The answering side of a transport: it listens, decodes and limits requests, and sends replies."""

from __future__ import annotations

import asyncio
import errno
import logging
import os
from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import Any, Final

import zmq
import zmq.asyncio

from peer.base.files.full_disk import is_disk_full
from peer.errors import ProtocolError, RefusedError, UserError, VersionError
from peer.network.security.limits import Allowance, Limiter
from peer.network.security.zap import METADATA, ZapHandler
from peer.network.transport.channel import Channel
from peer.network.transport.endpoint import FRAME_MARGIN, Endpoint
from peer.network.transport.router import Router
from peer.network.transport.waiting_room import WaitingRoom
from peer.network.wire.address import HostPort, check_ports, is_loopback
from peer.network.wire.coding import decode, encode
from peer.network.wire.counters import Fault
from peer.network.wire.fields import MAX_HEADER, PROTOCOL, Buffer, Reason
from peer.network.wire.messages import Refused, Reply, Request
from peer.wording import flag

log = logging.getLogger(__name__)

MAX_WAITING = 256
"""Requests that a transport works on at once; further ones are refused as busy. Those in its
`WaitingRoom` do not count."""
MAX_WAITING_PER_SENDER = 16
SEND_PATIENCE = 10.0
"""Seconds that a reply waits for a receiver that does not read."""

MISTAKES: Final = frozenset(
    {
        Reason.PLAN_MISMATCH,
        Reason.MODEL_MISMATCH,
        Reason.SCHEMA_MISMATCH,
        Reason.PERMUTATION_MISMATCH,
        Reason.BEHIND,
        Reason.INDEX_CLASH,
        Reason.INDEX_HELD,
        Reason.DISPLACED,
        Reason.BAD_REQUEST,
    }
)
"""Refusals that tell of a sender at fault, not of a moment."""


class Server:
    """Answers requests by a router. The docstring of `Transport` explains the other arguments."""

    def __init__(
        self,
        endpoint: Endpoint,
        router: Router,
        listen: HostPort,
        ports: Sequence[int],
        *,
        data: bool,
        insecure: bool,
        observable: bool,
    ) -> None:
        self._endpoint, self._router = endpoint, router
        self._listen, self._wanted, self._with_data = listen, ports, data
        self._insecure, self._observable = insecure, observable
        self.limiter = Limiter(Allowance())
        self.waiting_room = WaitingRoom()
        self._gate: ZapHandler | None = None
        self._answering = 0
        self._waiting: Counter[bytes] = Counter()
        self._failures: set[tuple[str, type[Exception]]] = set()

    async def start(self) -> tuple[int, ...]:
        """Bind the sockets, begin to answer, and return the ports. Raises UserError."""
        host = await self._endpoint.resolve(self._listen.host, "listen on")
        if self._endpoint.credentials is None and not (self._insecure or is_loopback(host)):
            raise UserError(
                f"without keys anybody who reaches {self._listen.host} could join and read along",
                "give "
                + flag("federation", "FILE")
                + " (peer federation new makes one), or say "
                + flag("insecure", True),
            )
        port = self._listen.port
        count = 2 if self._with_data else 1
        if self._with_data:
            check_ports("listen", self._listen)
        wanted = [port + offset for offset in range(count)] if port else list(self._wanted)
        if (credentials := self._endpoint.credentials) is not None:
            self._gate = ZapHandler(self._endpoint.context, credentials, self._endpoint.blame)
            self._endpoint.adopt(self._gate.socket)
            self._endpoint.spawn(self._gate.serve(), "gate")
            if not credentials.brings_plan:  # with tickets there is no file to look at
                refreshing = self._gate.refresh(self._endpoint.activity.stir)
                self._endpoint.spawn(refreshing, "refresh-federation")
        ports = []
        for number, name in enumerate(("control", "data")[:count]):
            socket = self._router_socket(models=number > 0)
            socket.set(zmq.IPV6, ":" in host)
            self._take(socket, host, wanted[number : number + 1], given=port)
            ports.append(int(str(socket.get_string(zmq.LAST_ENDPOINT)).rpartition(":")[2]))
            channel = self._endpoint.channels[socket]
            serving = channel.serve(partial(self._accept, channel), lambda: 2)
            self._endpoint.spawn(serving, f"serve-{name}")
        return tuple(ports)

    def _router_socket(self, *, models: bool) -> zmq.Socket[bytes]:
        socket = self._endpoint.socket(zmq.ROUTER)
        socket.set(zmq.MAXMSGSIZE, MAX_HEADER + FRAME_MARGIN)
        socket.set(zmq.ROUTER_MANDATORY, 1)
        # Replies that are under way when the transport closes get a moment to leave.
        socket.set(zmq.LINGER, 200)
        socket.set(zmq.SNDHWM, 4 if models else 64)
        if self._gate is not None:
            monitor = self._gate.guard(socket)
            self._endpoint.adopt(monitor)
            self._endpoint.spawn(self._gate.watch(monitor), "watch-handshakes")
        return socket

    def _take(
        self, socket: zmq.Socket[bytes], host: str, wanted: Sequence[int], *, given: int
    ) -> None:
        """Bind to a wanted port, else, if port 0 was given, to any. Raises UserError."""
        failure, hint = (
            "",
            "give " + flag("listen") + " another HOST:PORT; port 0 takes any free one",
        )
        host = f"[{host}]" if ":" in host else host
        for place in [*wanted, *([] if given else ["*"])]:
            try:
                socket.bind(f"tcp://{host}:{place}")
            except zmq.ZMQError as error:
                failure = f"{host}:{place}: {os.strerror(error.errno or 0).lower()}"
                if error.errno in (zmq.EADDRNOTAVAIL, errno.ENODEV):
                    hint = f"{host} is no address of this machine; 0.0.0.0 listens at all it has"
            else:
                return
        pair = f" (it takes the port given and the next, {given} and {given + 1})"
        raise UserError(
            f"cannot listen on {failure}{pair if given and self._with_data else ''}", hint
        )

    def _accept(self, channel: Channel, frames: list[zmq.Frame]) -> None:
        """Decode one request and start a task that answers it."""
        routing_id, parts = frames[0].bytes, frames[1:]
        host = place = _property(parts, "Peer-Address") or "somebody"
        sender = ""
        if self._endpoint.credentials is not None:
            user, introduction = _property(parts, "User-Id"), _property(parts, METADATA)
            try:
                sender = self._endpoint.credentials.sender(user, introduction)
            except ProtocolError as error:
                self._endpoint.blame(Fault.UNLISTED, host, f"{host}: {error}")
                # It knows the token, or did: it may be told.
                refused = Refused(reason=Reason.NOT_ADMITTED)
                self._endpoint.spawn(
                    self._reply(channel, routing_id, None, refused, patience=0), "not-admitted"
                )
                return
            host = f"{sender} at {host}"
        if len(parts) != 1:
            self._accuse(Fault.FRAMES, host, sender, "not one frame")
            return
        header = parts[0].buffer
        try:
            request = decode(header)
        except VersionError as error:
            self._note_version(error, sender, place)
            # Of use to whoever reads the sender's log: it cannot decode this either, and says why.
            refused = Refused(reason=Reason.VERSION, detail=f"protocol {PROTOCOL} is spoken here")
            self._endpoint.spawn(
                self._reply(channel, routing_id, None, refused, patience=0), "refuse-version"
            )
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
        self._endpoint.counters.received(request.kind, len(header), 0)
        asker = self._asker(routing_id, request)
        if request.is_for_observers and not self._may_observe(host):
            hint = "observers must be on this machine; --observable admits others"
            refused = Refused(reason=Reason.NOT_ADMITTED, detail=hint)
            answer = self._reply(channel, routing_id, request, refused, patience=0)
        elif (why := self._overload(asker, host)) is not None:
            refused = Refused(reason=Reason.BUSY, detail=why)
            answer = self._reply(channel, routing_id, request, refused, patience=0)
        else:
            self._answering += 1
            self._waiting[asker] += 1
            answer = self._answer(channel, routing_id, request, host)
        self._endpoint.spawn(answer, f"answer-{request.kind}-{request.sender[:8]}")

    def _note_version(self, error: VersionError, proved_sender: str, place: str) -> None:
        """Count a request of another version, and have its sender named."""
        if error.version is None:
            self._endpoint.blame(Fault.VERSION, place, f"{place}: {error}")
            return
        self._endpoint.counters.fault(Fault.VERSION)
        now = asyncio.get_running_loop().time()
        peer = proved_sender or error.sender
        self._endpoint.versions.note(error, peer, place, now, dialled=False)

    def _may_observe(self, host: str) -> bool:
        """Tell whether an observer at `host` is answered: with credentials, members always are."""
        return self._endpoint.credentials is not None or self._observable or is_loopback(host)

    def _accuse(self, fault: Fault, host: str, sender: str, why: str) -> None:
        """Count what no honest peer sends, and tell the judge whose it is where that is proved."""
        self._endpoint.blame(fault, host, f"{host}: {why}")
        if sender and self._endpoint.judge is not None:
            self._endpoint.judge(sender, why)

    def _asker(self, routing_id: bytes, request: Request[Any]) -> bytes:
        """Return by what a sender is known: its id where that is proved, else its connection."""
        return routing_id if self._endpoint.credentials is None else request.sender.encode()

    @property
    def _working(self) -> int:
        """The requests that are being answered, without those that only wait."""
        return self._answering - self.waiting_room.taken

    def _overload(self, sender: bytes, host: str) -> str | None:
        """Return why a request cannot be answered now; None when it can."""
        if self._working >= MAX_WAITING or self._waiting[sender] >= MAX_WAITING_PER_SENDER:
            self._endpoint.counters.fault(Fault.BUSY)
            return "too many wait"
        if not self.limiter.admits(sender, asyncio.get_running_loop().time()):
            # By the host, as whoever floods may connect again and again.
            self._endpoint.blame(Fault.LIMITED, ("limited", host), f"{host}: asks for too much")
            return "you ask for too much"
        return None

    async def _answer(
        self, channel: Channel, routing_id: bytes, request: Request[Any], host: str
    ) -> None:
        asker = self._asker(routing_id, request)
        try:
            try:
                reply, chunks = await self._router.answer(request)
                now = asyncio.get_running_loop().time()
                self.limiter.spend(asker, sum(map(len, chunks)), now)
                await self._respond(channel, routing_id, request, reply, chunks)
            except RefusedError as refusal:
                refused = _refused(refusal)
                if refused.reason in MISTAKES:
                    proved = self._endpoint.credentials is not None  # then `host` names the sender
                    who = host if proved else f"{request.sender or 'nobody'} at {host}"
                    detail = f"{request.kind} of {who}: {refused.reason}: {refused.detail}"
                    level = self._endpoint.level_of(refused.reason)
                    self._endpoint.blame(Fault.REFUSED, who, detail, level=level)
                await self._respond(channel, routing_id, request, refused)
            except Exception as error:  # whatever a handler does wrong, the peer lives on
                if is_disk_full():  # the device is ending, and says why
                    return
                self._endpoint.counters.fault(Fault.HANDLER)
                if (failure := (request.kind, type(error))) not in self._failures:
                    self._failures.add(failure)
                    log.exception("answering a %s failed", request.kind)
                mistake = Refused(reason=Reason.BAD_REQUEST)
                await self._respond(channel, routing_id, request, mistake)
        finally:
            self._answering -= 1
            self._waiting[asker] -= 1
            if not self._waiting[asker]:
                del self._waiting[asker]

    async def _respond(
        self,
        channel: Channel,
        routing_id: bytes,
        request: Request[Any],
        reply: Reply,
        chunks: Sequence[Buffer] = (),
    ) -> None:
        """Answer a request over whatever network is between."""
        payload = sum(map(len, chunks))
        if self._endpoint.shaper is None or await self._endpoint.shaper.leave(
            request.sender, payload
        ):
            await self._reply(channel, routing_id, request, reply, chunks)

    async def _reply(
        self,
        channel: Channel,
        routing_id: bytes,
        request: Request[Any] | None,
        reply: Reply,
        chunks: Sequence[Buffer] = (),
        *,
        patience: float | None = None,
    ) -> None:
        """Answer a sender that may be slow to read, or gone. None is a request that was unread."""
        number, to = (0, "") if request is None else (request.id, request.sender)
        header = encode(reply, id=number, sender=self._endpoint.sender, plan=self._endpoint.plan)
        if patience is None:
            # The fewer places are left, the sooner one is taken from a receiver that does not read.
            patience = SEND_PATIENCE * max(0.0, 1 - self._working / MAX_WAITING)
        try:
            await self._endpoint.send(
                channel, to, reply, [header, *chunks], patience, answers=(routing_id, request)
            )
        except TimeoutError:
            who = routing_id.hex()
            self._endpoint.blame(
                Fault.SLOW_READER, routing_id, f"{who}: a {reply.kind} was not taken"
            )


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
