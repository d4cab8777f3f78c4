"""Makes the runs that the folder of a command's study lacks, under one progress bar."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from datetime import timedelta
from itertools import groupby
from pathlib import Path
from typing import Any

from rich.console import Console

from peer.metrics.headline import headline_in, scores_in
from peer.storage.run_directory import SUMMARY, read_json
from simulations.running.jobs import on_ctrl_c, progress_bar, resuming_in
from simulations.running.maker import ComputeOptions
from simulations.running.reuse import StudyFolder
from simulations.running.run_tasks import RunTask, Show
from simulations.running.runner import Finished


def make_runs(
    tasks: Sequence[RunTask],
    out: Path,
    *,
    overwrite: bool,
    console: Console,
    finished: Callable[[Path], object] | None = None,
    run: Callable[[Sequence[RunTask], Show, Finished], None],
) -> None:
    """Make those runs that `out` lacks, or all with `overwrite`. Raises UserError.

    The tasks have the same sources and device, and their folders lie side by side. `finished` gets
    the directory of each run that is made. `run` is `run_jobs`, with the options that say where.
    """
    by_folder = {task.folder: task for task in tasks}
    compute = tasks[0].compute
    cells = tasks[0].folder.parent
    with StudyFolder(out, compute, overwrite=overwrite) as kept:
        wanted = {folder: task.wanted for folder, task in by_folder.items()}
        pending = [by_folder[folder] for folder in kept.pending(wanted, _runs_of(cells, compute))]
        pending = [replace(task, inputs=kept.fingerprint_of(task.wanted)) for task in pending]
        total = sum(task.rows for task in pending)
        with on_ctrl_c(lambda: resuming_in(out)), progress_bar(console, total) as update:
            tally = _Tally(pending, console, update)

            def record(task: RunTask) -> None:
                kept.record(task.folder)
                if finished is not None:
                    finished(task.folder)
                tally.count(task)

            run(pending, tally.show, record)


def _runs_of(cells: Path, compute: ComputeOptions) -> list[Path]:
    """Return the finished runs whose sources have these names; without sources, all."""
    runs = (file.parent for file in cells.glob(f"*/{SUMMARY}"))
    return [run for run in runs if compute.inputs_digest in run.name]


class _Tally:
    """Moves the bar by `update`. Without a terminal, each finished run also prints a line."""

    def __init__(
        self, tasks: Sequence[RunTask], console: Console, update: Callable[..., None]
    ) -> None:
        self._tasks = tasks
        self._console = console
        self._update = update
        self._since = time.monotonic()
        self._seconds: dict[Path, float] = {}
        self._rows = 0

    def show(self, rows: int, running: str) -> None:
        done = f"{len(self._seconds)} of {len(self._tasks)} runs done"
        self._update(completed=self._rows + rows, description=f"{done}{running and ', '}{running}")

    def count(self, task: RunTask) -> None:
        self._seconds[task.folder] = time.monotonic() - self._since
        self._since += self._seconds[task.folder]
        self._rows += task.rows
        if not self._console.is_terminal:
            left = time_left(self._tasks, self._seconds)
            outcome = _outcome(read_json(task.folder / SUMMARY))
            text = f"run {len(self._seconds)} of {len(self._tasks)}: {task.name}: {outcome}"
            self._console.print(text if left is None else f"{text}; {left} left", soft_wrap=True)
        self.show(0, "")


def time_left(tasks: Sequence[RunTask], seconds: Mapping[Path, float]) -> timedelta | None:
    """Return how long the tasks will take whose folders have no `seconds` yet.

    The first run of a seed also starts the engine and deals the data, which can take many times as
    long as its rounds. So such runs and the others are estimated apart, and the answer is None
    until one of each kind that is left has ended.
    """
    seeds = [list(same) for _, same in groupby(tasks, key=lambda task: task.plan.seed)]
    firsts = [same[0] for same in seeds]
    others = [task for same in seeds for task in same[1:]]
    left = 0.0
    for kind in (firsts, others):
        done = [task for task in kind if task.folder in seconds]
        if rows := sum(task.rows for task in kind if task.folder not in seconds):
            if not done:
                return None
            taken = sum(seconds[task.folder] for task in done)
            left += rows * taken / sum(task.rows for task in done)
    return timedelta(seconds=round(left))


def _outcome(summary: Mapping[str, Any]) -> str:
    headline, (mean, _) = headline_in(summary), scores_in(summary)
    return f"{headline.title} {headline.number(mean)}, {summary['wall_s']:.0f} s"
