"""Makes the run directory of a federation from those of its peers."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from peer.errors import UserError
from peer.metrics.rows import MetricRow, TopologyRow
from peer.plan import Plan
from peer.storage.run_directory import (
    METRICS,
    MODELS,
    PLAN,
    SUMMARY,
    TOPOLOGY,
    TRAFFIC,
    read_json,
    read_plan,
    write_json,
)
from peer.storage.runs.rows import read_metrics, read_topology
from peer.storage.runs.summary import write_summary
from peer.storage.runs.writer import RunWriter

Revision = Callable[[MetricRow, TopologyRow], tuple[MetricRow, TopologyRow]]
"""The rows of a round -> those that take their place."""


def merge(
    sources: Sequence[Path],
    target: Path,
    *,
    wall_s: float | None = None,
    extra: Mapping[str, Any] | None = None,
    attempts: Sequence[Mapping[str, Any]] = (),
    revise: Revision | None = None,
) -> dict[str, Any]:
    """Make the run directory `target` of a federation from its peers' directories.

    Returns the summary, to which `extra` is added. `attempts` are a coordinator's, to split
    clusters: each is told in the row of the first of its members that has one of that round.
    `wall_s` is the federation's wall time; from the first to the last row of metrics when not
    given. `revise` is what is known of rows now and was not when they were written. An earlier run
    in `target` is replaced. Raises UserError when the sources ran different
    plans or two of them are the same peer.
    """
    plan = read_plan(sources[0])
    metrics: list[MetricRow] = []
    topology: list[TopologyRow] = []
    traffic: dict[str, Any] = {}
    owner: dict[int, Path] = {}
    for source in sources:
        if read_plan(source).digest != plan.digest:
            raise UserError(f"{source} ran another plan than {sources[0]}")
        rows = read_metrics(source)
        for index in {row.index for row in rows}:
            if owner.setdefault(index, source) != source:
                raise UserError(f"{source} and {owner[index]} are both peer {index}")
        metrics += rows
        topology += read_topology(source)
        traffic = _add(traffic, read_json(source / TRAFFIC))
    _tell_attempts(metrics, attempts)
    _replace_rows(target, plan, metrics, topology, revise)
    for source in sources:
        for model in (source / MODELS).glob("*.safetensors"):
            (target / MODELS).mkdir(exist_ok=True)
            shutil.copyfile(model, target / MODELS / model.name)
    write_json(target / TRAFFIC, traffic)
    if wall_s is None:
        wall_s = _span(metrics)
    return write_summary(target, plan, wall_s=wall_s, extra=extra)


def _tell_attempts(rows: Sequence[MetricRow], attempts: Sequence[Mapping[str, Any]]) -> None:
    by_place = {(row.t, row.index): row for row in rows}
    for attempt in attempts:
        told = (by_place.get((attempt["t"], index)) for index in attempt["members"])
        if (row := next(filter(None, told), None)) is not None:
            row.notes["attempt"] = dict(attempt)


def _replace_rows(
    target: Path,
    plan: Plan,
    metrics: list[MetricRow],
    topology: list[TopologyRow],
    revise: Revision | None,
) -> None:
    for name in (PLAN, METRICS, TOPOLOGY, SUMMARY, TRAFFIC):
        (target / name).unlink(missing_ok=True)
    if (target / MODELS).exists():
        shutil.rmtree(target / MODELS)
    choices = {(row.t, row.index): row for row in topology}
    with RunWriter(target, plan, cuts=False) as writer:
        for row in sorted(metrics, key=lambda row: (row.t, row.index)):
            silent = TopologyRow(t=row.t, index=row.index, cluster=row.cluster)
            choice = choices.get((row.t, row.index), silent)
            writer.append(*((row, choice) if revise is None else revise(row, choice)))


def _span(rows: Sequence[MetricRow]) -> float:
    """Return the seconds from the start of the first round to the end of the last."""
    if not rows:
        return 0.0
    return max(row.time for row in rows) - min(row.time - row.seconds.round for row in rows)


def _add(left: Mapping[str, Any], right: Mapping[str, Any]) -> dict[str, Any]:
    """Return the sum of two nested mappings of numbers, key by key."""
    total = dict(left)
    for key, value in right.items():
        nested = isinstance(value, dict)
        total[key] = _add(total.get(key, {}), value) if nested else total.get(key, 0) + value
    return total
