"""The coordinator's rows: its state directory is also a run directory."""

from __future__ import annotations

import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from bootstrap.methods.cfl.server import Attempt
from peer.metrics.headline import headline_of
from peer.metrics.rows import MetricRow, TopologyRow, TrueClusters, precision_and_recall
from peer.network.wire.counters import Counters
from peer.plan import Plan
from peer.rounds.assignment import ClusterAssignment
from peer.storage.runs.rows import read_metrics
from peer.storage.runs.writer import RunWriter


class RoundRows:
    """Writes the rows of each round: each peer's when it has closed the round.

    They equal the rows of peers and laboratory, without a peer's own measurements (loss, bytes,
    seconds). The row of a cluster's first member has the attempt to split it, as in the laboratory;
    it is written before the round is finished, and again with the peer's scores.
    """

    def __init__(self, path: Path, plan: Plan) -> None:
        """Go on with the directory. Raises StateError when it holds a run of another plan."""
        self._path = path
        self._plan = plan
        self._headline = headline_of(plan)
        self._writer = RunWriter(path, plan)
        self._clusters = TrueClusters(map(plan.cluster_of, range(plan.places)))
        self._started = time.monotonic()
        self._t = 0
        self._assignment = ClusterAssignment({})
        self._attempts: dict[int, dict[str, Any]] = {}
        self._reported: set[int] = set()

    def begin(self, t: int, assignment: ClusterAssignment, attempts: Sequence[Attempt]) -> None:
        """Begin with the rows of a round. Raises StateError when they cannot be written."""
        self._t, self._assignment, self._reported = t, assignment, set()
        self._attempts = {attempt.members[0]: attempt.to_json() for attempt in attempts}
        for index in self._attempts:
            self._write(index, None)

    def resume(self, t: int, assignment: ClusterAssignment) -> None:
        """Go on with the rows of a round that are there. Raises UserError when one is damaged."""
        self.begin(t, assignment, ())
        rows = [row for row in read_metrics(self._path) if row.t == t]
        self._reported = {
            row.index
            for row in rows
            if row.accuracy is not None or self._headline.of(row) is not None
        }
        self._attempts = {r.index: r.notes["attempt"] for r in rows if "attempt" in r.notes}

    def add(self, t: int, index: int, accuracy: float | None, score: float | None = None) -> None:
        """Write the row of a peer that has closed round t, once, if these are that round's rows."""
        if t == self._t and index not in self._reported and index in self._assignment.places:
            self._reported.add(index)
            self._write(index, accuracy, score)

    def sum_up(self, counters: Counters) -> None:
        """Write the summary, and what this node has sent and received since it was started."""
        if self._reported:
            totals = counters.totals()
            own = {name.replace("payload", "bytes"): count for name, count in totals.items()}
            self._writer.write_traffic(counters.snapshot())
            self._writer.write_summary(wall_s=time.monotonic() - self._started, extra=own)

    def _write(self, index: int, accuracy: float | None, score: float | None = None) -> None:
        assignment, method = self._assignment, self._plan.method
        bag, neighbours = assignment.bag(index), assignment.neighbours(index, method)
        place = {"t": self._t, "index": index, "cluster": self._plan.true_cluster(index)}
        notes = assignment.notes(index, self._plan)
        if index in self._attempts:
            notes["attempt"] = self._attempts[index]
        metric = MetricRow(
            **place,
            **(self._headline.columns(score) | {"accuracy": accuracy}),
            **precision_and_recall(method, bag, neighbours, index, self._clusters),
            bag_size=len(bag),
            time=time.time(),
            notes=notes,
        )
        self._writer.append(metric, TopologyRow(**place, neighbours=neighbours, bag=sorted(bag)))
