"""`simulate sweep`: every combination of a scenario's keys, several runs at a time.

Each run is a process with one thread and a run directory of its own. An interrupted sweep continues
where it was; an extended one runs what is new.
"""

from __future__ import annotations

import itertools
import subprocess
import sys
import time
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from rich.console import Console
from rich.table import Table

from peer.base.files.atomic import write_atomically
from peer.errors import FederationError, UserError
from peer.metrics.formatting import human_bytes, ratio
from peer.metrics.headline import common_headline, headline_in, scores_in
from peer.storage.run_directory import METRICS, SUMMARY, read_json
from simulations.engine import children
from simulations.engine.machine import cores
from simulations.experiments.grid import Grid, combinations
from simulations.reports.tables import terminal_table, write_rows
from simulations.running.earlier_studies import warn_of_former_rules
from simulations.running.jobs import Show, run_jobs
from simulations.running.maker import ComputeOptions
from simulations.running.study import check_collection
from simulations.scenarios.run_scenario import run_scenario
from simulations.scenarios.spec.scenario import SCENARIO, Scenario, load

if TYPE_CHECKING:
    from simulations.running.ray_cluster import RayOptions, RemoteRun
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

    def remote(self, name: str, _ray: RayOptions, /) -> RemoteRun:
        """Return the run for a Ray cluster. Raises UserError when it needs a local file."""
        from simulations.running.ray_cluster import RemoteRun

        if getattr(self.scenario.topology, "file", None):
            raise UserError(
                "topology.file: nodes of a Ray cluster do not have this file",
                'write the links into the scenario: kind = "edges", edges = [[0, 1], ...]',
            )
        work = partial(_run_there, self.scenario.to_toml())
        return RemoteRun(name, self.folder, work, self.scenario.plan)


def make_cells(scenario: Scenario, grid: Grid, out: Path) -> list[SweepCell]:
    """Return every combination. Raises UserError when one of them makes no scenario."""
    # By content: the digests in the names differ between releases.
    done = (file.with_name(SCENARIO) for file in sorted((out / CELLS).glob(f"*/{SUMMARY}")))
    kept = {load(file).digest: file.parent for file in done if file.is_file()}
    warn_of_former_rules(out / CELLS)
    cells = []
    for labels, changes in combinations(grid):
        own = scenario.changed(changes)
        folder = kept.get(own.digest, out / CELLS / f"{own.plan.method}-{own.digest}")
        cells.append(SweepCell(labels, own, folder))
    return cells


def run_sweep(
    scenario: Scenario,
    grid: Grid,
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
    cells = make_cells(scenario, grid, out)
    for cell in cells:
        ComputeOptions().check(cell.scenario.plan)
    check_collection(out)
    wanted = [cell for cell in cells if overwrite or not cell.finished]
    pending = [*{cell.folder: cell for cell in wanted}.values()]
    here = partial(_run_here, pending, processes or cores())
    run_jobs(pending, here, out, console=console or Console(), ray=ray)
    return [(cell, read_json(cell.folder / SUMMARY)) for cell in cells]


def _run_here(cells: Sequence[SweepCell], at_once: int, show: Show) -> Generator[SweepCell]:
    """Run cells in processes of their own, and yield each that ends. Closing kills the others."""
    running: dict[Path, tuple[SweepCell, subprocess.Popen[bytes]]] = {}
    waiting = [*cells]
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
                yield cell
            show(sum(cell.written() for cell, _ in running.values()), "")


def _run_there(text: str, folder: Path, on_rows: Callable[[int], None]) -> None:
    """Run the scenario of a text in a Ray worker; `on_rows` gets the number of rows so far."""
    file = folder.with_suffix(".toml")
    write_atomically(file, text)
    rows = itertools.count(1)
    _run_cell(file, folder, lambda _row: on_rows(next(rows)))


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
