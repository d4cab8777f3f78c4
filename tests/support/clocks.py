"""Clocks for tests that must not depend on what else the machine does."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

real = time.monotonic


@dataclass
class ManualClock:
    """A clock that moves only when a test adds seconds to `now`."""

    now: float = 0.0

    def __call__(self) -> float:
        return self.now


class UnloadedClock:
    """Stands in for `time.monotonic`; within `running`, it leaves out the time in which the calling
    thread was ready but had no core. Sleeping, blocking and computing count in full.

    An event loop with real sockets cannot jump ahead as a virtual one does. With this clock its
    timeouts, those of the product and the durations that a test measures all see an idle machine.
    Only Linux tells that time, in /proc; elsewhere none is left out.
    """

    def __init__(self) -> None:
        self.virtual = None  # the loop of a running simulation, whose time then counts
        self._file: int | None = None
        self._looked = self._shown = self._lost = self._waited = 0.0

    def __call__(self) -> float:
        if self.virtual is not None:
            return self.virtual.now
        now, file = real(), self._file
        # A look lets other threads take the interpreter, which is too dear for every call.
        if file is not None and now > self._looked + 0.005:
            self._looked = now
            with suppress(
                OSError, IndexError, ValueError
            ):  # another thread has just ended the block
                self._waited = max(self._waited, _waited(file))
        self._shown = max(self._shown, now - self._lost - self._waited)
        return self._shown

    @contextmanager
    def running(self) -> Iterator[None]:
        """Leave out what this thread waits for a core during the block."""
        try:
            file = os.open("/proc/thread-self/schedstat", os.O_RDONLY)
        except OSError:
            yield
            return
        before = _waited(file)
        self._lost, self._waited = self._lost + self._waited - before, before
        self._file = file
        try:
            yield
        finally:
            self._file = None
            os.close(file)


def installed() -> UnloadedClock:
    """Return the clock that is `time.monotonic` from now on. Call it before the product is
    imported, whose classes take that function as a default argument."""
    if not isinstance(time.monotonic, UnloadedClock):
        time.monotonic = UnloadedClock()
    return time.monotonic


def _waited(file: int) -> float:
    return int(os.pread(file, 100, 0).split()[1]) / 1e9 if hasattr(os, "pread") else 0.0
