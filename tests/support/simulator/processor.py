"""A slow processor, on which the processes of several hosts take turns."""

from collections import deque

CALLBACK = 50e-6
BYTE = 0.1e-6
"""Seconds that a real core takes for a callback of the event loop, and for a byte of a message."""
SLICE = 0.02
"""Seconds for which a process keeps the processor while it has work."""


class Processor:
    """One core that is `slowdown` times slower than a real one. Give it to hosts as `processor`.

    Neither kernels nor ZeroMQ's greetings are slowed. A thread's work costs as much as a callback.
    """

    def __init__(self, loop, slowdown):
        self.slowdown = slowdown
        self._loop = loop
        self._waiting = {}  # the callbacks that are due, by process; the first has the processor
        self._moved = {}
        self._slice_ends = 0.0

    def submit(self, process, handle):
        if getattr(getattr(handle._callback, "__self__", None), "has_own_thread", False):
            handle._run()
            return
        if not self._waiting:
            self._slice_ends = self._loop.now + SLICE
            self._step_after(0)
        self._waiting.setdefault(process, deque()).append(handle)

    def _step_after(self, seconds):
        self._loop.call_later(seconds, self._step, context=self._loop.network.kernel)

    def _step(self):
        process, handles = next(iter(self._waiting.items()))
        if not handles or self._loop.now >= self._slice_ends:
            del self._waiting[process]
            if handles:
                self._waiting[process] = handles
            if not self._waiting:
                return
            self._slice_ends = self._loop.now + SLICE
            process, handles = next(iter(self._waiting.items()))
        handle = handles.popleft()
        if not handle._cancelled:
            handle._run()
        host = process.host
        size = host.moved - self._moved.get(host, host.moved)
        self._moved[host] = host.moved
        self._step_after(self.slowdown * (CALLBACK + BYTE * size))
