"""A federation's status on the page: its health, its verdicts, its groups, and its peers."""

from __future__ import annotations

from nicegui import ui

from peer.metrics import verdict_text
from peer.metrics.formatting import columns_of
from peer.metrics.remedy import remedy_lines
from peer.observing import overview
from peer.observing.federation_log import FederationLog
from peer.observing.fit_text import fit_lines
from peer.observing.outcome import result_of
from peer.plan.catalog import FLOWER
from peer.views.web import charts, groups, intervals
from peer.views.web.parts import Lines, PeerTable, heading, show_chart

_ALL_WELL = "Nothing is wrong."
_NO_BASELINE = (
    "Whether that beats training alone is not known. With final.verdict = true in the plan, each "
    "peer also trains alone, and compares."
)
_HEADINGS = {"wrong": "what is wrong"}
_ON_PHONES = ("peer", "state", "round", "score")
"""What is wrong stands above the table, too."""


class Health:
    """The top of a federation's panel: its result, and what is wrong."""

    def __init__(self, log: FederationLog) -> None:
        self._log = log
        self._result = ui.label().classes("text-2xl font-medium mb-2 [overflow-wrap:anywhere]")
        self._no_baseline = ui.label(_NO_BASELINE).classes("text-base mb-2")
        self._problems = Lines(
            "w-full rounded p-3 mb-2 text-base font-medium bg-red-800 text-white"
        )
        self._problems.box.props("role=alert")
        self._warnings = Lines("w-full rounded p-3 mb-2 text-base bg-amber-200 text-black")
        with ui.row().classes("gap-x-1 gap-y-0 text-base"):
            self._facts = ui.label().props("role=status")
            self._well = ui.label(_ALL_WELL).classes("text-green-800 dark:text-green-300")
        self._fits = Lines("text-base")
        self._notes = Lines("w-full mt-2 pl-3 text-base border-l-4 border-amber-500")

    def draw(self) -> None:
        """Show what the log has now."""
        log = self._log
        plan, result = log.plan, result_of(log)
        self._result.text = result.sentence
        could_compare = not (plan.has_verdict or plan.traits.is_alone or plan.model == FLOWER)
        self._no_baseline.visible = could_compare and result.score is not None and not log.alone
        self._problems.show(overview.problems(log))
        warnings = verdict_text.warning_lines(log.plan, log.verdicts())
        self._warnings.show(warnings)
        self._well.visible = log.is_healthy and log.is_settled and not warnings
        line = overview.state_line(log)
        self._facts.text = f"{line[0].upper()}{line[1:]}."
        self._fits.show([f"{sentence}." for sentence in fit_lines(log)])
        notes = overview.finding_lines(log, are_stuck=False)
        self._notes.show(notes)
        self._well.text = "Nothing is stuck, but see the notes below." if notes else _ALL_WELL


class Peers:
    """A line for each peer: its state, its round and its traffic."""

    def __init__(self, log: FederationLog, number: int) -> None:
        self._log = log
        heading("Who takes part")
        self._table = PeerTable(number, _ON_PHONES)
        self._terms = ui.label(overview.PRECISION_AND_RECALL).classes("text-sm mt-2")

    def draw(self) -> None:
        """Show what the log has now."""
        log = self._log
        # The order is that of the indices, but a long table must not hide who needs help.
        peers = sorted(log.peers, key=lambda index: not log.wrong(index))
        rows = [overview.health_cells(log, index) for index in peers]
        self._terms.visible = any(row["precision"] != "-" for row in rows)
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


class Groups:
    """Which sites are alike, or learn together; on a `site`'s page, whom it is like."""

    def __init__(self, log: FederationLog, site: int | None = None) -> None:
        self._log = log
        self._site = site
        with ui.element("div").classes("w-full min-w-0 col-span-full") as self._box:
            heading("Which sites are alike?")
            self._drawing = ui.html(sanitize=False)  # `groups` escapes all text
        with ui.element("div").classes("w-full min-w-0 col-span-full") as self._bag_box:
            heading("Which sites learn together?")
            self._bag_drawing = ui.html(sanitize=False)

    def draw(self) -> None:
        """Show what the log has now."""
        log = self._log
        formed = log.bag_groups()
        self._bag_box.visible = formed is not None
        self._bag_drawing.content = groups.bag_section(log.plan, formed) if formed else ""
        self._box.visible = log.plan.finds_groups and formed is None
        self._drawing.content = groups.section(log.plan, log.groups(), self._site)


class Verdicts:
    """Alone against federated: in words, with each site's interval, and over the renewals."""

    def __init__(self, log: FederationLog, number: int) -> None:
        self._log, self._link = log, f"peer/{number}/"
        with ui.element("div").classes("w-full min-w-0") as self._box:
            heading("Does the federation pay?")
            self._overall = Lines("mb-2 [&>:first-child]:font-medium [&>:first-child]:text-base")
            self._drawing = ui.html(sanitize=False)  # `intervals` escapes all text
            self._curve = ui.echart({}).classes("w-full h-64 mt-4")
            self._curve.props('role=img aria-label="the usable model against training alone"')

    def draw(self) -> None:
        """Show what the log has now."""
        log = self._log
        overall = overview.gain_lines(log)
        self._overall.show(
            [f"{line}." for line in overall] + remedy_lines(log.plan, log.verdicts())
        )
        self._box.visible = bool(overall)
        self._drawing.content = intervals.comparison(
            log.plan, log.verdicts(), overall=log.overall, link=self._link
        ) + intervals.headline_scores(log.plan, log.verdicts())
        curve = charts.usable_options(log, log.members)
        self._curve.visible = len(curve["series"][0]["data"]) > 1
        show_chart(self._curve, curve)
