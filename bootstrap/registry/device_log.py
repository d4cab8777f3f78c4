"""What a bootstrap node keeps of each device for operators: state, last round and verdict."""

from __future__ import annotations

import logging
import time
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple

from peer.base.condition import Cause, Ending
from peer.errors import NewerFormatError, StateError
from peer.metrics.headline import headline_of
from peer.network.wire.conditions import CHECK_INTERVAL, ToldCondition
from peer.network.wire.devices import DEVICES, DeviceReport, DeviceState, SavedDevices
from peer.network.wire.fields import State, Update
from peer.network.wire.messages import Conclusion
from peer.plan import Plan

log = logging.getLogger(__name__)

SAVE_INTERVAL: Final = 30.0
"""Seconds between two files while only rounds and scores change."""
REST_INTERVAL: Final = 600.0
"""Seconds between two files while the devices only give signs of life."""
OUTSIDE_FOR: Final = 2 * CHECK_INTERVAL
"""Seconds after its last word for which a device that is in no round counts as present."""
_UNTOLD: Final = 2 * CHECK_INTERVAL
"""Seconds for which a device within reach may know something that the node does not."""
_RUNNING: Final = (DeviceState.ALIVE, DeviceState.JOINING)
_FAREWELLS: Final = {State.LEFT: DeviceState.LEFT, State.DEAD: DeviceState.DEAD}


class _Told(NamedTuple):
    """The last condition that a peer has told this process, and its digest."""

    peer: str
    condition: ToldCondition
    digest: str


class DeviceLog:
    """The reports of a plan's devices, kept in the directory `state` if there is one."""

    def __init__(self, plan: Plan, state: Path | None) -> None:
        self._plan, self._headline = plan, headline_of(plan)
        self._path = None if state is None else state / DEVICES
        self._reports: dict[int, DeviceReport] = {}
        self._peers: dict[int, str] = {}
        self._heard: dict[int, float] = {}
        self._due: float | None = None
        self._told: dict[int, _Told] = {}
        self._outside_until: dict[int, float] = {}
        """Until which monotonic time those are present that do not announce themselves yet."""
        self._unheard: set[int] = set()
        """The devices that this process knows only from its file."""
        self._told_at: dict[int, float] = {}
        """The Unix time of each device's last condition. What that lacked is no older."""

    def load(self) -> None:
        """Take over the stored reports. A damaged file is as good as none: devices report anew."""
        if self._path is None or not self._path.exists():
            return
        try:
            saved = SavedDevices.load(self._path)
        except NewerFormatError:
            raise
        except StateError as error:
            log.warning("%s", error)
            return
        self._peers, self._heard = dict(saved.peers), dict(saved.heard)
        self._reports = {report.index: report for report in saved.devices}
        self._unheard = set(self._reports)
        self._told_at = dict(saved.heard)
        for index, report in self._reports.items():
            if report.state is DeviceState.FINISHED and report.round < self._plan.last:
                self._set(index, state=DeviceState.LEFT)  # the rounds were raised
            elif report.state in _RUNNING and report.condition and report.condition.is_outside:
                self._outside_until[index] = time.monotonic() + OUTSIDE_FOR

    def note(self, update: Update, *, is_joining: bool = False) -> None:
        """Take in what a peer says of itself; `is_joining`: before it has a model."""
        index, status, now = update.record.index, update.status, time.time()
        self._admit(index, update.record.peer)
        self._outside_until.pop(index, None)
        before, self._heard[index] = self._reports[index], now
        state = _FAREWELLS.get(update.state, DeviceState.ALIVE)
        if status.done or before.state is DeviceState.FINISHED:
            state = DeviceState.FINISHED
        elif is_joining:
            state = DeviceState.JOINING if not before.round else DeviceState.ALIVE
        if state in _RUNNING and before.condition and before.condition.ending:
            # It is back, so its last words are outdated. Its next check makes it tell new ones.
            self._told.pop(index, None)
            self._set(index, condition=ToldCondition(fit=before.condition.fit))
        score = self._headline.of_status(status)
        self._set(
            index,
            state=state,
            since=before.since if state is before.state else now,
            round=max(before.round, status.finished),
            score=before.score if score is None else score,
            incarnation=max(before.incarnation or 0, update.record.incarnation),
            protocol=None,
        )
        means_to_return = before.condition and before.condition.ending is Ending.INTERRUPTED
        if state is DeviceState.LEFT and means_to_return:
            self._keep_outside(index)

    def _admit(self, index: int, peer: str) -> None:
        """Begin a report of a peer, unless the one at its index is of that peer."""
        self._unheard.discard(index)
        if self._peers.get(index) != peer:
            self._peers[index] = peer
            told = self._told.get(index)
            condition = told.condition if told is not None and told.peer == peer else None
            state = DeviceState.INVITED
            self._reports[index] = DeviceReport(index=index, state=state, condition=condition)

    def take_condition(self, index: int, peer: str, condition: ToldCondition, digest: str) -> None:
        """Take in a peer's condition, and what follows from it for its state."""
        if self._peers.get(index) == peer:
            earliest = self._told_at.get(index, 0.0) - _UNTOLD
            condition = condition.within(earliest, time.time(), self._reports[index].condition)
        self._told_at[index] = time.time()
        self._told[index] = _Told(peer, condition, digest)
        if self._peers.get(index) != peer and not (condition.ending or condition.is_outside):
            return  # its report begins when it has read its table
        self._admit(index, peer)
        self._heard[index] = time.time()
        is_news = _of_module(self._reports[index].condition) != _of_module(condition)
        self._set(index, condition=condition, protocol=None)
        if is_news and (condition.module or condition.is_outside):
            self._due = 0.0  # `bootstrap change` reads the modules from the file
            if condition.is_outside:  # status shows that at once, and the change may follow
                self.save()
        is_starting = index in self._outside_until or self._reports[index].state not in _RUNNING
        if condition.ending not in (None, Ending.INTERRUPTED):
            self._enter(index, DeviceState.LEFT)
        elif condition.ending or condition.is_outside or is_starting:
            self._keep_outside(index)

    def note_copy(self, index: int, peer: str) -> None:
        """Take in that a second process of a peer has found the first one running, and ends."""
        if self._peers.get(index) != peer:
            self._admit(index, peer)
            self._keep_outside(index)
        self._set(index, copied_at=time.time())
        self.save(at_once=True)

    def note_protocol(self, index: int, peer: str, protocol: int) -> None:
        """Take in that a peer speaks another version of the protocol. That is no sign of life."""
        if self._peers.get(index) != peer:
            self._admit(index, peer)
            self._enter(index, DeviceState.DEAD)
        if self._reports[index].protocol != protocol:
            self._set(index, protocol=protocol)
            self._due = 0.0  # the status of a node with a federation file reads it from the disk

    def digest_of(self, index: int, peer: str) -> str:
        """Return the digest of a peer's condition; empty if it should tell that."""
        told = self._told.get(index)
        if told is None or told.peer != peer:
            return ""
        # A device that is in no round tells its condition again and again, as its sign of life.
        return "" if index in self._outside_until else told.digest

    def _keep_outside(self, index: int) -> None:
        self._outside_until[index] = time.monotonic() + OUTSIDE_FOR
        self._enter(index, DeviceState.JOINING)

    def _enter(self, index: int, state: DeviceState) -> None:
        if self._reports[index].state not in (state, DeviceState.FINISHED):
            self._set(index, state=state, since=time.time())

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
            is_outside = time.monotonic() < self._outside_until.get(index, 0.0)
            if index not in present and not is_outside and report.state in _RUNNING:
                self._set(
                    index,
                    state=DeviceState.DEAD,
                    since=self._heard.get(index),
                    was_missed=True if index in self._unheard else None,
                )

    def reports(self) -> list[DeviceReport]:
        """Return a report of every device that was heard, by index."""
        return [
            report.model_copy(update={"heard": self._heard.get(index)})
            for index, report in sorted([*self._reports.items()])  # a live table has its own thread
        ]

    def hangs(self, index: int) -> bool:
        """Tell whether a device has last told this process that its training seems to hang."""
        told = self._told.get(index)
        return told is not None and told.condition.notice(Cause.HANGS) is not None

    def ended_before_learning(self, index: int) -> bool:
        """Tell whether a device was seen to stop, die or start again without a finished round."""
        report = self._reports.get(index)
        if report is None or report.round or report.was_missed:
            return False
        return report.state in (DeviceState.LEFT, DeviceState.DEAD, DeviceState.JOINING)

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
        if "state" in fields:
            fields.setdefault("was_missed", None)
        self._reports[index] = before.model_copy(update=fields)
        if self._reports[index].state is not before.state:
            self._due = 0.0
            return
        pause = REST_INTERVAL if self._reports[index] == before else SAVE_INTERVAL
        due = time.monotonic() + pause
        self._due = due if self._due is None else min(self._due, due)


def _of_module(condition: ToldCondition | None) -> object:
    return condition and (condition.module, condition.is_outside)


def _reason_of_absence(condition: ToldCondition) -> ToldCondition:
    spent = condition.notice(Cause.BYTES_SPENT)
    return ToldCondition(notices=() if spent is None else (spent,), ending=condition.ending)


@contextmanager
def keeping_absences(state: Path) -> Iterator[None]:
    """Keep who is stopped or dead while the block clears a node's `state` for another plan.

    Those devices cannot say so again. Rounds, scores and fits are of the last plan, and go.
    """
    saved = None
    with suppress(OSError, StateError):
        saved = SavedDevices.load(state / DEVICES)
    yield
    if saved is None or (state / DEVICES).exists():
        return
    absent = tuple(
        DeviceReport(
            index=report.index,
            state=DeviceState.LEFT if report.state is DeviceState.FINISHED else report.state,
            since=report.since,
            was_missed=report.was_missed,
            incarnation=report.incarnation,
            protocol=report.protocol,
            condition=report.condition and _reason_of_absence(report.condition),
        )
        for report in saved.devices
        if report.state not in _RUNNING
    )
    peers = {report.index: saved.peers[report.index] for report in absent}
    heard = {index: when for index, when in saved.heard.items() if index in peers}
    if absent:
        with suppress(OSError):  # the node says so when it cannot write its state
            state.mkdir(0o700, exist_ok=True)
            SavedDevices(peers=peers, heard=heard, devices=absent).write(state / DEVICES)
