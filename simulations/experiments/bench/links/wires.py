"""Links with a rate, a delay and a loss, for kernels with or without netem.

One process passes the packets of each host between two TAP devices, so TCP itself meets the queue
and the losses. It runs in the namespace of the bridge, and gets the wires as JSON.
"""

from __future__ import annotations

import asyncio
import json
import math
import os
import random
import sys
from typing import Final, NamedTuple

from peer.system import event_loop
from peer.system.linux.network import open_tap
from simulations.scenarios.real.namespaces import QUEUE_SECONDS, taps_of

_LARGEST_FRAME: Final = 65_536


class Wire(NamedTuple):
    """A host's link in each direction: its `rate` in bytes a second, its `delay` in seconds, and
    the share of its packets that is lost."""

    rate: float = math.inf
    delay: float = 0.0
    loss: float = 0.0


class Direction:
    """One direction of a wire. It is given the time, and draws its losses from a `seed`."""

    def __init__(self, wire: Wire, seed: str) -> None:
        self._wire = wire
        self._rng = random.Random(seed)
        self._free_at = -math.inf

    def arrival(self, size: int, now: float) -> float | None:
        """Return when a packet of `size` bytes arrives; None if it is lost or the queue is full."""
        if self._free_at > now + QUEUE_SECONDS:
            return None
        self._free_at = max(self._free_at, now) + size / self._wire.rate
        is_lost = self._rng.random() < self._wire.loss
        return None if is_lost else self._free_at + self._wire.delay


def _pass_on(source: int, sink: int, direction: Direction) -> None:
    loop = asyncio.get_running_loop()
    frame = os.read(source, _LARGEST_FRAME)
    if (arrival := direction.arrival(len(frame), loop.time())) is not None:
        loop.call_at(arrival, os.write, sink, frame)


async def _carry(wires: list[Wire]) -> None:
    loop = asyncio.get_running_loop()
    for i, wire in enumerate(wires):
        near, far = map(open_tap, taps_of(i))
        loop.add_reader(near, _pass_on, near, far, Direction(wire, f"up {i}"))
        loop.add_reader(far, _pass_on, far, near, Direction(wire, f"down {i}"))
    await loop.create_future()


if __name__ == "__main__":
    event_loop.run(_carry([Wire(*wire) for wire in json.loads(sys.argv[1])]))
