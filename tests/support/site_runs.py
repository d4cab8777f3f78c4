"""Run directories of a regression on named sites, made of rows without any training."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from peer.metrics.rows import MetricRow, TopologyRow
from peer.plan import Plan
from peer.storage.runs.writer import RunWriter

NAMES = ("Old Town", "<b>R&D</b> {a}", "[/red] $x^$", "北京\x1b[2J", "no test rows")


def site_plan(names: Sequence[str] = NAMES, **keys: object) -> Plan:
    """Return a plan of four rounds."""
    partition = {"kind": "sites", "names": names}
    usual = {"name": "houses", "method": "panm-grad", "data": "own", "task": {"kind": "regression"}}
    return Plan.model_validate(
        {**usual, "n": len(names), "rounds": 4, "partition": partition, **keys}
    )


def site_rows(plan: Plan, base: float = 25_000) -> list[tuple[MetricRow, TopologyRow]]:
    """Return rows in which peer i ends at an RMSE of base + 1000 i; the last peer has no score.

    A peer averages with the peer two places on, and before the last round also with the next.
    """
    rows = []
    for t in range(1, plan.rounds + 1):
        for i in range(plan.n):
            rmse = base + 1000 * i + 3000 * (plan.rounds - t)
            scores = {"rmse": rmse, "r2": 1 - (rmse / 26_000) ** 2} if i < plan.n - 1 else {}
            steps = () if plan.traits.is_alone else (2, 1) if t < plan.rounds else (2,)
            bag = sorted({(i + step) % plan.n for step in steps} - {i})
            metric = MetricRow(
                t=t, index=i, metrics=scores, bag_size=len(bag), time=t, notes={"model": i % 2},
                payload_received=1000 * t * bool(steps),
            )  # fmt: skip
            rows.append((metric, TopologyRow(t=t, index=i, neighbours=bag, bag=bag)))
    return rows


def site_run(folder: Path, plan: Plan, base: float = 25_000) -> Path:
    """Write a finished run of `site_rows`, and return its directory."""
    with RunWriter(folder, plan) as writer:
        for rows in site_rows(plan, base):
            writer.append(*rows)
        writer.write_summary(wall_s=1.0, extra={"bytes_moved": 1000})
    return folder
