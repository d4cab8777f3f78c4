"""A peer's health: the health file, and the figures of its process."""

from __future__ import annotations

import asyncio
import json
import os
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

import psutil

from peer.base.condition import Ending, HeldFit
from peer.base.files.formats import STATE
from peer.base.names import printable
from peer.errors import StateError, UserError, first_failure
from peer.metrics.headline import Headline
from peer.metrics.rows import MetricRow
from peer.network.transport.activity import Activity
from peer.network.wire.conditions import ToldCondition, ToldFit
from peer.network.wire.fields import Status
from peer.network.wire.stuck import stuck_causes
from peer.plan import Plan
from peer.storage.checkpoint import Checkpoint
from peer.storage.health_file import HealthSchedule
from peer.storage.run_directory import HEALTH, read_json
from peer.storage.state import StateDirectory
from peer.system.limits import open_files

HEALTH_INTERVAL = 2.0
RESTING_INTERVAL = 6.0
"""Seconds between two looks for news that belong into the health file."""


@dataclass(frozen=True)
class Health:
    """A peer at one moment.

    Attributes:
        index: -1 before the peer has one.
        known: indices of the present others. left_out: those that it leaves out of exchanges.
        row: its last finished round since its start, without private figures.
        traffic: `peer.network.wire.counters.Counters.snapshot`.
        headline: the plan's metric, once the rounds have begun.
    """

    index: int
    known: list[int]
    left_out: list[int]
    status: Status
    row: MetricRow | None
    traffic: dict[str, Any]
    headline: Headline | None = None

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


def stored_fit(state: StateDirectory) -> HeldFit | None:
    """Return the fit that a peer had at its last start, which also says since when."""
    try:
        fit = ToldFit.model_validate(read_json(state.path / HEALTH, STATE)["condition"]["fit"])
    except (UserError, KeyError, TypeError, ValueError):
        return None
    return fit.as_held()


class HealthFile:
    """The health file of one start of a peer. Its age tells whether the event loop runs.

    Set `plan` and `index` as soon as the peer has them.
    """

    def __init__(self, state: StateDirectory, look: Callable[[], Health]) -> None:
        self.plan: Plan | None = None
        self.index: int | None = None
        self.failure: StateError | None = None
        """Why `run` has failed. The other tasks only see that they are cancelled."""
        self._state = state
        self._look = look
        self._process = psutil.Process()
        self._schedule = HealthSchedule()
        self._writing = threading.Lock()
        self._is_running = False

    async def run(self, activity: Activity) -> None:
        """Keep the file fresh until cancelled. Raises StateError if it cannot be written."""
        self._is_running = True
        written = None
        try:
            while True:
                facts = self._facts()
                if self._schedule.take_turn(facts, time.monotonic()):
                    # A slow disk must not delay answers to pings.
                    report = self._report(facts)
                    await asyncio.to_thread(self._write, report, has_news=facts != written)
                    written = facts
                await activity.back_off(HEALTH_INTERVAL, RESTING_INTERVAL, RESTING_INTERVAL)
        except StateError as error:
            self.failure = error
            raise
        finally:
            with self._writing:  # a thread that is late must not replace the last file
                self._is_running = False

    def _write(self, report: dict[str, Any], *, has_news: bool = True) -> None:
        with self._writing:
            if self._is_running and (has_news or not self._refresh(report)):
                self._state.write_json(HEALTH, report)

    def _refresh(self, report: dict[str, Any]) -> bool:
        """Write over a file that has the same facts, and tell whether that was possible.

        A new file costs the disk up to nine blocks, for its inode, its folder and their maps.
        """
        content = json.dumps(report, indent=2).encode()
        with suppress(OSError), (self._state.path / HEALTH).open("r+b", buffering=0) as file:
            size = os.fstat(file.fileno()).st_size
            return len(content) <= size and file.write(content.ljust(size, b"\n")) == size
        return False

    def end(self, ending: Ending, error: BaseException | None = None) -> None:
        """Write how the start has ended, for whoever asks later."""
        report = self._report(self._facts(ending))
        if ending is not Ending.INTERRUPTED:
            report["stopped"] = True
        if ending in (Ending.ALONE, Ending.ERROR, Ending.DISK_FULL):
            if isinstance(error, BaseExceptionGroup):
                error = first_failure(error)
            words = repr(error)
            if isinstance(error, UserError | StateError):
                words = "; ".join(filter(None, (error.message, error.hint)))
            report["error"] = printable(words, 500)
        try:
            self._state.write_json(HEALTH, report)
        except StateError:
            # A full disk has no room for a new file, but the old one's block can be written over.
            with suppress(OSError), (self._state.path / HEALTH).open("r+b") as file:
                file.write(json.dumps(report | {"texts": {}, "stuck": []}).encode())
                file.truncate()

    def _facts(self, ending: Ending | None = None) -> dict[str, Any]:
        seen = self._look()
        condition = replace(self._state.condition)  # other threads go on noting
        told = ToldCondition.of(condition, ending)
        stuck = stuck_causes(self.plan, told, time.time(), has_begun=bool(seen.status.finished))
        return {
            "index": self.index,
            "ready": seen.ready and not stuck,
            "known": seen.known,
            "left_out": seen.left_out,
            "status": seen.status.model_dump(),
            "condition": told.model_dump(mode="json"),
            "texts": {cause: notice.text for cause, notice in condition.notices.items()},
            "stuck": stuck,
        }

    def _report(self, facts: dict[str, Any]) -> dict[str, Any]:
        return {
            **STATE.fields,
            "time": time.time(),
            "pause": self._schedule.pause,
            **facts,
            "tasks": len(asyncio.all_tasks()),
            "open_files": open_files(self._process),
            "memory": self._process.memory_info().rss,
        }
