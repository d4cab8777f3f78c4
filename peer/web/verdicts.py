"""Verdicts on the page: a federation's table, and one peer's list. Hidden until there are any."""

from __future__ import annotations

from nicegui import ui

from peer import verdict_text
from peer.observing.federation_log import FederationLog
from peer.verdict_figures import PeerVerdict, count_verdicts


class VerdictTable:
    """The counts of a federation's verdicts, and a line a peer."""

    def __init__(self, log: FederationLog, number: int) -> None:
        self._log = log
        self._shown: list[PeerVerdict] = []
        columns = [
            {"name": key, "field": key, "label": label, "align": "left"}
            for key, label in verdict_text.HEADINGS.items()
        ]
        with ui.element("div").classes("w-full min-w-0 my-4") as self._box:
            ui.label("verdict").classes("text-base font-medium").props("role=heading aria-level=2")
            self._counts = ui.label()
            self._table = ui.table(columns=columns, rows=[], row_key="index")
            self._table.classes("w-full max-h-80")
            self._table.props("dense virtual-scroll flat :rows-per-page-options=[0] hide-bottom")
            self._table.add_slot(
                "body-cell-peer",
                f"""<q-td :props="props"><a class="underline text-inherit p-1"
                :href="'peer/{number}/' + Number(props.row.index)">{{{{ props.value }}}}</a>
                </q-td>""",
            )
        self._box.visible = False

    def draw(self) -> None:
        """Show what the log has now."""
        log, verdicts = self._log, self._log.verdicts()
        if verdicts == self._shown:
            return
        self._shown, self._box.visible = verdicts, bool(verdicts)
        if counts := count_verdicts(told.verdict for told in verdicts):
            self._counts.text = verdict_text.counts_line(log.headline, counts["verdicts"])
        self._table.rows = [
            {"index": told.index, **verdict_text.cells(log.plan, told)} for told in verdicts
        ]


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
