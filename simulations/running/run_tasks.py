"""Many population runs: one after the other on this machine, or at the same time on a Ray cluster.

Both ways write the same run directories, show the progress of all runs together, and keep finished
runs when they are interrupted.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta
from functools import partial
from itertools import groupby
from pathlib import Path
from typing import TYPE_CHECKING, Any

from rich.console import Console
from rich.progress import (
    BarColumn,
    MofNCompleteColumn,
    Progress,
    TextColumn,
    TimeElapsedColumn,
    TimeRemainingColumn,
)

from peer.metrics.headline import headline_in, scores_in
from peer.plan import Plan
from peer.storage.run_directory import SUMMARY, read_json, read_plan
from simulations.running.run import ComputeOptions, PopulationMaker, run_population

if TYPE_CHECKING:
    from simulations.running.ray_cluster import RayOptions, RemoteRun


@dataclass(frozen=True)
class RunTask:
    """A run to be made: its plan, its directory, and what computes it."""

    plan: Plan
    folder: Path
    compute: ComputeOptions

    @property
    def name(self) -> str:
        """What progress calls it."""
        return f"{self.plan.method}, seed {self.plan.seed}"

    @property
    def rows(self) -> int:
        """How many rows, peers times rounds, it will have."""
        return self.plan.rounds * self.plan.n

    @property
    def is_finished(self) -> bool:
        """Whether the directory holds the finished run of this very plan."""
        there = (self.folder / SUMMARY).is_file()
        return there and read_plan(self.folder).digest == self.plan.digest


def run_tasks(
    tasks: Sequence[RunTask],
    *,
    evaluate_every: int | None,
    console: Console,
    ray: RayOptions | None = None,
    finished: Callable[[Path], None] | None = None,
) -> None:
    """Make runs: here one after the other, with `ray` on its cluster.

    Peers are evaluated in every `evaluate_every`-th round (default: a twentieth of all) and in the
    last. `finished` is told the directory of each finished run. A terminal shows progress and time
    left; elsewhere each finished run prints a line.
    """
    with RunProgress(tasks, console, finished) as progress:
        if ray is None:
            _run_here(tasks, evaluate_every, progress)
        elif tasks:
            _run_on_ray(tasks, evaluate_every, progress, ray)


class RunProgress:
    """The progress of all runs together: a bar on a terminal, else a line for each finished run."""

    def __init__(
        self,
        tasks: Sequence[RunTask],
        console: Console,
        finished: Callable[[Path], None] | None = None,
    ) -> None:
        self._tell = finished
        columns = (
            TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn(),
            TextColumn("peer rounds"), TimeElapsedColumn(), TextColumn("left"),
            TimeRemainingColumn(elapsed_when_finished=False),
        )  # fmt: skip
        self._console, self._quiet = console, not console.is_terminal
        self._runs, self._total = len(tasks), sum(task.rows for task in tasks)
        self._began, self._finished, self._done = time.monotonic(), 0, 0
        # Runs differ in speed: the time left is by the last hour's mean, not the last seconds'.
        self._bar = Progress(
            *columns, console=console, disable=self._quiet, speed_estimate_period=3600
        )
        self._task = self._bar.add_task("", total=self._total)

    def __enter__(self) -> RunProgress:
        self._bar.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._bar.stop()

    def show(self, description: str, under_way: int) -> None:
        """Show what runs, and how many rows the unfinished runs have."""
        self._bar.update(self._task, description=description, completed=self._done + under_way)

    def finish(self, task: RunTask) -> None:
        """Count a finished run."""
        if self._tell is not None:
            self._tell(task.folder)
        self._finished += 1
        self._done += task.rows
        self._bar.update(self._task, completed=self._done)
        if self._quiet:
            left = time_left(time.monotonic() - self._began, self._done, self._total)
            summary = read_json(task.folder / SUMMARY)
            text = f"run {self._finished} of {self._runs}: {task.name}: {_outcome(summary)}"
            self._console.print(f"{text}; {left} left", soft_wrap=True)


def time_left(elapsed: float, done: int, total: int) -> timedelta:
    """Return the seconds left of `total` peer rounds, `done` of which took `elapsed` seconds."""
    return timedelta(seconds=round(elapsed * (total - done) / done))


def _outcome(summary: Mapping[str, Any]) -> str:
    headline, (mean, _) = headline_in(summary), scores_in(summary)
    return f"{headline.title} {headline.number(mean)}, {summary['wall_s']:.0f} s"


def _run_here(tasks: Sequence[RunTask], evaluate_every: int | None, progress: RunProgress) -> None:
    number = 0
    for compute, group in groupby(tasks, key=lambda task: task.compute):
        with PopulationMaker(compute) as maker:
            for task in group:
                number += 1
                name = f"run {number} of {len(tasks)}: {task.name}"
                progress.show(name, 0)

                def told(done: int, name: str = name) -> None:
                    progress.show(name, done)

                run_one(task, maker, evaluate_every, told)
                progress.finish(task)


def run_one(
    task: RunTask,
    maker: PopulationMaker,
    evaluate_every: int | None = None,
    told: Callable[[int], None] | None = None,
) -> None:
    """Make a run; `told` gets the number of rows so far."""
    plan = task.plan
    run_population(
        plan,
        task.folder,
        maker=maker,
        evaluate_every=evaluate_every or max(1, plan.rounds // 20),
        progress=lambda _method, t: told(t * plan.n) if told else None,
        models=False,
    )


def _run_on_ray(
    tasks: Sequence[RunTask], evaluate_every: int | None, progress: RunProgress, ray: RayOptions
) -> None:
    from simulations.running.ray_cluster import RayCluster

    def show(rows: Mapping[str, int]) -> None:
        progress.show(f"{len(rows)} runs under way", sum(rows.values()))

    with RayCluster(ray) as cluster:
        for run in cluster.finish(remote_runs(tasks, ray, evaluate_every), show):
            progress.finish(tasks[int(run.name)])


def remote_runs(
    tasks: Sequence[RunTask], ray: RayOptions, evaluate_every: int | None = None
) -> list[RemoteRun]:
    """Return the runs for a Ray cluster, named by their number."""
    from simulations.running.ray_cluster import RemoteRun

    return [
        RemoteRun(
            name=str(number),
            folder=task.folder,
            work=partial(_run_there, task, evaluate_every, ray.workers),
            plan=task.plan,
            data=task.compute.data,
            task=task.compute.task,
            model=task.compute.model,
        )
        for number, task in enumerate(tasks)
    ]


_makers: dict[ComputeOptions, PopulationMaker] = {}
"""The maker of a Ray worker's last run: the next run may use its engine."""


def _run_there(
    task: RunTask,
    evaluate_every: int | None,
    workers: int,
    folder: Path,
    told: Callable[[int], None],
) -> None:
    """Make a run in a Ray worker."""
    compute = task.compute
    if compute not in _makers:
        for maker in _makers.values():
            maker.close()
        _makers.clear()
        _makers[compute] = PopulationMaker(compute, workers=workers)
    run_one(replace(task, folder=folder), _makers[compute], evaluate_every, told)
