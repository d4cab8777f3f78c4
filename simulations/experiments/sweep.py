"""`simulate sweep`: every combination of a scenario's keys, several runs at a time.

Each run is a process with one thread and a run directory of its own. An interrupted sweep continues
where it was; an extended one runs what is new.
"""

from __future__ import annotations

import itertools
import math
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from rich.console import Console
from rich.progress import (
    BarColumn,
    Progress,
    TaskProgressColumn,
    TextColumn,
    TimeElapsedColumn,
    TimeRemainingColumn,
)
from rich.table import Table

from peer.base.files.atomic import write_atomically
from peer.errors import FederationError, UserError
from peer.metrics.formatting import human_bytes, ratio
from peer.metrics.headline import common_headline, headline_in, scores_in
from peer.storage.run_directory import METRICS, SUMMARY, read_json
from simulations.engine import children
from simulations.engine.machine import cores
from simulations.reports.tables import terminal_table, write_rows
from simulations.running.earlier_studies import warn_of_former_rules
from simulations.running.run import ComputeOptions
from simulations.running.study import check_collection, check_count, toml_value
from simulations.scenarios.run_scenario import run_scenario
from simulations.scenarios.spec.scenario import SCENARIO, Scenario, load

if TYPE_CHECKING:
    from simulations.running.ray_cluster import RayOptions
    from simulations.scenarios.run_scenario import Progress as OnMetrics

CELLS = "cells"
POLL_SECONDS = 0.2
COLUMNS = (
    "accuracy_mean", "accuracy_worst", "precision", "recall", "bytes_received", "virtual_s",
    "wall_s",
)  # fmt: skip
"""Figures of a summary that the table has."""


@dataclass(frozen=True)
class SweepCell:
    """One run of a sweep: the values of the varied keys, as written, and the scenario they make."""

    labels: Mapping[str, str]
    scenario: Scenario
    folder: Path

    @property
    def finished(self) -> bool:
        """Whether it was run to its end, the very same scenario."""
        there = (self.folder / SUMMARY).is_file() and (self.folder / SCENARIO).is_file()
        return there and load(self.folder / SCENARIO).digest == self.scenario.digest

    @property
    def rows(self) -> int:
        """How many rows it will have."""
        return self.scenario.plan.rounds * self.scenario.plan.n

    def written(self) -> int:
        """Return how many rows it has so far."""
        try:
            return (self.folder / METRICS).read_bytes().count(b"\n")
        except OSError:
            return 0


def parse_grid(texts: Sequence[str]) -> list[tuple[str, list[str]]]:
    """Return the keys with their values, as written, of texts KEY=V1,V2. Raises UserError."""
    grid = []
    for text in texts:
        key, equals, values = text.partition("=")
        parts = [part.strip() for part in values.split(",") if part.strip()]
        if not equals or not key.strip() or not parts:
            raise UserError(f"cannot read {text!r}", "write --grid KEY=V1,V2")
        grid.append((key.strip(), parts))
    if len({key for key, _ in grid}) < len(grid):
        raise UserError("a key is varied twice", "write its values as --grid KEY=V1,V2")
    return grid


def make_cells(
    scenario: Scenario, grid: Sequence[tuple[str, Sequence[str]]], out: Path
) -> list[SweepCell]:
    """Return every combination. Raises UserError when one of them makes no scenario."""
    check_count(math.prod(len(values) for _, values in grid))
    # By content: the digests in the names differ between releases.
    done = (file.with_name(SCENARIO) for file in sorted((out / CELLS).glob(f"*/{SUMMARY}")))
    kept = {load(file).digest: file.parent for file in done if file.is_file()}
    warn_of_former_rules(out / CELLS)
    cells = []
    for chosen in itertools.product(*(values for _, values in grid)):
        labels = dict(zip((key for key, _ in grid), chosen, strict=True))
        own = scenario.changed({key: toml_value(text) for key, text in labels.items()})
        folder = kept.get(own.digest, out / CELLS / f"{own.plan.method}-{own.digest}")
        cells.append(SweepCell(labels, own, folder))
    return cells


def run_sweep(
    scenario: Scenario,
    grid: Sequence[tuple[str, Sequence[str]]],
    out: Path,
    *,
    processes: int | None = None,
    overwrite: bool = False,
    console: Console | None = None,
    ray: RayOptions | None = None,
) -> list[tuple[SweepCell, dict[str, Any]]]:
    """Run unfinished runs (all with `overwrite`), one a core, and return all summaries.

    With `ray` they run on its cluster. A terminal shows progress and time left. Raises UserError
    when a combination is no scenario, FederationError when a run fails; finished runs stay.
    """
    console = console or Console()
    cells = make_cells(scenario, grid, out)
    for cell in cells:
        ComputeOptions().check(cell.scenario.plan)
    check_collection(out)
    wanted = [cell for cell in cells if overwrite or not cell.finished]
    pending = [*{cell.folder: cell for cell in wanted}.values()]
    at_once = processes or cores()
    columns = (
        TextColumn("{task.description}"), BarColumn(), TaskProgressColumn(), TimeElapsedColumn(),
        TextColumn("left"), TimeRemainingColumn(elapsed_when_finished=False),
    )  # fmt: skip
    quiet = not console.is_terminal
    # Runs differ in speed: the time left is by the mean of the last hour, not of the last seconds.
    with Progress(*columns, console=console, disable=quiet, speed_estimate_period=3600) as progress:
        task = progress.add_task("", total=sum(cell.rows for cell in pending))

        def show(done: int, finished: int) -> None:
            told = f"{finished} of {len(pending)} runs"
            progress.update(task, completed=done, description=told)

        try:
            if ray is None:
                _run_all(pending, at_once, show)
            elif pending:
                _run_on_ray(pending, ray, show)
        except KeyboardInterrupt:
            if not quiet:
                console.print(f"stopped; finished runs stay in {out}: the same command goes on")
            raise
    return [(cell, read_json(cell.folder / SUMMARY)) for cell in cells]


def _run_all(cells: Sequence[SweepCell], at_once: int, show: Callable[[int, int], None]) -> None:
    """Run cells in processes of their own; whatever ends this ends them."""
    running: dict[Path, tuple[SweepCell, subprocess.Popen[bytes]]] = {}
    waiting, finished, done = [*cells], 0, 0
    environment = children.environment() | {"OMP_NUM_THREADS": "1"}
    with ExitStack() as stack:
        while waiting or running:
            while waiting and len(running) < at_once:
                cell = waiting.pop(0)
                running[cell.folder] = cell, _start(cell, environment, stack)
            time.sleep(POLL_SECONDS)
            for folder, (cell, process) in [*running.items()]:
                if process.poll() is None:
                    continue
                del running[folder]
                if process.returncode:
                    raise FederationError(f"a run failed\n{_log(cell).read_text()[-3000:]}")
                _log(cell).unlink()
                finished, done = finished + 1, done + cell.rows
            show(done + sum(cell.written() for cell, _ in running.values()), finished)


def _run_on_ray(
    cells: Sequence[SweepCell], ray: RayOptions, show: Callable[[int, int], None]
) -> None:
    """Run cells on a Ray cluster."""
    from simulations.running.ray_cluster import RayCluster, RemoteRun

    for cell in cells:
        if getattr(cell.scenario.topology, "file", None):
            raise UserError(
                "topology.file: nodes of a Ray cluster do not have this file",
                'write the links into the scenario: kind = "edges", edges = [[0, 1], ...]',
            )
    runs = [
        RemoteRun(
            name=str(number),
            folder=cell.folder,
            work=partial(_run_there, cell.scenario.to_toml()),
            plan=cell.scenario.plan,
        )
        for number, cell in enumerate(cells)
    ]
    done: list[int] = []

    def told(rows: Mapping[str, int]) -> None:
        show(sum(done) + sum(rows.values()), len(done))

    with RayCluster(ray) as cluster:
        for run in cluster.finish(runs, told):
            done.append(cells[int(run.name)].rows)
            told({})


def _run_there(text: str, folder: Path, told: Callable[[int], None]) -> None:
    """Run the scenario of a text in a Ray worker; `told` gets the number of rows so far."""
    file = folder.with_suffix(".toml")
    write_atomically(file, text)
    rows = itertools.count(1)
    _run_cell(file, folder, lambda _row: told(next(rows)))


def _start(
    cell: SweepCell, environment: Mapping[str, str], stack: ExitStack
) -> subprocess.Popen[bytes]:
    wanted = cell.folder.with_suffix(".toml")
    wanted.parent.mkdir(parents=True, exist_ok=True)
    write_atomically(wanted, cell.scenario.to_toml())
    with _log(cell).open("wb") as log:
        process = subprocess.Popen(
            [*children.python("simulations.experiments.sweep"), str(wanted), str(cell.folder)],
            env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
        )  # fmt: skip

    def end() -> None:
        process.kill()  # nothing when it has ended; its directory has no summary, so it is rerun
        process.wait()

    stack.callback(end)
    return process


def _log(cell: SweepCell) -> Path:
    return cell.folder.with_suffix(".log")


def sweep_table(results: Sequence[tuple[SweepCell, Mapping[str, Any]]]) -> Table:
    """Return the runs as a table for a terminal."""
    headline = common_headline(headline_in(summary) for _, summary in results)
    figures = [
        {
            "score": headline.format(scores_in(summary)[0]),
            "worst": headline.format(scores_in(summary)[1]),
            "prec.": ratio(summary["precision"]),
            "recall": ratio(summary["recall"]),
            "payload": human_bytes(summary["bytes_received"]),
            "virtual s": f"{summary['virtual_s']:.1f}",
            "seconds": f"{summary['wall_s']:.1f}",
        }
        for _, summary in results
    ]
    return terminal_table([cell.labels for cell, _ in results], figures, headline.title)


def write_csv(results: Sequence[tuple[SweepCell, Mapping[str, Any]]], path: Path) -> Path:
    """Write the runs as CSV, figures at full precision, and return `path`."""
    scored = any(not headline_in(summary).is_accuracy for _, summary in results)
    rows = []
    for cell, summary in results:
        row: dict[str, object] = {**cell.labels}
        if scored:
            mean, worst = scores_in(summary)
            row |= {"metric": headline_in(summary).name, "score_mean": mean, "score_worst": worst}
        rows.append({**row, **{name: summary[name] for name in COLUMNS}, "run": cell.folder.name})
    return write_rows(rows, path)


def main() -> None:
    """Run the scenario of argv[1] into argv[2], in this process alone."""
    _run_cell(Path(sys.argv[1]), Path(sys.argv[2]))


def _run_cell(file: Path, folder: Path, progress: OnMetrics | None = None) -> None:
    scenario = load(file)
    run_scenario(
        scenario,
        folder,
        progress=progress,
        workers=0,
        evaluate_every=max(1, scenario.plan.rounds // 50),
        models=False,
        overwrite=True,  # what is finished of a sweep is not started again unless told
    )


if __name__ == "__main__":
    main()
