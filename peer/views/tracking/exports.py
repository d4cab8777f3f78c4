"""A finished run for other tools: tables, or a run in a tracker by the names of live tracking."""

from __future__ import annotations

import io
from collections.abc import Sequence
from pathlib import Path

from peer.base.files.spreadsheet import csv_text
from peer.base.files.user_files import write_output
from peer.metrics.rows import MetricRow
from peer.storage.run_directory import read_plan
from peer.storage.runs.rows import read_metrics
from peer.views.tracking.targets import Target
from peer.views.tracking.tracker import FederationTrackers, figures_of

TABLES = ("csv", "parquet")
_PLACE = ("t", "index", "cluster", "diverged", "attacker", "time")


def track_run(run: Path, targets: list[Target]) -> int:
    """Put a run directory into trackers, and return how many times they failed.

    Raises UserError when it holds no run.
    """
    plan, rows = read_plan(run), read_metrics(run)
    with FederationTrackers(targets, run.name, plan, wait=True) as trackers:
        for row in sorted(rows, key=lambda row: row.t):
            trackers.add(row)
    return trackers.failures


def write_table(runs: Sequence[Path], out: Path, form: str) -> int:
    """Write the metrics of some runs as a table, a row a peer and round, and return how many rows
    it has. Of several runs, each row names its run, method and seed.

    Raises UserError when a directory holds no run.
    """
    rows = []
    for run in runs:
        plan = read_plan(run)
        of_run = {"run": run.name, "method": plan.method, "seed": plan.seed} if runs[1:] else {}
        for row in read_metrics(run):
            site = {"site": plan.name_of(row.index)} if plan.has_names else {}
            rows.append(of_run | _flat(row) | site)
    names = list(dict.fromkeys(name for row in rows for name in row))
    if form == "csv":
        write_output(out, csv_text([names, *(map(row.get, names) for row in rows)]))
        return len(rows)
    import pyarrow.parquet

    table = pyarrow.table({name: [row.get(name) for row in rows] for name in names})
    buffer = io.BytesIO()
    pyarrow.parquet.write_table(table, buffer)
    write_output(out, buffer.getvalue())
    return len(rows)


def _flat(row: MetricRow) -> dict[str, object]:
    return {name: getattr(row, name) for name in _PLACE} | dict(figures_of(row))
