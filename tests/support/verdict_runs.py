"""Run directories with verdicts of every outcome, made of rows without any training."""

from __future__ import annotations

from collections.abc import Collection
from pathlib import Path

from peer.metrics.verdict import Verdict
from peer.plan import Plan
from peer.storage.runs.writer import RunWriter
from tests.support.site_runs import site_rows


def rmse(federated: float | None, interval: tuple[float, float] | None, **keys: object) -> Verdict:
    """Return a verdict against trees with an RMSE of 27,000."""
    usual = {"rows": 120, "alone": 27_000, "alone_model": "trees", "maximise": False}
    return Verdict.model_validate(usual | {"federated": federated, "interval": interval} | keys)


VERDICTS = (
    rmse(25_000, (-3000, -1000), parts={"trees": 0.25, "federated": 0.75, "linear": 0}),
    rmse(29_000, (1500, 2500)),
    rmse(27_000, (0, 0), parts={"trees": 1, "federated": 0}),
    rmse(23_000, None, rows=4),
    rmse(None, None, rows=0, alone=None),
)


def verdict_run(
    folder: Path, plan: Plan, *, only: int | None = None, attackers: Collection[int] = ()
) -> Path:
    """Write `site_rows` with `VERDICTS` in turn, of all peers or `only` one; return the folder."""
    with RunWriter(folder, plan) as writer:
        for row, choice in site_rows(plan):
            verdict = VERDICTS[row.index % len(VERDICTS)] if row.t == plan.rounds else None
            more = {"verdict": verdict, "attacker": row.index in attackers}
            if only in (None, row.index):
                writer.append(row.model_copy(update=more), choice)
        writer.write_summary(wall_s=1.0)
    return folder
