"""Notices that a device's disk is full, whichever task or thread meets that first.

The device then ends in order, while its connections are still there to say why.
"""

from __future__ import annotations

import asyncio
import errno
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from peer.errors import StateError


@dataclass
class _Watch:
    state: Path
    failure: StateError | None = None
    wake: Callable[[], object] | None = None


_current: ContextVar[_Watch | None] = ContextVar("full_disk", default=None)


def says_disk_full(text: str) -> bool:
    """Tell whether an error's text is of a full disk. Such errors are passed on in words."""
    return any(os.strerror(code) in text for code in (errno.ENOSPC, errno.EDQUOT))


@contextmanager
def watching_disk(state: Path) -> Iterator[None]:
    """Watch the writes to a state directory, by all tasks that begin inside the block."""
    token = _current.set(_Watch(state))
    try:
        yield
    finally:
        _current.reset(token)


def note_failed_write(path: Path, error: OSError) -> None:
    """Let the device end, if a file of its state has met a full disk."""
    watch = _current.get()
    if watch is None or watch.failure is not None:
        return
    if says_disk_full(str(error)) and path.is_relative_to(watch.state):
        watch.failure = StateError(f"cannot write {path}: {error.strerror}")
        if watch.wake is not None:
            with suppress(RuntimeError):  # a thread has outlived the event loop
                watch.wake()


def is_disk_full() -> bool:
    """Tell whether a write of this device has met a full disk."""
    watch = _current.get()
    return watch is not None and watch.failure is not None


async def end_on_full_disk() -> None:
    """Wait until a write of this device has met a full disk, and raise StateError for it."""
    if (watch := _current.get()) is None:
        return
    has_failed = asyncio.Event()
    watch.wake = partial(asyncio.get_running_loop().call_soon_threadsafe, has_failed.set)
    while watch.failure is None:
        await has_failed.wait()
    raise watch.failure
