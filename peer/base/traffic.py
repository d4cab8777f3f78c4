"""Counts the bytes that a device sends and receives, for its daily cap.

Sockets report here without knowing their device. As with the audit, tasks and callbacks count for
the meter inside whose `with` they began.
"""

from __future__ import annotations

import asyncio
from contextvars import ContextVar
from typing import Final, Self

_SEGMENT: Final = 1448
_HEADERS: Final = 2 * 52
"""Bytes of content in a TCP segment, and of the headers of that segment and its acknowledgement.
A provider charges for headers too, and at rest they are much of the traffic."""

_current: ContextVar[Meter | None] = ContextVar("meter", default=None)


class Meter:
    """The bytes that are `used` of a `cap`. The `alarm` is set once they reach `alarm_at`."""

    def __init__(self, cap: int) -> None:
        self.cap = cap
        self.used = 0
        self.alarm_at = cap
        self.alarm = asyncio.Event()

    def __enter__(self) -> Self:
        self._token = _current.set(self)
        return self

    def __exit__(self, *_: object) -> None:
        _current.reset(self._token)

    @property
    def is_spent(self) -> bool:
        """Whether the cap is reached."""
        return self.used >= self.cap


def count(size: int, *, times: int = 1) -> None:
    """Count bytes that have crossed the device's link so many `times`, if it has a meter."""
    if (meter := _current.get()) is None:
        return
    meter.used += times * (size + _HEADERS * (1 + size // _SEGMENT))
    if meter.used >= meter.alarm_at:
        meter.alarm.set()


def is_spent() -> bool:
    """Tell whether the device has a cap, and has reached it."""
    meter = _current.get()
    return meter is not None and meter.is_spent
