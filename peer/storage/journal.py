"""The rows of this peer's rounds as observers get them: in memory, bounded, as JSON lines."""

from __future__ import annotations

from collections import OrderedDict

from peer.metrics.rows import MetricRow, TopologyRow

KEPT = 5000
"""Rounds that are kept; a row is about 1 kB."""
PART = 256 * 1024
"""Bytes of an answer at most."""
LONGEST = 64 * 1024
"""Bytes of a line that an observer takes at most: it keeps all that it is told."""


class Journal:
    """Rows by round; a round that is run again replaces its row.

    `impersonal`: leave out what tells of the peer's samples, as plans with privacy want it.
    `kept`: how many rounds.
    """

    def __init__(self, *, impersonal: bool = False, kept: int | None = None) -> None:
        self._kept = kept
        self._lines: OrderedDict[int, bytes] = OrderedDict()
        self._impersonal = impersonal

    def add(self, metric: MetricRow, topology: TopologyRow) -> None:
        """Keep the rows of a round."""
        shown = metric.impersonal() if self._impersonal else metric
        line = f"{shown.model_dump_json()}\t{topology.model_dump_json()}\n"
        self._lines[metric.t] = line.encode()
        while len(self._lines) > (self._kept or KEPT):
            self._lines.popitem(last=False)

    def after(self, t: int) -> bytes:
        """Return the lines of the first rounds after round t, `PART` bytes at most."""
        lines: list[bytes] = []
        size = 0
        for round_, line in self._lines.items():
            if round_ > t:
                size += len(line)
                if lines and size > PART:
                    break
                lines.append(line)
        return b"".join(lines)


def read_lines(lines: bytes) -> list[tuple[MetricRow, TopologyRow]]:
    """Return the rows of a journal's lines. Raises ValueError when they are none, or too long."""
    rows = []
    for line in lines.splitlines():
        if len(line) > LONGEST:
            raise ValueError(f"a row of {len(line)} bytes")
        metric, _, topology = line.partition(b"\t")
        rows.append(
            (MetricRow.model_validate_json(metric), TopologyRow.model_validate_json(topology))
        )
    return rows
