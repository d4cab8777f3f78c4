"""Verdicts on the page: a federation's table, and one peer's list."""

from __future__ import annotations

from nicegui import ui

from peer.metrics import verdict_text
from peer.metrics.verdict_figures import PeerVerdict
from peer.observing import overview
from peer.observing.federation_log import FederationLog
from peer.views.web.parts import PeerTable, heading

_TONES = {"gain": "good", "loss": "bad"}


class VerdictTable:
    """The counts of a federation's verdicts, and a line a peer."""

    def __init__(self, log: FederationLog, number: int) -> None:
        self._log = log
        with ui.element("div").classes("w-full min-w-0") as self._box:
            heading("gain over learning alone")
            self._counts = ui.label()
            self._table = PeerTable(number, on_phones=("peer", "outcome", "difference"))

    def draw(self) -> None:
        """Show what the log has now."""
        log = self._log
        self._counts.text = overview.gain_line(log)
        self._box.visible = bool(self._counts.text)
        headings = verdict_text.HEADINGS | {"peer": overview.peer_heading(log)}
        if log.plan.until is not None:
            headings["round"] = "after round"
        self._table.show(headings, [*map(self._row, log.verdicts())])

    def _row(self, told: PeerVerdict) -> dict[str, object]:
        verdict, log = told.verdict, self._log
        gain = log.headline.sign * (verdict.difference or 0)
        return {
            **verdict_text.cells(log.plan, told),
            "round": log.sighting(told.index).verdict_round,
            "index": told.index,
            "tone": _TONES.get(verdict.outcome, ""),
            "numbers": {
                "federated": verdict.federated,
                "alone": verdict.alone,
                "difference": gain,
                "rows": verdict.rows,
            },
        }


class VerdictList:
    """All of one peer's verdict."""

    def __init__(self, log: FederationLog, index: int) -> None:
        self._log, self._index = log, index
        self._shown: PeerVerdict | None = None
        with ui.element("div").classes("min-w-0 lg:col-span-2") as self._box:
            self._list = ui.element("dl").classes("grid grid-cols-[auto_1fr] gap-x-4")
        self._box.visible = False

    def draw(self) -> None:
        """Show what the log has now."""
        told = self._log.verdict_of(self._index)
        if told == self._shown:
            return
        self._shown, self._box.visible = told, told is not None
        self._list.clear()
        with self._list:
            for name, text in verdict_text.details(self._log.plan, told) if told else ():
                with ui.element("dt"):
                    ui.label(name)
                with ui.element("dd").classes("font-medium"):
                    ui.label(text)
