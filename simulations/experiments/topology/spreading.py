"""Decides which runs of a study stay in this process, and on how many workers the others run.

A worker has copies of the user's objects, so what code records in them there is lost. Therefore a
study begins in this process, and moves to workers only once it has proved long, and its code and
data have come out of their first runs unchanged.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from statistics import fmean

import psutil

from peer.base.progress import tell
from peer.matching.registry import own_methods
from peer.system.limits import cores
from simulations.running.own_parts import fingerprints, modules_by_path, own_parts
from simulations.running.run_tasks import RunTask, Show
from simulations.running.runner import Finished, run_jobs
from simulations.running.workers import MOST_WORKERS

SECONDS_WITHOUT_WORKERS = 20.0
"""[choice] Up to so many CPU seconds of runs, workers take longer to load torch than they save."""


class Spreader:
    """Makes `tasks`, which have the same options, by `run_jobs`."""

    def __init__(self, tasks: Sequence[RunTask], show: Show, finished: Finished) -> None:
        self._left = [*tasks]
        self._show = show
        self._finished = finished
        self._seconds_of_row: list[float] = []
        self._memory = 1

    def run(self, workers: int | None) -> None:
        """Make all runs by so many `workers`, or by as many as pay. Raises what a run raises."""
        if workers is None:
            workers = self._try_here() if self._may_spread() else 1
        run_jobs(self._left, self._show, self._finished, workers=workers)

    def _may_spread(self) -> bool:
        """A GPU has no room for copies. What an app or an imported module does cannot be seen."""
        if len(self._left) <= 2 or cores() == 1:
            return False
        compute = self._left[0].compute
        is_seen = compute.sources.flower is None and not modules_by_path(compute.sources)
        return compute.device == "cpu" and is_seen

    def _try_here(self) -> int:
        """Make runs until the others had better go to workers, and return how many workers."""
        untried = own_methods().keys() & {task.plan.method for task in self._left}
        parts = own_parts(self._left[0].compute.sources, sorted(untried))
        before = fingerprints(parts)
        while True:
            untried.discard(self._left[0].plan.method)
            self._make_here(self._left[0])
            if len(self._left) < 2:
                return 1
            if self._seconds_left() > SECONDS_WITHOUT_WORKERS:
                break
        while not (reason := _reason_to_stay(before, fingerprints(parts))) and untried:
            task = next(task for task in self._left if task.plan.method in untried)
            untried.discard(task.plan.method)
            self._make_here(task)
        if reason:
            tell(f"simulate_topology stays on one core, as {reason}. workers=N overrules that.")
            return 1
        return min(cores(), MOST_WORKERS, psutil.virtual_memory().available // self._memory)

    def _seconds_left(self) -> float:
        return fmean(self._seconds_of_row) * sum(task.rows for task in self._left)

    def _make_here(self, task: RunTask) -> None:
        """Make a run, and measure its time and memory."""
        began = time.process_time()

        def measure(rows: int, running: str) -> None:
            nonlocal began
            if rows == 1:  # until now, most of the time may have gone into imports
                began = time.process_time()
            if (rows - 1) % task.plan.n == 0:
                self._memory = max(self._memory, psutil.Process().memory_info().rss)
            self._show(rows, running)

        run_jobs([task], measure, self._finished)
        self._seconds_of_row.append((time.process_time() - began) / task.rows)
        self._left = [other for other in self._left if other is not task]


def _reason_to_stay(before: Mapping[str, str | None], after: Mapping[str, str | None]) -> str:
    for name, digest in before.items():
        if digest is None:
            return f"{name} cannot be pickled"
        if digest != after[name]:
            return f"a run changes variables of {name}"
    return ""
