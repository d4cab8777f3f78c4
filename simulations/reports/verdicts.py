"""The verdicts of a run, as its report shows them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from peer.metrics import group_text, verdict_text
from peer.metrics.found_groups import partners_may_be_chance
from peer.metrics.headline import headline_of
from peer.metrics.rows import MetricRow, TopologyRow
from peer.metrics.verdict_figures import PeerVerdict, verdict_in
from peer.plan import Plan
from peer.storage.runs.rows import final_rows
from peer.views.web import intervals
from simulations.reports.devices import as_run
from simulations.reports.latex import Sheet

_DRAWN = ("outcome", "difference", "interval", "rows", "needed")


@dataclass(frozen=True)
class VerdictTable:
    """All `verdicts`, their `drawing` as HTML, and as plain text all else."""

    verdicts: Sequence[PeerVerdict]
    overall: Sequence[str]
    warnings: Sequence[str]
    drawing: str
    details: Sheet
    pooled: intervals.PooledModel | None = None


def verdict_table(
    plan: Plan,
    rows: Sequence[MetricRow],
    topology: Sequence[TopologyRow],
    pooled: intervals.PooledModel | None = None,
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
    named, listed = as_run(plan, rows, topology), intervals.listed(plan, verdicts)
    headings = verdict_text.table_headings(named, listed)
    headings = {key: text for key, text in headings.items() if key not in _DRAWN}
    headings |= {"peer": "site"} if named.partition.names else {}
    if plan.finds_groups:  # the groups say better whom a site is like
        del headings["partners"]
    lines = [verdict_text.table_cells(named, told) for told in listed]
    columns = {text: [line.get(key, "-") for line in lines] for key, text in headings.items()}
    caption = []
    if goes_on:
        columns["round"] = [f"{rounds[told.index]:,}" for told in listed]
        caption.append("Each peer has its newest verdict here.")
    if "partners" in headings:
        caption.append("The partners are those of the verdict's round.")
        caption += [group_text.MAY_BE_CHANCE] if partners_may_be_chance(plan) else []
    return VerdictTable(
        verdicts,
        verdict_text.overall_lines(verdicts, headline_of(plan), named),
        verdict_text.warning_lines(named, verdicts),
        intervals.STYLE + intervals.comparison(named, verdicts, pooled=pooled),
        Sheet(" ".join(caption), columns, [], [None] * len(listed)),
        pooled,
    )
