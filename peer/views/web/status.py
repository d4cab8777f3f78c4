"""A federation's status on the page: its health, then its verdicts."""

from __future__ import annotations

from nicegui import ui

from peer.metrics import verdict_text
from peer.metrics.formatting import columns_of, human_bytes
from peer.metrics.verdict_figures import PeerVerdict
from peer.observing import overview
from peer.observing.federation_log import FederationLog
from peer.views.web.parts import Lines, PeerTable, heading

_HEADINGS = {"wrong": "what is wrong"}
_ON_PHONES = ("peer", "state", "round", "score")
"""What is wrong stands above the table, too."""
_TONES = {"gain": "good", "loss": "bad"}


class Health:
    """The top of a federation's panel."""

    def __init__(self, log: FederationLog, number: int) -> None:
        self._log = log
        self._problems = Lines(
            "w-full rounded p-3 mb-2 text-base font-medium bg-red-800 text-white"
        )
        self._problems.box.props("role=alert")
        self._warnings = Lines("w-full rounded p-3 mb-2 text-base bg-amber-200 text-black")
        self._well = ui.label("Nothing is wrong.")
        self._well.classes("w-full rounded p-3 mb-2 text-base bg-green-800 text-white")
        self._facts = ui.label().classes("text-base").props("role=status")
        self._table = PeerTable(number, _ON_PHONES)

    def draw(self) -> None:
        """Show what the log has now."""
        log, summary = self._log, self._log.summary()
        self._problems.show(overview.problems(log))
        warnings = verdict_text.warning_lines(log.plan, log.verdicts())
        self._warnings.show(warnings)
        self._well.visible = log.is_healthy and log.is_settled and not warnings
        facts = f"{log.plan.method} on {log.plan.data} data: {overview.state_line(log)}"
        if summary["score_mean"] is not None:
            facts += (
                f"; mean {log.headline.text(summary['score_mean'])} "
                f"(worst {log.headline.format(summary['score_worst'])}), "
                f"{human_bytes(summary['wire_sent'])} sent"
            )
        self._facts.text = facts
        # The order is that of the indices, but a long table must not hide who needs help.
        peers = sorted(log.peers, key=lambda index: not log.wrong(index))
        rows = [overview.health_cells(log, index) for index in peers]
        optional = (*overview.OPTIONAL, "since", "wrong")
        self._table.show(
            columns_of(rows, _HEADINGS | overview.titles(log), optional),
            [
                {
                    **row,
                    "index": i,
                    "tone": "bad" if row["wrong"] else "",
                    "numbers": _numbers(log, i),
                }
                for i, row in zip(peers, rows, strict=True)
            ],
        )


def _numbers(log: FederationLog, index: int) -> dict[str, float | None]:
    seen, row = log.sighting(index), log.last(index)
    numbers = {"round": seen.round, "score": seen.score, "since": seen.since}
    if row is not None:
        numbers |= {"sent": row.wire_sent, "received": row.wire_received}
    return numbers


class VerdictTable:
    """The federation's verdict, the counts of the peers', and a line a peer."""

    def __init__(self, log: FederationLog, number: int) -> None:
        self._log = log
        with ui.element("div").classes("w-full min-w-0") as self._box:
            heading("gain over learning alone")
            self._overall = Lines("[&>:first-child]:font-medium")
            self._table = PeerTable(number, on_phones=("peer", "outcome", "difference"))

    def draw(self) -> None:
        """Show what the log has now."""
        log = self._log
        overall = overview.gain_lines(log)
        self._overall.show(overall)
        self._box.visible = bool(overall)
        headings = verdict_text.table_headings(log.plan, log.verdicts())
        headings["peer"] = overview.titles(log)["peer"]
        if log.plan.until is not None:
            headings["round"] = "after round"
        self._table.show(headings, [*map(self._row, log.verdicts())])

    def _row(self, told: PeerVerdict) -> dict[str, object]:
        verdict, log = told.verdict, self._log
        return {
            **verdict_text.table_cells(log.plan, told),
            "round": log.sighting(told.index).verdict_round,
            "index": told.index,
            "tone": _TONES.get(verdict.outcome, ""),
            "numbers": {
                "federated": verdict.federated,
                "alone": verdict.alone,
                "difference": told.gain(log.headline.sign),
                "rows": verdict.rows,
                "needed": verdict.rows_needed,
            },
        }
