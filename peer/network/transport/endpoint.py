"""What the asking and the answering side of a transport share: identity, sockets, tasks, faults."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, Protocol, Self

import zmq
import zmq.asyncio

from peer.base import audit
from peer.errors import UserError
from peer.network.transport.activity import Activity
from peer.network.transport.arrivals import Arrivals
from peer.network.transport.channel import Channel
from peer.network.transport.versions import VersionWatch
from peer.network.wire.address import is_ip, resolve
from peer.network.wire.contents import kind_of
from peer.network.wire.counters import Counters, Fault
from peer.network.wire.fields import Buffer, Reason
from peer.network.wire.messages import Message, Request
from peer.system import event_loop
from peer.system.abilities import retransmits_for_long

if TYPE_CHECKING:
    from peer.network.security.membership_file import Credentials

log = logging.getLogger(__name__)

MAX_LOGGED = 1024
"""Senders whose faults are logged (once each) before faults are only counted."""
MAX_SOCKETS = 16_384
"""Sockets that one ZeroMQ context may hold: several transports can share it."""
FRAME_MARGIN: Final = 1024
HANDSHAKE: Final = 3.0
"""Seconds that ZeroMQ's handshake takes at most, even on a long way."""
SLOW_HANDSHAKE: Final = 15.0
"""[choice] Seconds after which it is broken off. Either side may be starved."""


class Shaper(Protocol):
    """A network that an experiment emulates: how long messages take, and which are lost.

    The other end is named by its peer id or its address, `tcp://HOST:PORT`.
    """

    def introduce(self, index_of: Callable[[str], int | None]) -> None:
        """Say how the index of the other end is found; None where it is no known peer's."""
        ...

    async def leave(self, to: str, payload: int) -> bool:
        """Wait until the first byte of a message with `payload` bytes of chunks is at the other
        end; return False if it is lost."""
        ...

    async def arrive(self, sender: str, payload: int) -> bool:
        """Wait until the last byte of an arriving message has come; return False if it is lost."""
        ...


class Endpoint:
    """The base of `Transport`, whose docstring explains the arguments.

    `sender` and `plan` go with every message. `judge` is given the proved id of a sender that sends
    what no honest peer does, and a line about it.
    """

    def __init__(
        self,
        credentials: Credentials | None,
        context: zmq.asyncio.Context | None,
        shaper: Shaper | None,
    ) -> None:
        self.credentials, self.shaper = credentials, shaper
        self.sender = "" if credentials is None else credentials.key.peer
        self.plan = ""
        self.counters = Counters()
        self.activity = Activity()
        self.arrivals = Arrivals()
        self.versions = VersionWatch(credentials)
        self.judge: Callable[[str, str], None] | None = None
        self.channels: dict[zmq.Socket[Any], Channel] = {}
        self._shared_context = None if credentials is not None else context
        self._open: dict[zmq.Socket[Any], None] = {}
        self._running: dict[asyncio.Task[None], None] = {}
        self._is_spliced = False  # if so, the splices count the bytes
        self._logged: set[object] = set()

    @property
    def proves_senders(self) -> bool:
        """Whether it is proved who a request is from, and who answers at an address."""
        return self.credentials is not None

    @property
    def is_congested(self) -> bool:
        """Whether answers arrive slowly, be it this node's link that is full or another's."""
        return bool(self.arrivals.slow(asyncio.get_running_loop().time()))

    async def __aenter__(self) -> Self:
        if not event_loop.can_watch_sockets():
            raise UserError(
                "the usual event loop of Windows cannot watch ZeroMQ's sockets",
                "use panmesh.run, or asyncio.Runner(loop_factory=asyncio.SelectorEventLoop)",
            )
        self.context = self._shared_context or zmq.asyncio.Context()
        most_sockets = min(MAX_SOCKETS, int(self.context.get(zmq.SOCKET_LIMIT)))
        self.context.set(zmq.MAX_SOCKETS, most_sockets)
        self._resolver = ThreadPoolExecutor(2, thread_name_prefix="resolve")
        self._tasks = await asyncio.TaskGroup().__aenter__()
        return self

    async def __aexit__(self, _: object, error: BaseException | None, __: object) -> None:
        for task in self._running:
            task.cancel()
        try:
            # An error of the body goes on as it is, not in a group. A cancellation may be the
            # group's own, because a receiver failed: the group must see it.
            if isinstance(error, asyncio.CancelledError):
                await self._tasks.__aexit__(type(error), error, None)
            else:
                await self._tasks.__aexit__(None, None, None)
        finally:
            self._close_sockets()

    def blame(
        self, fault: Fault, culprit: object, detail: str, *, level: int = logging.WARNING
    ) -> None:
        """Count a fault, and log it unless something of the same culprit was logged before."""
        self.counters.fault(fault)
        is_new = culprit not in self._logged and len(self._logged) < MAX_LOGGED
        if is_new and log.isEnabledFor(level):
            self._logged.add(culprit)
            log.log(level, "%s (further ones are counted as '%s', not logged)", detail, fault)

    def level_of(self, reason: str) -> int:
        """Return the log level of a refusal. With tickets, plans differ only during a change."""
        passes = self.credentials is not None and self.credentials.brings_plan
        return logging.DEBUG if passes and reason == Reason.PLAN_MISMATCH else logging.WARNING

    async def send(
        self,
        channel: Channel,
        to: str,
        message: Message,
        frames: Sequence[Buffer],
        patience: float,
        *,
        answers: tuple[bytes, Request[Any] | None] | None = None,
        until: Callable[[], bool] = bool,
    ) -> None:
        """Send a message as its `frames`, the header first, `to` a peer id or an address.

        Every request and every reply leaves here, so this is where the audit is kept. A reply
        `answers` the request of a routing id. `Channel.send` explains the rest.
        """
        route, request = answers or (None, None)
        header, payload, is_sent = len(frames[0]), sum(map(len, frames[1:])), False
        audit.note_rest(is_resting=self.activity.is_resting)
        take_back = audit.record(to, kind_of(message, request), header + payload)
        try:
            routed = frames if route is None else [route, *frames]
            is_sent = await channel.send(routed, patience, until=until)
        finally:
            if is_sent:
                self.counters.sent(message.kind, header, payload)
            else:
                take_back()

    def socket(self, kind: int) -> zmq.Socket[bytes]:
        """Return a new socket with the options of all; `channels` has its traffic."""
        created: zmq.Socket[bytes] = zmq.Socket(self.context, kind)
        self._open[created] = None
        self.channels[created] = Channel(created, is_metered=not self._is_spliced)
        created.set(zmq.RCVHWM, 4)
        created.set(zmq.HANDSHAKE_IVL, round(1000 * SLOW_HANDSHAKE))
        created.set(zmq.RECONNECT_IVL, 100)
        created.set(zmq.RECONNECT_IVL_MAX, 5_000)
        created.set(zmq.TCP_KEEPALIVE, 1)
        created.set(zmq.TCP_KEEPALIVE_IDLE, 15)
        created.set(zmq.TCP_KEEPALIVE_INTVL, 5)
        created.set(zmq.TCP_KEEPALIVE_CNT, 3)
        if retransmits_for_long():
            created.set(zmq.TCP_MAXRT, 30_000)  # milliseconds that bytes may go unacknowledged
        return created

    def adopt(self, socket: zmq.Socket[Any]) -> None:
        """Close a socket that was made elsewhere together with the others."""
        self._open[socket] = None

    def close(self, socket: zmq.Socket[Any]) -> None:
        """Close a socket; its receiver ends with it."""
        self._open.pop(socket, None)
        if (channel := self.channels.pop(socket, None)) is not None:
            channel.stop()
        _unmonitor(socket)
        socket.close()

    def _close_sockets(self) -> None:
        for socket in self._open:  # before any of their monitors is closed
            _unmonitor(socket)
        for socket in list(self._open):
            self.close(socket)
        self._resolver.shutdown(wait=False, cancel_futures=True)
        if self._shared_context is None:
            self.context.term()

    async def resolve(self, host: str, purpose: str) -> str:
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

    def spawn(self, work: Coroutine[Any, Any, None], name: str) -> None:
        """Start a task that ends with this endpoint at the latest."""
        task = self._tasks.create_task(work, name=name)
        self._running[task] = None
        task.add_done_callback(self._running.pop)


def _unmonitor(socket: zmq.Socket[Any]) -> None:
    """End a socket's reports, which must come before its monitor is closed.

    libzmq ends a connection after `close` has returned, and may report a broken handshake
    meanwhile. A report to a closed monitor blocks the I/O thread, and so all sockets, for ever.
    """
    with suppress(zmq.ZMQError):
        if not socket.closed:
            socket.disable_monitor()
