"""One ZeroMQ socket in the event loop: whole messages to a callback, and sends that never block.

`zmq.asyncio` makes a future, a timer and several turns of the loop of every message, which costs
more than the message's own work; and a receive of it that is cancelled can lose one.

A socket's descriptor signals only that its state has changed, and any call on the socket may take
that signal away. So each send and each receive is followed by a look at `ZMQ_EVENTS`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

import zmq

from peer.base import traffic
from peer.base.tasks import wait_at_most
from peer.network.wire.fields import Buffer

# As plain numbers: pyzmq's enums compute in Python.
_EVENTS, _POLLIN, _NOBLOCK = int(zmq.EVENTS), int(zmq.POLLIN), int(zmq.NOBLOCK)
_POLLOUT = int(zmq.POLLOUT)
_MORE = _NOBLOCK | int(zmq.SNDMORE)
_MESSAGES, _FRAMES = 16, 1000
"""What is received in one turn of the loop at most: a flood must not stop the other tasks."""
_LOOK = 1.0
"""Seconds after which a sender that waits for its connection tries again without being woken."""


class Channel:
    """The traffic of a plain `socket`. Call `stop` before the socket is closed.

    If it `is_metered`, its bytes count for the device's daily cap.
    """

    def __init__(self, socket: zmq.Socket[bytes], *, is_metered: bool = False) -> None:
        self._is_metered = is_metered
        self.socket = socket
        self._loop = asyncio.get_running_loop()
        self._descriptor = socket.fileno()
        self._ended: asyncio.Future[None] | None = None
        self._frames: list[zmq.Frame] = []
        self._most = 0
        self._is_due = False
        # A ROUTER says that it can send as long as any one of its receivers has room.
        self._tells_of_room = socket.type == zmq.DEALER
        self._has_room = asyncio.Event()

    async def serve(
        self, take: Callable[[list[zmq.Frame]], None], most_frames: Callable[[], int]
    ) -> None:
        """Give every message to `take` until the socket is closed; raise what `take` raises.

        Of a message with more than `most_frames()` it gets one too many. Further frames are
        dropped: two bytes on the wire make a frame, whose object is a hundred times as large.
        """
        if self.socket.closed:
            return
        self._take, self._most_frames = take, most_frames
        self._ended = self._loop.create_future()
        self._loop.add_reader(self._descriptor, self._receive)
        try:
            self._receive()
            await self._ended
        finally:
            self.stop()

    def wake_senders(self) -> None:
        """Let the senders that wait for a connection look at their `until` now."""
        self._has_room.set()

    def stop(self) -> None:
        """Receive no more."""
        ended, self._ended = self._ended, None
        if ended is not None:
            self._loop.remove_reader(self._descriptor)
            self._frames = []
            if not ended.done():
                ended.set_result(None)

    async def send(
        self, frames: Sequence[Buffer], patience: float, *, until: Callable[[], bool] = bool
    ) -> bool:
        """Hand the frames to ZeroMQ; return False if receiver or socket is gone, or `until` holds.

        Raises TimeoutError when the receiver's queue stays full for `patience` seconds.
        """
        deadline, pause = self._loop.time() + patience, 0.001
        while True:
            try:
                # A message whose first frame is taken is taken whole. pyzmq copies small frames.
                for frame in frames[:-1]:
                    self.socket.send(frame, _MORE, copy=False)
                self.socket.send(frames[-1], _NOBLOCK, copy=False)
            except zmq.Again:
                self._has_room.clear()
                if self._loop.time() + pause > deadline:
                    raise TimeoutError from None
            except zmq.ZMQError:
                return False
            else:
                if self._is_metered:
                    traffic.count(sum(map(len, frames)))
                return True
            finally:
                if self._has_input():
                    self._receive_soon()
            if self._tells_of_room:
                await wait_at_most(self._has_room, min(_LOOK, deadline - self._loop.time()))
            else:
                await asyncio.sleep(pause)
            if until():
                return False
            pause = min(2 * pause, 0.05)

    def _has_input(self) -> bool:
        events = 0 if self._ended is None else int(self.socket.get(_EVENTS))
        if events & _POLLOUT:
            self._has_room.set()
        return bool(events & _POLLIN)

    def _receive_soon(self) -> None:
        def due() -> None:
            self._is_due = False
            self._receive()

        if not self._is_due:
            self._is_due = True
            self._loop.call_soon(due)

    def _receive(self) -> None:
        if self._ended is None or self._ended.done():  # its task is about to stop it
            return
        try:
            for _ in range(_MESSAGES):
                if not self._frames and not self._has_input():
                    return
                if not self._gather():
                    break
                # The next message may be long in coming: only the taker holds this one.
                frames, self._frames = self._frames, []
                self._take(frames)
                del frames
        except Exception as error:
            if self._ended is None:
                raise
            self._ended.set_exception(error)
        else:
            self._receive_soon()

    def _gather(self) -> bool:
        """Receive frames of the current message, and tell whether it is complete."""
        if not self._frames:
            self._most = self._most_frames()
        for _ in range(_FRAMES):
            # What libzmq shows the beginning of has arrived as a whole: this never waits.
            frame = self.socket.recv(_NOBLOCK, copy=False)
            if self._is_metered:
                traffic.count(len(frame.buffer))
            if len(self._frames) <= self._most:
                self._frames.append(frame)
            if not frame.more:
                return True
        return False
