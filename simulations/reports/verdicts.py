"""The verdicts of a run, as the table of its report."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from peer.metrics import verdict_text
from peer.metrics.headline import headline_of
from peer.metrics.rows import MetricRow, TopologyRow
from peer.metrics.verdict_figures import PeerVerdict, count_verdicts, verdict_in
from peer.plan import Plan
from peer.storage.run_directory import final_rows
from simulations.reports.devices import as_run

LISTED = 200
"""Peers that the table lists at most."""


@dataclass(frozen=True)
class VerdictTable:
    """Plain text; a line has its outcome, and its cells by the keys of `headings`."""

    counts: str
    headings: Mapping[str, str]
    lines: Sequence[tuple[str, Mapping[str, str]]]
    caption: str


def verdict_table(
    plan: Plan, rows: Sequence[MetricRow], topology: Sequence[TopologyRow]
) -> VerdictTable | None:
    """Return the table of a run's rows; None if no honest peer has a verdict."""
    goes_on = plan.until is not None
    # Only a row at the end of a period has a verdict.
    newest = final_rows(row for row in rows if row.verdict is not None)
    rounds = {row.index: row.t for row in newest}
    then = final_rows(row for row in topology if row.t <= rounds.get(row.index, 0))
    choices = {row.index: row for row in then}
    found = (verdict_in(plan, row, choices.get(row.index)) for row in newest)
    verdicts = [told for told in found if told is not None]
    if not verdicts:
        return None
    headline = headline_of(plan)
    counts = count_verdicts(told.verdict for told in verdicts)["verdicts"]
    caption = (
        f"{headline.capitalised} on each peer's own test rows: of the model that it exports, and "
        "of the best one that it trained alone. "
    )
    if goes_on:
        caption += "Each peer has its newest verdict here, and its partners of that round."
    else:
        caption += "Partners are those at the end of the run."
    if len(verdicts) > LISTED:
        caption += (
            f" These are {LISTED} of {len(verdicts):,} peers, evenly spaced from the worst "
            "difference to the best; metrics.jsonl has all."
        )
        ranked = sorted(verdicts, key=lambda told: headline.sign * _difference(told))
        verdicts = [ranked[k * (len(ranked) - 1) // (LISTED - 1)] for k in range(LISTED)]
    named = as_run(plan, rows, topology)
    lines = [(told.verdict.outcome, verdict_text.cells(named, told)) for told in verdicts]
    headings = verdict_text.HEADINGS | ({"peer": "site"} if named.partition.names else {})
    if goes_on:
        headings["round"] = "round"
        for told, (_, cells) in zip(verdicts, lines, strict=True):
            cells["round"] = f"{rounds[told.index]:,}"
    return VerdictTable(verdict_text.counts_line(headline, counts), headings, lines, caption)


def _difference(told: PeerVerdict) -> float:
    return told.verdict.difference or 0.0
