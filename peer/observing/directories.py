"""Follow run directories and state directories on this machine."""

from __future__ import annotations

import asyncio
import json
import logging
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from peer.errors import StateError, UserError
from peer.metrics.found_groups import FoundGroups
from peer.metrics.rows import MetricRow, TopologyRow
from peer.network.wire.conditions import ToldCondition
from peer.observing.federation_log import FederationLog
from peer.observing.presence import Presence
from peer.observing.run_groups import groups_of_run
from peer.observing.stored import is_revoked, member_list_in
from peer.plan import Plan
from peer.plan.methods import ALONE
from peer.storage.health_file import is_deserted, is_overdue
from peer.storage.run_directory import (
    ADMISSION,
    COMPARISON,
    HEALTH,
    LEFT,
    METRICS,
    MODELS,
    PLAN,
    SUMMARY,
    TOPOLOGY,
    read_json,
    read_plan,
    replica_states,
)
from peer.storage.runs.rows import RowReader
from peer.system.files import read_whole

logger = logging.getLogger(__name__)

POLL = 0.5
"""Seconds between two looks at the files."""
IDENTITY = "identity.json"


class _Life(NamedTuple):
    """What a state directory says of its own peer."""

    peer: int
    presence: Presence
    since: float | None
    condition: ToldCondition | None
    texts: dict[str, str]


class _News(NamedTuple):
    """One look at a directory. `has_ended`: its run has written a summary after its last row."""

    plan: Plan
    rows: list[tuple[MetricRow, TopologyRow | None]]
    life: _Life | None
    has_ended: bool
    groups: FoundGroups | None


class _Directory:
    """One directory: a run's, or the state of one peer. Raises UserError if it is neither."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._rewind()
        self._told = False
        self._stamps = self._written(PLAN), self._written(ADMISSION)
        self._is_revoked = False
        self._ended_at: float | None = None
        self._groups_stamps = (0, 0)
        self.plan = self._read_plan()

    def _rewind(self) -> None:
        self._metrics = RowReader(self.path / METRICS, MetricRow)
        self._topology = RowReader(self.path / TOPOLOGY, TopologyRow)
        self._choices: dict[tuple[int, int], TopologyRow] = {}
        self._latest: dict[int, int] = {}

    def _written(self, name: str) -> int:
        try:
            return (self.path / name).stat().st_mtime_ns
        except OSError:
            return 0

    def _read_plan(self) -> Plan:
        """Return the plan; an invited device has it in its member list before its first round."""
        members = member_list_in(self.path)
        if (self.path / PLAN).is_file():
            plan = read_plan(self.path)
        elif members is not None and members.plan:
            plan = Plan.from_toml(members.plan, source=str(self.path / ADMISSION))
        else:
            raise UserError(
                f"{self.path} holds no run",
                f"name a directory with {PLAN}: a run directory, or the --state of a peer",
            )
        if members is None:
            return plan
        self._is_revoked = is_revoked(self.path)
        return plan.model_copy(update={"devices": members.names()})

    def read(self) -> _News:
        """Return what is new."""
        # Metrics first: a row of metrics says that its choices and its plan are there.
        metrics = self._metrics.poll()
        self._choices |= {(choice.t, choice.index): choice for choice in self._topology.poll()}
        rows = [(row, self._choices.pop((row.t, row.index), None)) for row in metrics]
        self._latest |= {row.index: row.t for row in metrics}
        # A file that was cut is read again, and brings choices whose rows will not come.
        self._choices = {
            (t, i): own for (t, i), own in self._choices.items() if t > self._latest.get(i, 0)
        }
        if self._stamps != (stamps := (self._written(PLAN), self._written(ADMISSION))):
            generation = self.plan.generation
            with suppress(UserError, StateError):
                self.plan, self._stamps = self._read_plan(), stamps
            if self.plan.generation != generation:  # its rounds count from 1 again, in new files
                self._rewind()
                rows = []
        if (self._metrics.damaged or self._topology.damaged) and not self._told:
            self._told = True
            logger.warning("%s: damaged lines are skipped", self.path)
        has_ended = self._written(SUMMARY) >= self._written(METRICS) > 0
        life = self._life()
        return _News(self.plan, rows, life, has_ended, None if life else self._new_groups())

    def _new_groups(self) -> FoundGroups | None:
        """Return the groups of a run, if its results were written since the last look."""
        stamps = self._written(SUMMARY), self._written(MODELS)
        if stamps == self._groups_stamps:
            return None
        self._groups_stamps = stamps
        return groups_of_run(self.path, self.plan)

    def _life(self) -> _Life | None:
        try:
            health = json.loads(read_whole(self.path / HEALTH))
            identity = json.loads(read_whole(self.path / IDENTITY))
            # A device that refuses its first plan has not stored its index.
            index = int(health["index"] if identity.get("index") is None else identity["index"])
            presence, since = self._presence(health)
            told = health.get("condition")
            condition = None if told is None else ToldCondition.model_validate(told)
            texts = {cause: str(text) for cause, text in health.get("texts", {}).items()}
        except (OSError, ValueError, KeyError, TypeError, AttributeError):
            return None
        if condition is not None and condition.ending and health.get("error"):
            texts[condition.ending] = f"has ended with an error: {health['error']}"
        return _Life(index, presence, since, condition, texts)

    def _presence(self, health: dict[str, Any]) -> tuple[Presence, float | None]:
        """Return the state of the peer that has written a health file, and its start."""
        heard = float(health["time"])
        if (has_left := (self.path / LEFT).exists()) or self._is_revoked:
            return Presence.WITHDRAWN if has_left else Presence.REVOKED, None
        if health["status"].get("done"):
            return Presence.FINISHED, None
        if health.get("stopped"):
            return Presence.LEFT, heard
        if heard == self._ended_at or is_overdue(health, time.time()) or is_deserted(self.path):
            self._ended_at = heard
            return Presence.DEAD, heard
        return Presence.ALIVE if self._latest else Presence.JOINING, None


class Directories:
    """The directories of one run, followed together. Raises UserError for what is none."""

    def __init__(self, paths: Sequence[Path]) -> None:
        found = [place for path in paths for place in (replica_states(path) or [path])]
        self._directories = [_Directory(path) for path in found]
        plans = [directory.plan for directory in self._directories]
        if len({plan.digest for plan in plans}) > 1:
            raise UserError(
                "the directories are of different plans", "name those of one federation"
            )
        are_states = all((path / IDENTITY).is_file() for path in found)
        name = found[0].name if len(found) == 1 and not are_states else ""
        self.log = FederationLog(plans[0], name, partial=are_states)
        baseline = read_json(found[0] / COMPARISON).get(ALONE, {})
        self.log.alone = dict(baseline.get("curve", ()))

    def look(self) -> FederationLog:
        """Take in what is new, and return the log."""
        self._take(self._read())
        return self.log

    async def run(self) -> None:
        """Follow the files until cancelled."""
        while True:
            # Only the reading is done in a thread: a page goes through the log meanwhile.
            self._take(await asyncio.to_thread(self._read))
            await asyncio.sleep(POLL)

    def _read(self) -> list[_News]:
        return [directory.read() for directory in self._directories]

    def _take(self, found: Sequence[_News]) -> None:
        log = self.log
        log.follow(max((news.plan for news in found), key=lambda own: (own.generation, own.last)))
        for news in found:
            for row, choice in news.rows if news.plan.generation == log.plan.generation else ():
                log.add(row, choice)
            if news.groups is not None:
                log.see_groups(news.groups)
            if news.life is not None:
                log.see_condition(news.life.peer, news.life.condition, news.life.texts)
                log.see(news.life.peer, news.life.presence, news.life.since)
                continue
            indices = log.peers if len(found) == 1 else {row.index for row, _ in news.rows}
            for index in filter(log.last, indices):
                log.see(index, Presence.LEFT if news.has_ended else Presence.ALIVE)
        log.review()
        log.is_settled = True
