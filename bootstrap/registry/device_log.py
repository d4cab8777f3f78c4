"""What a bootstrap node keeps of each device for operators: state, last round and verdict."""

from __future__ import annotations

import logging
import time
from collections.abc import Collection
from pathlib import Path
from typing import Final

from peer.errors import NewerReleaseError, StateError
from peer.metrics.headline import headline_of
from peer.network.wire.devices import DEVICES, DeviceReport, DeviceState, SavedDevices
from peer.network.wire.messages import Conclusion, State, Update
from peer.plan import Plan

log = logging.getLogger(__name__)

SAVE_INTERVAL: Final = 30.0
"""Seconds between two files while only rounds and scores change."""
REST_INTERVAL: Final = 600.0
"""Seconds between two files while the devices only give signs of life."""


class DeviceLog:
    """The reports of a plan's devices, kept in the directory `state` if there is one."""

    def __init__(self, plan: Plan, state: Path | None) -> None:
        self._plan, self._headline = plan, headline_of(plan)
        self._path = None if state is None else state / DEVICES
        self._reports: dict[int, DeviceReport] = {}
        self._peers: dict[int, str] = {}
        self._heard: dict[int, float] = {}
        self._due: float | None = None

    def load(self) -> None:
        """Take over the stored reports. A damaged file is as good as none: devices report anew."""
        if self._path is None or not self._path.exists():
            return
        try:
            saved = SavedDevices.load(self._path)
        except NewerReleaseError:
            raise
        except StateError as error:
            log.warning("%s", error)
            return
        self._peers, self._heard = dict(saved.peers), dict(saved.heard)
        self._reports = {report.index: report for report in saved.devices}
        for index, report in self._reports.items():
            if report.state is DeviceState.FINISHED and report.round < self._plan.last:
                self._set(index, state=DeviceState.LEFT)  # the rounds were raised

    def note(self, update: Update, *, is_joining: bool = False) -> None:
        """Take in what a peer says of itself; `is_joining`: before it has a model."""
        index, status, now = update.record.index, update.status, time.time()
        if self._peers.get(index) != update.record.peer:
            self._peers[index] = update.record.peer
            self._reports[index] = DeviceReport(index=index, state=DeviceState.INVITED)
        before, self._heard[index] = self._reports[index], now
        state = DeviceState.LEFT if update.state is State.LEFT else DeviceState.ALIVE
        if status.done or before.state is DeviceState.FINISHED:
            state = DeviceState.FINISHED
        elif is_joining:
            state = DeviceState.JOINING if not before.round else DeviceState.ALIVE
        score = self._headline.of_status(status)
        self._set(
            index,
            state=state,
            since=before.since if state is before.state else now,
            round=max(before.round, status.finished),
            score=before.score if score is None else score,
        )

    def conclude(self, index: int, conclusion: Conclusion) -> None:
        """Take in a peer's verdict."""
        if index in self._reports and conclusion.round >= self._reports[index].verdict_round:
            partners = tuple(j for j in conclusion.partners if j < self._plan.places)
            told = {"verdict": conclusion.verdict, "overall": conclusion.overall}
            self._set(index, **told, verdict_round=conclusion.round, partners=partners)
            self._due = 0.0

    def lose_all_but(self, present: Collection[int]) -> None:
        """Count those as dead that are neither `present` nor gone on purpose."""
        for index, report in self._reports.items():
            if index not in present and report.state in (DeviceState.ALIVE, DeviceState.JOINING):
                self._set(index, state=DeviceState.DEAD, since=self._heard.get(index))

    def reports(self) -> list[DeviceReport]:
        """Return a report of every device that was heard, by index."""
        return [
            report.model_copy(update={"heard": self._heard.get(index)})
            for index, report in sorted([*self._reports.items()])  # a live table has its own thread
        ]

    def peer_of(self, index: int) -> str | None:
        """Return the id of the peer that was last heard by an index."""
        return self._peers.get(index)

    def save(self, *, at_once: bool = False) -> None:
        """Write the file if that is due."""
        if (
            self._path is None
            or self._due is None
            or not (at_once or time.monotonic() >= self._due)
        ):
            return
        self._due = None
        devices = tuple(self._reports.values())
        try:
            SavedDevices(peers=self._peers, heard=self._heard, devices=devices).write(self._path)
        except OSError as error:
            log.error("cannot write %s: %s", self._path, error.strerror)

    def _set(self, index: int, **fields: object) -> None:
        before = self._reports[index]
        self._reports[index] = before.model_copy(update=fields)
        if self._reports[index].state is not before.state:
            self._due = 0.0
            return
        pause = REST_INTERVAL if self._reports[index] == before else SAVE_INTERVAL
        due = time.monotonic() + pause
        self._due = due if self._due is None else min(self._due, due)
