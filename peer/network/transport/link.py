"""One connection of the asking side, the requests that wait on it, and for how long they do."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cached_property
from typing import Final, Protocol

import zmq
import zmq.asyncio

from peer.network.transport.arrivals import LEAST_RATE, STALL, Inflow
from peer.network.transport.channel import Channel
from peer.network.wire.address import place
from peer.network.wire.fields import CHUNK
from peer.network.wire.messages import Reply

LONGEST_GRACE: Final = 10.0
GRACE_LASTS: Final = 30.0
"""[choice] A late answer earns the next ones so many seconds at most, and does for so long."""


class Metered(Protocol):
    """What tells how many bytes have come from the far end of a tunnel."""

    on_bytes: Callable[[int], None] | None


class Tunnel(Protocol):
    """A way to a key address, as the local `url` at which ZeroMQ connects."""

    url: str
    opened: float
    ended: asyncio.Event
    is_broken: bool

    @property
    def splice(self) -> Metered | None: ...


@dataclass
class Pending:
    """A request without its reply yet; `of` is the id of who must answer, None for anybody."""

    expected: type[Reply]
    max_payload: int
    of: str | None
    reply: asyncio.Future[tuple[Reply, list[memoryview]]]


@dataclass
class Grace:
    """What the late answers on a connection add to its time limits. Times are monotonic seconds."""

    seconds: float = 0.0
    until: float = -math.inf

    def note(self, deadline: float, now: float) -> None:
        """Note an answer that has come `now`, and was due at a `deadline` without any grace."""
        self.seconds = min(max(self.at(now) / 2, 2 * (now - deadline)), LONGEST_GRACE)
        if now > deadline:
            self.until = now + GRACE_LASTS

    def at(self, now: float) -> float:
        """Return the seconds by which an answer may be late `now`."""
        return self.seconds if now < self.until else 0.0


@dataclass(eq=False)
class Link:
    """The connection to one address; `heard` and `used` are the times of its last traffic."""

    address: str
    channel: Channel
    used: float
    monitor: zmq.asyncio.Socket | None = None
    opened: float = -math.inf
    heard: float = -math.inf
    pending: dict[int, Pending] = field(default_factory=dict)
    tunnel: Tunnel | None = None
    inflow: Inflow = field(default_factory=Inflow)
    grace: Grace = field(default_factory=Grace)
    missed: float | None = None  # the first deadline that has passed since anything was heard

    @property
    def socket(self) -> zmq.Socket[bytes]:
        """Its DEALER."""
        return self.channel.socket

    @cached_property
    def place(self) -> str:
        """Its address as messages show it."""
        return place(self.address)

    def most_frames(self) -> int:
        """Return how many frames a reply can have, given what was asked for."""
        payload = max((pending.max_payload for pending in self.pending.values()), default=0)
        return 1 + most_chunks(payload)

    def is_delivering(self, pending: Pending, overdue: float, now: float) -> bool:
        """Tell whether a reply is arriving, fast enough for a request `overdue` seconds late."""
        earned = min(self.inflow.partial, pending.max_payload) / LEAST_RATE
        return overdue < earned and now < self.inflow.last + STALL

    def fail(self, error: Exception) -> None:
        """Give all who wait on this connection an error."""
        for pending in self.pending.values():
            if not pending.reply.done():
                pending.reply.set_exception(error)
        self.channel.wake_senders()


def most_chunks(payload: int) -> int:
    """Return how many chunks may carry `payload` bytes, in two vectors."""
    return payload // CHUNK + 2 if payload else 0
