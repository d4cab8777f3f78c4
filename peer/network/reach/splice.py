"""Passes bytes between two sockets without reading them.

An idle splice holds no buffer: all splices of a thread read into one, and keep only what the
receiver has not taken yet.
"""

from __future__ import annotations

import asyncio
import socket
import threading
from collections.abc import Callable, Sequence
from typing import Final

from peer.network.security.limits import TokenBucket

BLOCK: Final = 1 << 19
_thread = threading.local()


def _block() -> memoryview:
    if not hasattr(_thread, "block"):
        _thread.block = memoryview(bytearray(BLOCK))
    block: memoryview = _thread.block
    return block


class Splice:
    """Owns two connected, non-blocking sockets until either ends, and then calls `on_end`.

    Every byte costs a token of each of the `buckets`; an empty one pauses the reading.
    """

    def __init__(
        self,
        one: socket.socket,
        other: socket.socket,
        on_end: Callable[[Splice], None],
        buckets: Sequence[TokenBucket] = (),
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._sockets = one, other
        self._on_end, self._buckets = on_end, buckets
        self._is_open = True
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
        now = self._loop.time()
        if (pause := max((bucket.debt(now) for bucket in self._buckets), default=0.0)) > 0:
            self._loop.remove_reader(source)
            self._loop.call_later(pause, self._listen, source, sink)
            return
        block = _block()
        try:
            size = source.recv_into(block)
        except BlockingIOError:
            return
        except OSError:
            size = 0
        if not size:
            self.close()
            return
        for bucket in self._buckets:
            bucket.take(size, now)
        if rest := self._send(sink, block[:size]):
            self._loop.remove_reader(source)
            self._loop.add_writer(sink, self._drain, source, sink, [memoryview(bytes(rest))])

    def _drain(self, source: socket.socket, sink: socket.socket, held: list[memoryview]) -> None:
        held[0] = self._send(sink, held[0])
        if self._is_open and not held[0]:
            self._loop.remove_writer(sink)
            self._listen(source, sink)

    def _send(self, sink: socket.socket, content: memoryview) -> memoryview:
        """Return what the sink does not take now."""
        try:
            return content[sink.send(content) :]
        except BlockingIOError:
            return content
        except OSError:
            self.close()
            return content[:0]
