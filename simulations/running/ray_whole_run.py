"""One population on one node of a Ray cluster, for peers that shards cannot train."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from peer.data.dataset.lazy_rows import unread
from peer.learning.from_samples import load_data
from peer.plan import Plan
from peer.storage.run_directory import SUMMARY, read_json
from peer.storage.runs.rows import read_metrics
from simulations.running.maker import ComputeOptions
from simulations.running.ray_cluster import RayOptions
from simulations.running.run import OnRow, Progress, check_out
from simulations.running.run_tasks import RunTask
from simulations.running.runner import run_jobs


def needs_one_node(plan: Plan, compute: ComputeOptions) -> bool:
    """Tell whether peers train without the engine, of which shards are parts. Raises UserError."""
    if compute.needs_learners or plan.groups_by_gain or plan.training.hold_out:
        return True
    compute.check(plan)
    rows = unread(load_data(plan, compute.sources, shared=True).train_x)
    return rows is not None and (rows.source.draws or rows.source.makes_batches)


def run_on_one_node(
    plan: Plan,
    out: Path,
    *,
    ray: RayOptions,
    compute: ComputeOptions,
    models: bool | None,
    evaluate_every: int,
    progress: Progress,
    overwrite: bool,
    on_row: OnRow | None,
) -> dict[str, Any]:
    """Do what `run_population` does, on a node. `on_row` gets the rows when the run has ended."""

    def show(rows: int, _running: str) -> None:
        progress(plan.method, rows // plan.n)

    compute.check(plan)
    check_out(out, overwrite=overwrite)
    run_jobs([RunTask(plan, out, compute, evaluate_every, models)], show, lambda _: None, ray=ray)
    if on_row is not None:
        for row in read_metrics(out):
            on_row(row)
    return read_json(out / SUMMARY)
