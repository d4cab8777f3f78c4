"""One real peer that measures itself: stalls of its event loop, and its peak memory.

`python -m simulations.experiments.bench.measured_peer` takes the flags of `peer` for a federation
on this machine, and writes the file `MEASURED` into its state directory. Models are named by size:
`--model simulations.experiments.bench.measured_peer:mlp_of_500_mb`.
"""

from __future__ import annotations

import argparse
import asyncio
import math
import re
from collections.abc import Callable
from typing import TYPE_CHECKING

from peer.base.logs import configure_logging
from peer.cli.process import end_on_signal, run_command
from peer.runtime.health.allocator import return_freed_memory
from peer.runtime.node import Peer
from peer.settings import PeerSettings
from peer.storage.run_directory import write_json
from peer.system.memory import peak_memory
from peer.views.terminal import RoundLog

if TYPE_CHECKING:
    from torch import nn

MEASURED = "measured.json"
LOOK = 0.01
"""Seconds between two looks at how late the event loop is."""


def __getattr__(name: str) -> Callable[[tuple[int, ...], int], nn.Module]:
    """Return the factory `mlp_of_N_mb` of a perceptron of N MB (10^6 bytes) in float32."""
    named = re.fullmatch(r"mlp_of_(\d+)_mb", name)
    if named is None:
        raise AttributeError(name)
    values = int(named[1]) * 250_000
    return lambda shape, classes: _perceptron(shape, classes, values)


def _perceptron(shape: tuple[int, ...], classes: int, values: int) -> nn.Module:
    """Return a perceptron of two hidden layers of equal width and about so many values."""
    from torch import nn

    features = math.prod(shape)
    ends = features + classes + 2
    width = max(1, round((math.sqrt(ends**2 + 4 * values) - ends) / 2))
    return nn.Sequential(
        nn.Flatten(),
        nn.Linear(features, width),
        nn.ReLU(),
        nn.Linear(width, width),
        nn.ReLU(),
        nn.Linear(width, classes),
    )


async def measured(settings: PeerSettings) -> None:
    """Run one peer to its end, and write the measurements, from when others can know the peer."""
    peer = Peer(settings, on_round=RoundLog().update)
    longest = 0.0

    async def watch() -> None:
        nonlocal longest
        now = asyncio.get_running_loop().time
        while True:
            due = now() + LOOK
            await asyncio.sleep(LOOK)
            if peer.health() is not None:
                longest = max(longest, now() - due)

    async with asyncio.TaskGroup() as group:
        watching = group.create_task(watch(), name="watch")
        try:
            await peer.run()
        finally:
            watching.cancel()
    write_json(settings.state / MEASURED, {"peak": peak_memory(), "stall_s": longest})


def main() -> None:
    """Run the peer that the flags describe."""
    return_freed_memory()
    parser = argparse.ArgumentParser()
    for name in ("bootstrap", "state", "data", "model"):
        parser.add_argument(f"--{name}")
    given = {key: value for key, value in vars(parser.parse_args()).items() if value is not None}
    settings = PeerSettings.gather(config=None, **given)
    configure_logging(settings.log)
    end_on_signal(measured(settings))


if __name__ == "__main__":
    run_command(main)
