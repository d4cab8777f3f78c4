"""Passes bytes between two sockets without reading them.

An idle splice holds no buffer: all splices of a thread read into one, and keep only what the
receiver has not taken yet. On Linux that buffer is a pipe, so the kernel copies nothing.
"""

from __future__ import annotations

import asyncio
import os
import socket
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from peer.base import traffic
from peer.network.security.limits import TokenBucket
from peer.system.linux.network import Pipe

BLOCK: Final = 1 << 19
_thread = threading.local()


class Block:
    """Holds the bytes of one read, until `empty`."""

    def __init__(self) -> None:
        self._bytes = memoryview(bytearray(BLOCK))

    def fill(self, source: socket.socket) -> int:
        """Read, and return how many bytes came. Raises OSError."""
        return source.recv_into(self._bytes)

    def empty(self, sink: socket.socket, size: int) -> bytes:
        """Send them, and return those that the sink does not take now, for whatever reason."""
        sent = 0
        with suppress(OSError):
            sent = sink.send(self._bytes[:size])
        return bytes(self._bytes[sent:size])


def _buffer() -> Block | Pipe:
    """Return this thread's buffer. A forked process must not share its parent's pipe."""
    if getattr(_thread, "process", None) != os.getpid():
        try:
            _thread.buffer = Pipe(BLOCK)
        except OSError:
            _thread.buffer = Block()
        _thread.process = os.getpid()
    buffer: Block | Pipe = _thread.buffer
    return buffer


class Splice:
    """Owns two connected, non-blocking sockets until either ends, and then calls `on_end`.

    Every byte costs a token of each of the `buckets`; an empty one pauses the reading. `on_bytes`
    is told how many bytes have come from `other`. What `is_relayed` crosses this host's link twice,
    and ends at the device's daily cap.
    """

    def __init__(
        self,
        one: socket.socket,
        other: socket.socket,
        on_end: Callable[[Splice], None],
        buckets: Sequence[TokenBucket] = (),
        *,
        is_relayed: bool = False,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._sockets = one, other
        self._on_end, self._buckets = on_end, buckets
        self._is_relayed = is_relayed
        self._is_open = True
        self.on_bytes: Callable[[int], None] | None = None
        self._listen(one, other)
        self._listen(other, one)

    def close(self) -> None:
        """Close both sockets; closing twice is harmless."""
        if not self._is_open:
            return
        self._is_open = False
        for own in self._sockets:
            self._loop.remove_reader(own)
            self._loop.remove_writer(own)
            own.close()
        self._on_end(self)

    def _listen(self, source: socket.socket, sink: socket.socket) -> None:
        if self._is_open:
            self._loop.add_reader(source, self._read, source, sink)

    def _read(self, source: socket.socket, sink: socket.socket) -> None:
        if self._is_relayed and traffic.is_spent():
            self.close()
            return
        now = self._loop.time()
        if (pause := max((bucket.debt(now) for bucket in self._buckets), default=0.0)) > 0:
            self._loop.remove_reader(source)
            self._loop.call_later(pause, self._listen, source, sink)
            return
        buffer = _buffer()
        try:
            size = buffer.fill(source)
        except BlockingIOError:
            return
        except OSError:
            size = 0
        if not size:
            self.close()
            return
        traffic.count(size, times=2 if self._is_relayed else 1)
        if self.on_bytes is not None and source is self._sockets[1]:
            self.on_bytes(size)
        for bucket in self._buckets:
            bucket.take(size, now)
        if rest := buffer.empty(sink, size):
            self._loop.remove_reader(source)
            self._loop.add_writer(sink, self._drain, source, sink, [memoryview(rest)])

    def _drain(self, source: socket.socket, sink: socket.socket, held: list[memoryview]) -> None:
        try:
            held[0] = held[0][sink.send(held[0]) :]
        except BlockingIOError:
            return
        except OSError:
            self.close()
            return
        if not held[0]:
            self._loop.remove_writer(sink)
            self._listen(source, sink)
