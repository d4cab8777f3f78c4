"""Stands in for libzmq: ROUTER and DEALER over the simulated TCP, with ZAP and monitors.

Keys are compared, but nothing is encrypted, and queues have no limit. Real sockets test those.
"""

import asyncio
import errno
import struct
from collections import deque
from contextlib import suppress
from functools import lru_cache

import msgpack
import zmq
from zmq.utils import z85

from tests.support.simulator.network import Socket, Source, create_server

_GREETING = b"\xff"
_WRONG_KEY = 0x11000001
_WRONG_MECHANISM = 0x11000002
_MORE = int(zmq.SNDMORE)


class Context:
    def __init__(self):
        self.gate = None

    def set(self, *_):
        """It has no limits."""

    def get(self, _):
        return 2**16

    def term(self):
        """It has no thread."""

    def socket(self, _):
        self.gate = _Inproc()
        return self.gate


class _Inproc(Source):
    """The socket of a ZAP handler, or a monitor."""

    def __init__(self):
        super().__init__()
        self.messages = deque()
        self.askers = deque()
        self.underlying = self

    def is_ready(self):
        return bool(self.messages)

    def put(self, message):
        self.messages.append(message)
        self.wake()

    async def recv_multipart(self):
        await self.readable()
        return self.messages.popleft()

    async def send_multipart(self, answer):
        self.askers.popleft()(answer)

    def close(self):
        self.closed = True

    def _ignore(self, *_):
        pass

    set = bind = disable_monitor = _ignore


class _Shadow:
    """A monitor that is read without waiting."""

    def __init__(self, monitor):
        self.poll = lambda _: monitor.is_ready()
        self.recv_multipart = monitor.messages.popleft


class _Frame:
    def __init__(self, content, more, properties):
        self.bytes = content
        self.buffer = memoryview(content)
        self.more = more
        self._properties = properties

    def get(self, name):
        if name not in self._properties:
            raise zmq.ZMQError(errno.EINVAL)
        return self._properties[name]


def _raw(key):
    return z85.decode(key) if len(key) == 40 else key


@lru_cache(maxsize=64)
def _public_key(secret):
    return secret and _raw(zmq.curve_public(z85.encode(_raw(secret))))


class _Pipe:
    """One connection of a socket. Its `route` is empty at a DEALER."""

    def __init__(self, owner, connection, route):
        self.connection = connection
        self.route = route
        self.properties = {"Peer-Address": connection.getpeername()[0]}
        self.is_open = False
        self._owner = owner
        self._stream = msgpack.Unpacker()
        patience = owner.options.get(zmq.HANDSHAKE_IVL, 30_000) / 1000
        self._handshake = owner.loop.call_later(patience, self.end)
        connection.watch(self._read)

    def open(self):
        self._handshake.cancel()
        self.is_open = True

    def write(self, message):
        with suppress(OSError):
            self.connection.send(msgpack.packb(message))

    def end(self):
        self._handshake.cancel()
        self.connection.close()
        self._owner.lose(self)

    def _read(self):
        if not (content := self.connection.recv(2**30)):
            self.end()
            return
        self._stream.feed(content)
        for message in self._stream:
            if isinstance(message, list) and not self.connection.closed:  # else it is a greeting
                self._owner.hear(self, message)


class MessageSocket(Source):
    """Stands in for `zmq.Socket`."""

    shadow = _Shadow

    def __init__(self, context, kind):
        super().__init__()
        self.type = kind
        self.options = {}
        self._context = context
        self._pipes = {}
        self._arrived = deque()
        self._has_just_opened = False
        self._leaving = []
        self._listener = None
        self._target = None
        self._dialling = None
        self._monitor = None
        self._monitored = 0

    def is_ready(self):
        return bool(self._arrived) or self._has_just_opened

    def set(self, option, value):
        self.options[option] = value

    def get(self, _):
        self._has_just_opened = False
        can_send = b"" in self._pipes and self._pipes[b""].is_open
        return bool(self._arrived) + 2 * can_send  # the bits POLLIN and POLLOUT

    def get_string(self, _):
        return "tcp://{}:{}".format(*self._listener.name)

    def get_monitor_socket(self, events):
        self._monitor = _Inproc()
        self._monitored = events
        return self._monitor

    def disable_monitor(self):
        self._monitored = 0

    def bind(self, url):
        try:
            self._listener = create_server(_place(url))
        except OSError as error:
            raise zmq.ZMQError(error.errno) from None
        self._listener.has_own_thread = True
        self._listener.watch(self._accept)

    def connect(self, url):
        self._target = _place(url)
        self._dialling = self.loop.create_task(self._dial(0))

    def recv(self, *_, **__):
        return self._arrived.popleft()

    def send(self, frame, flags, **_):
        is_router = self._listener is not None
        if self.closed:
            raise zmq.ZMQError(errno.ENOTSOCK)
        if not self._leaving:
            pipe = self._pipes.get(bytes(frame) if is_router else b"")
            if pipe is None or not pipe.is_open:
                raise zmq.ZMQError(errno.EHOSTUNREACH) if is_router else zmq.Again()
        self._leaving.append(bytes(frame))
        if flags & _MORE:
            return
        frames = self._leaving
        self._leaving = []
        pipe = self._pipes[frames.pop(0) if is_router else b""]
        delay = 0
        if rules := self.network.rules:
            header = msgpack.unpackb(frames[0])
            delay = sum(rule(pipe.connection.host, header) or 0 for rule in list(rules))
        if delay:
            self.loop.call_later(delay, pipe.write, frames)
        else:
            pipe.write(frames)

    def close(self):
        self.closed = True
        self._target = None
        if self._dialling is not None:
            self._dialling.cancel()
        if self._listener is not None:
            self._listener.close()
        for pipe in list(self._pipes.values()):
            pipe.end()

    def hear(self, pipe, message):
        if pipe.is_open:
            parts = [pipe.route, *message] if pipe.route else message
            for number, part in enumerate(parts, 1):
                self._arrived.append(_Frame(part, number < len(parts), pipe.properties))
            self.wake()
        elif pipe.route:
            self._admit(pipe, *message)
        elif message:
            self._report(*message)
            self._target = None  # libzmq does not try again after a refusal
            pipe.end()
        else:
            pipe.open()
            self._has_just_opened = True
            self.wake()

    def lose(self, pipe):
        self._pipes.pop(pipe.route, None)
        if self._target is not None:
            if not pipe.is_open:
                self._report(zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL, 0)
            self._dialling = self.loop.create_task(self._dial(0.1))

    def _report(self, event, value):
        if event & self._monitored:
            self._monitor.put([struct.pack("=hi", event, value), b""])

    async def _dial(self, pause):
        while True:
            await asyncio.sleep(pause)
            connection = Socket()
            try:
                await self.network.connect(connection, self._target)
                break
            except OSError:
                pause = min(5.0, 2 * pause or 0.1)
            finally:
                if connection.other is None:
                    connection.close()
        self._pipes[b""] = pipe = _Pipe(self, connection, b"")
        told = (zmq.CURVE_SERVERKEY, zmq.CURVE_PUBLICKEY, zmq.METADATA)
        pipe.write([self.options.get(option, b"") for option in told])

    def _accept(self):
        connection, _ = self._listener.accept()
        route = next(self.loop.numbers).to_bytes(5)
        self._pipes[route] = _Pipe(self, connection, route)
        with suppress(OSError):
            connection.send(_GREETING)

    def _admit(self, pipe, expected_key, caller_key, metadata):
        def decide(answer):
            _, _, status, _, user, _ = answer
            if status != b"200":
                pipe.write([int(zmq.EVENT_HANDSHAKE_FAILED_AUTH), int(status)])
                return
            name, _, introduction = metadata.decode().partition(":")
            pipe.properties |= {"User-Id": user.decode(), name: introduction}
            pipe.open()
            pipe.write([])

        key = _public_key(self.options.get(zmq.CURVE_SECRETKEY, b""))
        if key != _raw(expected_key):
            mistake = _WRONG_KEY if key and expected_key else _WRONG_MECHANISM
            self._report(zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL, mistake)
            pipe.write([int(zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL), mistake])
        elif key:
            domain = self.options[zmq.ZAP_DOMAIN]
            ip = pipe.properties["Peer-Address"].encode()
            self._context.gate.askers.append(decide)
            self._context.gate.put([b"1.0", b"1", domain, ip, b"", b"CURVE", _raw(caller_key)])
        else:
            pipe.open()
            pipe.write([])


def _place(url):
    host, _, port = url.removeprefix("tcp://").rpartition(":")
    return host.strip("[]"), 0 if port == "*" else int(port)
