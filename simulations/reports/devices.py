"""A federation of devices as a report shows it: by its rows, where the plan leaves things open."""

from __future__ import annotations

from collections.abc import Sequence

from peer.metrics.rows import MetricRow, TopologyRow
from peer.plan import Plan
from peer.plan.periods import OPEN


def is_open(plan: Plan) -> bool:
    """Tell whether peers may have joined late, or gone on past round T."""
    return not plan.n or plan.until is not None


def as_run(plan: Plan, rows: Sequence[MetricRow], topology: Sequence[TopologyRow]) -> Plan:
    """Return the plan to draw by: with the peers and rounds so far, and named devices as sites.

    It is for showing only: its indices may reach beyond its n.
    """
    peers = {row.index for row in rows}
    peers |= {j for row in topology for j in (*row.neighbours, *row.bag)}
    partition = plan.partition
    if plan.devices and not plan.knows_clusters:
        names = tuple(map(plan.name_of, range(max(peers, default=0) + 1)))
        partition = partition.model_copy(update={"kind": "sites", "names": names})
    last = max((row.t for row in rows), default=plan.rounds)
    return plan.model_copy(
        update={
            "n": plan.n or len(peers),
            "rounds": plan.rounds if plan.until is None else last,
            "matching": plan.matching.model_copy(update={"t1": plan.t1}),
            "partition": partition,
        }
    )


def notes_of(plan: Plan, rows: Sequence[MetricRow]) -> list[str]:
    """Return what a reader must know about the rounds of a plan that goes on past round T."""
    first, last = min(row.t for row in rows), max(row.t for row in rows)
    notes = []
    if plan.until == OPEN:
        notes.append(f"The rounds are open: round {last} is the last so far.")
    if plan.until is not None and first > 1:
        notes.append(
            f"The rows begin with round {first}: devices drop old ones, and have none from before "
            "they joined."
        )
    return notes
