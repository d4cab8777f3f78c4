"""The verdicts of a run, as the table of its report."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from peer.metrics import verdict_text
from peer.metrics.headline import headline_of
from peer.metrics.rows import MetricRow, TopologyRow
from peer.metrics.verdict_figures import PeerVerdict, verdict_in
from peer.plan import Plan
from peer.storage.run_directory import final_rows
from simulations.reports.devices import as_run

LISTED = 200
"""Peers that the table lists at most."""


@dataclass(frozen=True)
class VerdictTable:
    """All `verdicts`, and plain text. A line has its outcome, and its cells by `headings`."""

    verdicts: Sequence[PeerVerdict]
    overall: Sequence[str]
    warnings: Sequence[str]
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
    everybody = verdicts = [told for told in found if told is not None]
    if not verdicts:
        return None
    headline = headline_of(plan)
    caption = (
        "On each peer's own test rows, the model that it exports is compared with the best one "
        "that it trained alone. "
    )
    if any(told.verdict.error for told in verdicts):
        caption += (
            "The verdict goes by the error that the difference names; the Brier score is the "
            "squared error of the probabilities. The federation's verdict pools all test rows, "
            "each site on its own scale, so it can tell where a single site cannot. "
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
        ranked = sorted(verdicts, key=lambda told: told.gain(headline.sign))
        verdicts = [ranked[k * (len(ranked) - 1) // (LISTED - 1)] for k in range(LISTED)]
    named = as_run(plan, rows, topology)
    headings = verdict_text.table_headings(named, verdicts)
    headings |= {"peer": "site"} if named.partition.names else {}
    headings |= {"round": "round"} if goes_on else {}
    lines = []
    for told in verdicts:
        cells = dict.fromkeys(headings, "-") | verdict_text.table_cells(named, told)
        cells["round"] = f"{rounds[told.index]:,}"
        lines.append((told.verdict.outcome, cells))
    overall = verdict_text.overall_lines(named, everybody)
    warnings = verdict_text.warning_lines(named, everybody)
    return VerdictTable(everybody, overall, warnings, headings, lines, caption)
