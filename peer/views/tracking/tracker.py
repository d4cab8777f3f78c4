"""Hand rows to trackers, beside the rounds: a dead or slow tracker never holds up a peer."""

from __future__ import annotations

import hashlib
import logging
import platform
import queue
import re
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from statistics import fmean
from time import monotonic
from typing import NamedTuple, Self

from peer.base.user_code import first_line
from peer.metrics.headline import ACCURACY, Headline, headline_of
from peer.metrics.rows import MetricRow
from peer.network.wire.address import without_password
from peer.plan import Plan
from peer.views.tracking.targets import Figures, Outcome, Sink, Target

log = logging.getLogger(__name__)

WAITING = 1000
"""Rounds that wait for a slow tracker at most; later ones are left out."""
CLOSE_SECONDS = 20.0
"""Seconds that a tracker has, when all is over, to take what waits."""
STALL_SECONDS = 120.0
"""Seconds without progress after which an export gives up; a new store takes long to set up."""
EACH = 100
"""Peers of a federation up to which each has figures of its own."""

_FIGURES = (
    "accuracy", "loss", "precision", "recall", "bag_size", "payload_sent", "payload_received",
    "wire_sent", "wire_received", "epsilon",
)  # fmt: skip


def figures_of(row: MetricRow) -> dict[str, float]:
    """Return the figures of a peer's row, by the names that trackers get."""
    found = {name: getattr(row, name) for name in _FIGURES} | row.metrics
    found |= {} if row.learning is None else row.learning.figures
    found["seconds"] = row.seconds.round or None
    return {name: float(value) for name, value in found.items() if value is not None}


def figures_of_round(rows: Sequence[MetricRow], headline: Headline = ACCURACY) -> dict[str, float]:
    """Return the figures of a round of a federation: means, the worst score of the headline metric,
    and each peer's score and learning where they are few. Attackers do not count."""
    honest = [row for row in rows if not row.attacker]
    by_name: dict[str, list[float]] = {}
    for row in honest:
        for name, value in figures_of(row).items():
            by_name.setdefault(name, []).append(value)
    found = {f"{name}/mean": fmean(values) for name, values in by_name.items()}
    scores = {"worst": headline.worst(map(headline.of, honest))}
    if len(rows) <= EACH:
        scores |= {f"peer-{row.index:03}": headline.of(row) for row in rows}
    for row in honest if len(rows) <= EACH else ():
        of_row = {} if row.learning is None else row.learning.figures
        found |= {f"{name}/peer-{row.index:03}": value for name, value in of_row.items()}
    return found | {
        f"{headline.name}/{of}": value for of, value in scores.items() if value is not None
    }


class _Item(NamedTuple):
    step: int
    figures: Figures


class Tracker:
    """One run in one tracker, written by a thread of its own.

    What fails is logged once and counted; nothing is raised after the constructor.
    """

    def __init__(
        self, target: Target, run: str, plan: Plan, *, key: str | None = None, wait: bool = False
    ) -> None:
        """`key`: of a run to go on with, if there is one. `wait`: no round is left out, and `close`
        waits as long as the tracker makes progress, for nobody else waits for the caller."""
        target.load()
        self.failures = 0
        self._wait = wait
        self._target = target
        self._open: Callable[[], Sink] = lambda: target.open(run, plan, plan.name, key)
        self._queue: queue.SimpleQueue[_Item | None] = queue.SimpleQueue()
        self._outcome: Outcome = "FINISHED"
        self._ended: float | None = None
        self._progress = monotonic()
        self._thread = threading.Thread(target=self._work, name=f"track-{target.kind}", daemon=True)
        self._thread.start()

    def log(self, step: int, figures: Figures) -> None:
        """Take figures of a round; returns at once."""
        if self._wait or self._queue.qsize() < WAITING:
            self._queue.put(_Item(step, figures))
        else:
            self._fail("it is too slow: rounds are left out")

    def end(self, error: BaseException | None = None) -> float:
        """Say that no more rounds come, because of `error` if there is one; returns at once.

        Returns the monotonic seconds of the first call, which alone counts.
        """
        if self._ended is None:
            self._ended = monotonic()
            if error is not None:
                self._outcome = "FAILED" if isinstance(error, Exception) else "KILLED"
            self._queue.put(None)
        return self._ended

    def close(self) -> None:
        """Wait until all is written: `CLOSE_SECONDS` from the end at most, unless told to wait."""
        ended = self.end()
        patient = self._wait and self._outcome == "FINISHED"
        while self._thread.is_alive():
            now = monotonic()
            stalled = now > max(ended, self._progress) + STALL_SECONDS
            if stalled or (not patient and now > ended + CLOSE_SECONDS):
                self._fail("it does not take what is left")
                return
            self._thread.join(0.05)

    def _work(self) -> None:
        sink: Sink | None = None
        while (item := self._queue.get()) is not None:
            with self._attempt():
                sink = sink or self._open()
                sink.log(item.step, item.figures)
                if self._queue.empty():  # rounds that have piled up share their requests
                    sink.flush()
        if sink is not None:
            with self._attempt():
                sink.flush()
            with self._attempt():
                sink.close(self._outcome)

    @contextmanager
    def _attempt(self) -> Iterator[None]:
        """Note the block's progress, or its failure."""
        try:
            yield
        except Exception as error:  # whatever a tracker's library raises
            self._fail(first_line(error))
        else:
            self._progress = monotonic()

    def _fail(self, why: str) -> None:
        self.failures += 1
        if self.failures == 1:
            if without_password(self._target.place) != self._target.place:
                # Libraries quote the URI, and the line may have been cut before its @.
                why = re.sub(r"(?<=://)(\S*(?=@)|\S*$)", "…", why)
            log.warning("%s fails, and training goes on: %s", self._target, why)


def _close(trackers: Sequence[Tracker], error: BaseException | None) -> None:
    """End runs side by side, so that dead trackers do not add up their time limits."""
    for tracker in trackers:
        tracker.end(error)
    for tracker in trackers:
        tracker.close()


class PeerTrackers:
    """Tracks the peers of a process: a run for each, named PLAN-peer-INDEX.

    A peer that starts again with its `state` directory goes on with its run.
    """

    def __init__(self, targets: Iterable[Target], state: Path) -> None:
        self._targets = tuple(targets)
        for target in self._targets:
            target.load()
        self._home = f"{platform.node()}:{state.resolve()}"
        self._trackers: dict[int, list[Tracker]] = {}

    def update(self, plan: Plan, row: MetricRow) -> None:
        """Take a finished round of a peer."""
        if row.index not in self._trackers:
            run = f"{plan.name}-peer-{row.index:03}"
            home = f"{self._home}\n{run}\n{plan.digest}"
            key = hashlib.sha256(home.encode()).hexdigest()[:16]
            self._trackers[row.index] = [
                Tracker(target, run, plan, key=key) for target in self._targets
            ]
        shown = row.for_others(plan)
        if not plan.hides_scores:  # the owner has chosen these trackers, and no member reads them
            shown = shown.model_copy(update={"learning": row.learning})
        for tracker in self._trackers[row.index]:
            tracker.log(row.t, figures_of(shown))

    def close(self, error: BaseException | None = None) -> None:
        """End all runs: as failed or killed, if an `error` or a signal ends the peers."""
        _close([tracker for own in self._trackers.values() for tracker in own], error)


class FederationTrackers:
    """Tracks a federation as one run; a context manager."""

    def __init__(
        self, targets: Iterable[Target], run: str, plan: Plan, *, wait: bool = False
    ) -> None:
        self._plan = plan
        self._trackers = [Tracker(target, run, plan, wait=wait) for target in targets]
        self._rounds: dict[int, dict[int, MetricRow]] = {}
        self._tracked = -1

    @property
    def failures(self) -> int:
        """How often a tracker failed."""
        return sum(tracker.failures for tracker in self._trackers)

    def add(self, row: MetricRow) -> None:
        """Take a row; a round is tracked as soon as all peers have got that far.

        Rounds go out in order, and once: trackers drop steps, or later ones, otherwise.
        """
        if row.t <= self._tracked:
            return
        rows = self._rounds.setdefault(row.t, {})
        rows[row.index] = row
        if len(rows) == self._plan.n:
            for t in sorted(t for t in self._rounds if t <= row.t):
                self._track(t)

    def _track(self, t: int) -> None:
        self._tracked = t
        rows, headline = self._rounds.pop(t), headline_of(self._plan)
        for tracker in self._trackers:
            tracker.log(t, figures_of_round([rows[index] for index in sorted(rows)], headline))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        for t in sorted(self._rounds):
            self._track(t)
        _close(self._trackers, error)
