"""Hosts and TCP in memory: latency, bandwidth, firewalls, and links that are cut.

Nothing is lost or reordered within a connection, and a sender's buffer has no limit. The addresses
exist only here: no real socket is opened.
"""

import asyncio
import contextvars
import errno
import hashlib
import itertools
import random
import socket
from collections import deque
from dataclasses import dataclass

from tests.support.simulator.loop import PROCESS

_BLOCKS = ("192.0.2", "198.51.100", "203.0.113")
"""The addresses that are reserved for examples."""
_SEGMENT = 1448
_HEADERS = 2 * 52
"""Bytes of TCP/IP for a segment and for its acknowledgement."""
_BURST = 3 * _SEGMENT
"""Bytes that a connection sends on a slow link before the next connection has its turn."""
_UNACKNOWLEDGED = 30.0
"""Seconds after which a connection across a cut ends, as the product's socket options ask."""


@dataclass(eq=False)
class Host:
    name: str
    address: str
    latency: float = 0.001  # seconds to the middle of the network
    bandwidth: float | None = None  # bytes a second, in each direction
    work: float = 0.002  # mean seconds of a piece of work in a thread
    training: float = 0.0  # further seconds of a piece of work that trains a model
    processor: object = None  # a slow `Processor`, which other hosts may share
    clock: float = 0.0  # seconds by which its wall clock is ahead
    is_hidden: bool = False  # its firewall drops incoming connections
    island: object = None  # only hosts of the same island reach each other
    moved: int = 0  # bytes sent and received, with headers
    sends_until: float = 0.0
    receives_until: float = 0.0


class Network:
    """All hosts and their sockets. `trace` is a hash of all bytes between hosts, with their times.

    Each of the `rules` is called with the sending host and the header of every ZeroMQ message, and
    may return seconds by which to delay it.
    """

    def __init__(self, loop, seed):
        self.loop = loop
        self.hosts = {}
        self.listeners = {}
        self.sockets = {}
        self.rules = []
        self.trace = hashlib.sha256()
        # As with a kernel, the port after a free one is not the next to be given out.
        self.ports = (40_000 + 2 * number % 20_000 for number in itertools.count())
        self.kernel = contextvars.Context()  # it works on while a process is suspended
        self._rng = random.Random(f"network {seed}")

    def add_host(self, name, **properties):
        block, number = divmod(len(self.hosts), 254)
        host = Host(name, f"{_BLOCKS[block]}.{number + 1}", **properties)
        self.hosts[host.address] = host
        return host

    def delay(self, one, other):
        """Draw the seconds that a segment takes between two hosts."""
        if one is other:
            return 0.0
        return (one.latency + other.latency) * (0.5 + self._rng.expovariate(2))

    def move(self, hosts, island):
        """Cut some hosts off from all others; with the island None, join them again."""
        for host in hosts:
            host.island = island
        for connection in list(self.sockets):
            connection.follow_link()

    def reset(self, host):
        """Break the connections between a host and others, as a router that restarts does."""
        for connection in list(self.sockets):
            ends = {connection.host, (connection.other or connection).host}
            if len(ends) == 2 and host in ends:
                connection.drop_unsent()
                connection.take(b"")

    def close_all(self, process):
        for connection in list(self.sockets):
            if connection.process is process:
                connection.close()

    async def connect(self, connection, address):
        ip, port = address[:2]
        source = connection.host
        is_local = ip.startswith("127.") or ip == "::1"
        target = source if is_local else self.hosts.get(ip)
        pause = 1.0
        while not _admits(target, source):
            if pause > _UNACKNOWLEDGED:
                raise TimeoutError(errno.ETIMEDOUT, "Connection timed out")
            await asyncio.sleep(pause)
            pause *= 2
        await asyncio.sleep(2 * self.delay(source, target))
        listener = self.listeners.get((target, port))
        is_heard = listener is not None and listener.name[0] in (ip, "0.0.0.0", "::")
        if not is_heard or connection.closed or connection.process.is_killed:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
        accepted = Socket(process=listener.process)
        accepted.name = (ip, port)
        accepted.other = connection
        connection.connect(address)
        connection.other = accepted
        connection.follow_link()
        accepted.follow_link()
        listener.backlog.append(accepted)
        listener.wake()


def _admits(target, source):
    if target is None:
        return False
    return target is source or (target.island == source.island and not target.is_hidden)


class Source:
    """What a loop can watch: its reader is called for as long as it `is_ready`."""

    def __init__(self):
        self.loop = asyncio.get_running_loop()
        self.network = self.loop.network
        self.closed = False
        self._number = next(self.loop.numbers)
        self._reader = None
        self._is_due = False

    def __hash__(self):
        return self._number

    def fileno(self):
        return self

    def watch(self, callback, *arguments):
        self._reader = (callback, arguments, contextvars.copy_context())
        self.wake()

    def unwatch(self):
        self._reader = None

    def wake(self):
        if self._reader and not self._is_due and self.is_ready():
            self._is_due = True
            self.loop.call_soon(self._call_reader, context=self._reader[2])

    def _call_reader(self):
        self._is_due = False
        if self._reader and self.is_ready():
            callback, arguments, _ = self._reader
            callback(*arguments)
            self.wake()

    async def readable(self):
        while not self.is_ready():
            event = asyncio.Event()
            self.watch(event.set)
            reader = self._reader
            try:
                await event.wait()
            finally:
                if self._reader is reader:
                    self.unwatch()


class Socket(Source):
    """Stands in for a non-blocking `socket.socket`. The empty segment ends a connection."""

    def __init__(self, *_, process=None):
        super().__init__()
        self.process = process or PROCESS.get()
        self.host = self.process.host
        self.name = (self.host.address, 0)
        self.other = None
        self.backlog = deque()
        self._received = bytearray()
        self._has_ended = False
        self._unsent = deque()
        self._is_sending = False
        self._last_arrival = 0.0
        self._giving_up = None
        self.network.sockets[self] = None

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def is_ready(self):
        return bool(self._received or self._has_ended or self.backlog)

    def setblocking(self, _):
        """It never blocks."""

    def setsockopt(self, *_):
        """It always has the options that the product asks for."""

    def connect(self, address):
        """Choose the local address, which is all that a datagram socket does."""
        is_local = address[0].startswith("127.") or address[0] == "::1"
        self.name = ("127.0.0.1" if is_local else self.host.address, next(self.network.ports))

    def getsockname(self):
        return self.name

    def getpeername(self):
        return self.other.name

    def accept(self):
        if not self.backlog:
            raise BlockingIOError
        accepted = self.backlog.popleft()
        return accepted, accepted.other.name

    def recv(self, size):
        if not self.is_ready():
            raise BlockingIOError
        content = bytes(self._received[:size])
        del self._received[:size]
        return content

    def recv_into(self, buffer):
        content = self.recv(len(buffer))
        buffer[: len(content)] = content
        return len(content)

    def send(self, content):
        if self.closed or self._has_ended:
            raise BrokenPipeError(errno.EPIPE, "Broken pipe")
        if content:
            self._queue(bytes(content))
        return len(content)

    def shutdown(self, _=None):
        self.take(b"")
        self._queue(b"")

    def close(self):
        if self.closed:
            return
        self.closed = True
        self.unwatch()
        if self.network.listeners.get((self.host, self.name[1])) is self:
            del self.network.listeners[self.host, self.name[1]]
        for waiting in self.backlog:
            waiting.close()
        if self.other is not None:
            self._queue(b"")
        self._forget_if_done()

    def take(self, segment):
        if not (self._has_ended or self.closed):
            self._received += segment
            self._has_ended = not segment
            self.wake()

    def follow_link(self):
        """Begin to give up on a link that is cut, or send on one that is whole again."""
        if self.other is None:
            return
        if self.host.island != self.other.host.island:
            end = self.loop.now + _UNACKNOWLEDGED
            self._giving_up = self._giving_up or self._at(end, self._give_up)
            return
        if self._giving_up is not None:
            self._giving_up.cancel()
            self._giving_up = None
        self._transmit()

    def drop_unsent(self):
        self._unsent.clear()

    def _give_up(self):
        self.drop_unsent()
        self.shutdown()

    def _at(self, when, callback, *arguments):
        return self.loop.call_at(when, callback, *arguments, context=self.network.kernel)

    def _queue(self, content):
        if self.host is self.other.host:
            self.other.take(content)
        else:
            self._unsent.append(content)
            self._transmit()

    def _transmit(self):
        sender = self.host
        receiver = self.other.host
        while self._unsent and not self._is_sending and sender.island == receiver.island:
            content = self._unsent.popleft()
            if (sender.bandwidth or receiver.bandwidth) and len(content) > _BURST:
                self._unsent.appendleft(b"" if self.other.closed else content[_BURST:])
                content = content[:_BURST]
            size = len(content) + _HEADERS * (1 + len(content) // _SEGMENT)
            sender.moved += size
            receiver.moved += size
            sent = self.loop.now
            if sender.bandwidth:
                sent = sender.sends_until = max(sent, sender.sends_until) + size / sender.bandwidth
            if receiver.bandwidth:
                sent = max(sent, receiver.receives_until) + size / receiver.bandwidth
                receiver.receives_until = sent
            if sent > self.loop.now:
                self._is_sending = True
                self._at(sent, self._go_on)
            arrival = max(self._last_arrival, sent + self.network.delay(sender, receiver))
            self._last_arrival = arrival
            self.network.trace.update(f"{arrival} {self.name}".encode() + content)
            self._at(arrival, self.other.take, content)
        self._forget_if_done()

    def _go_on(self):
        self._is_sending = False
        self._transmit()

    def _forget_if_done(self):
        if self.closed and not self._unsent:
            self.network.sockets.pop(self, None)


def create_server(address, **_):
    """Stand in for `socket.create_server`."""
    listener = Socket()
    listeners = listener.network.listeners
    ip, port = address[:2]
    if (listener.host, port) in listeners:
        listener.close()
        raise OSError(errno.EADDRINUSE, "Address already in use")
    while not port or (listener.host, port) in listeners:
        port = next(listener.network.ports)
    listener.name = (ip, port)
    if not listener.process.is_killed:
        listeners[listener.host, port] = listener
    return listener


def getaddrinfo(host, *_, **__):
    """Stand in for `socket.getaddrinfo`: localhost is the only name."""
    ip = "127.0.0.1" if host == "localhost" else host
    if ":" not in ip and not ip.replace(".", "").isdigit():
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
    family = socket.AF_INET6 if ":" in ip else socket.AF_INET
    return [(family, socket.SOCK_STREAM, 0, "", (ip, 0))]


async def open_connection(ip, port):
    """Stand in for `asyncio.open_connection`, for those who only read a greeting."""
    connection = Socket()
    reader = asyncio.StreamReader()
    try:
        await connection.network.connect(connection, (ip, port))
    except BaseException:
        connection.close()
        raise

    def read():
        if content := connection.recv(2**16):
            reader.feed_data(content)
        else:
            reader.feed_eof()
            connection.unwatch()

    connection.watch(read)
    return reader, connection
