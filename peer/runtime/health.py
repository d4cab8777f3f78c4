"""A peer's health: the health file, and the figures of its process."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import psutil

from peer.base.files.formats import STATE
from peer.errors import StateError, UserError
from peer.metrics.rows import MetricRow
from peer.network.wire.messages import Status
from peer.storage.checkpoint import Checkpoint
from peer.storage.health_file import HealthSchedule
from peer.storage.run_directory import HEALTH, read_json
from peer.storage.state import StateDirectory

HEALTH_INTERVAL = 2.0
"""Seconds between two looks for news that belong into the health file."""


@dataclass(frozen=True)
class Health:
    """A peer at one moment.

    Attributes:
        index: -1 before the peer has one.
        known: indices of the present others. left_out: those that it leaves out of exchanges.
        row: its last finished round since its start, without private figures.
        traffic: `peer.network.wire.counters.Counters.snapshot`.
    """

    index: int
    known: list[int]
    left_out: list[int]
    status: Status
    row: MetricRow | None
    traffic: dict[str, Any]

    @property
    def ready(self) -> bool:
        """Whether it has found anybody to learn with."""
        return bool(self.known)


def stored_status(state: StateDirectory, checkpoint: Checkpoint | None) -> Status:
    """Return the status of a peer that is starting: it stays finished if it was."""
    if checkpoint is None:
        return Status()
    try:
        done = read_json(state.path / HEALTH, STATE)["status"]["done"] is True
    except (UserError, KeyError, TypeError):
        done = False
    return Status(finished=checkpoint.t, done=done)


async def report_health(state: StateDirectory, look: Callable[[], Health]) -> None:
    """Write a health file at intervals: its age tells whether the event loop runs."""
    process = psutil.Process()
    schedule = HealthSchedule()

    def facts() -> dict[str, Any]:
        seen = look()
        return {
            "ready": seen.ready,
            "known": seen.known,
            "left_out": seen.left_out,
            "status": seen.status.model_dump(),
        }

    def report() -> dict[str, Any]:
        return {
            **STATE.fields,
            "time": time.time(),
            "pause": schedule.pause,
            **facts(),
            "tasks": len(asyncio.all_tasks()),
            "open_files": process.num_fds(),
            "memory": process.memory_info().rss,
        }

    try:
        while True:
            if schedule.take_turn(facts(), time.monotonic()):
                # A slow disk must not delay answers to pings.
                await asyncio.to_thread(state.write_json, HEALTH, report())
            await asyncio.sleep(HEALTH_INTERVAL)
    finally:
        # Whoever asks later hears how it ended; a full disk has been told of elsewhere.
        with suppress(StateError):
            state.write_json(HEALTH, report() | {"stopped": True})
