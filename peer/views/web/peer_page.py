"""The page of one peer: its state, verdict, curves, similarities and rounds."""

from __future__ import annotations

from collections.abc import Sequence

from nicegui import ui

from peer.metrics import verdict_text
from peer.metrics.formatting import round_of, site_name
from peer.metrics.remedy import remedy_lines
from peer.metrics.rows import MetricRow
from peer.metrics.verdict_figures import PeerVerdict
from peer.observing import overview
from peer.observing.federation_log import FederationLog
from peer.views.web import charts
from peer.views.web.parts import Charts, Lines, show_chart
from peer.views.web.status import Groups

SHOWN_ROUNDS = 500
_DRAWN = ("similarities", "gaussians")
"""The notes that have a chart."""


class PeerPage:
    """One peer of a log."""

    def __init__(self, log: FederationLog, index: int) -> None:
        self._log, self._index = log, index
        of = " (between renewals, of the network in training)" * log.plan.blends
        titles = {
            "score": log.headline.title + of,
            "bag": "partners",
            "neighbours": "averaged with",
        }
        columns = [
            {"name": name, "field": name, "label": titles.get(name, name), "align": "left"}
            for name in ("round", "score", "bag", "neighbours", "seconds", "notes")
        ]
        with ui.element("main").classes("w-full grid grid-cols-1 lg:grid-cols-2 gap-4"):
            self._facts = ui.label().classes("text-base lg:col-span-2").props("role=status")
            self._verdict = _VerdictList(log, index)
            self._caution = Lines("lg:col-span-2")
            self._groups = Groups(log, index)
            self._curves = ui.echart(charts.peer_options(log, index)).classes("w-full h-72")
            self._curves.props('role=img aria-label="figures over rounds"')
            self._similarities = ui.echart({}).classes("w-full h-72")
            self._similarities.props('role=img aria-label="similarities"')
            self._learning = Charts("sm:grid-cols-2 lg:grid-cols-3 lg:col-span-2")
            self._rows = ui.table(columns=columns, rows=[], row_key="round")
            self._rows.classes("w-full lg:col-span-2 h-96").props(
                "dense virtual-scroll flat wrap-cells :rows-per-page-options=[0] hide-bottom"
            )

    def draw(self) -> None:
        """Show what the log has now."""
        log, index = self._log, self._index
        seen, cluster = log.sighting(index), log.cluster_of(index)
        facts = [log.wrong(index) or seen.presence.word]
        if seen.round:
            facts.append(f"round {round_of(log.plan, seen.round)}")
        if seen.score is not None and overview.shows_score(log, index):
            facts.append(log.headline.text(seen.score))
        if cluster is not None:
            facts.append(f"cluster {cluster}")
        self._facts.text = ", ".join(facts)
        self._verdict.draw()
        told = log.verdict_of(index)
        remedy = remedy_lines(log.plan, [told]) if told else []
        self._caution.show([*remedy, *overview.chance_lines(log)])
        self._groups.draw()
        curves = charts.peer_options(log, index)
        self._curves.visible = bool(curves["series"][0]["data"])
        show_chart(self._curves, curves)
        self._learning.show(charts.learning_options(log, [index]))
        similarities = charts.similarity_options(log, index)
        self._similarities.visible = similarities is not None
        if similarities is not None:
            show_chart(self._similarities, similarities)
        self._rows.rows = [self._row(row) for row in log.rows_of(index)[::-1][:SHOWN_ROUNDS]]

    def _names(self, peers: Sequence[int]) -> str:
        return ", ".join(site_name(self._log.plan, index) for index in peers) or "-"

    def _row(self, row: MetricRow) -> dict[str, object]:
        choice = self._log.topology(row.t).get(self._index)
        return {
            "round": row.t,
            "score": self._log.headline.format(self._log.headline.of(row)),
            "bag": self._names(choice.bag if choice else ()),
            "neighbours": self._names(choice.neighbours if choice else ()),
            "seconds": f"{row.seconds.round:.2f}",
            "notes": notes_text(row),
        }


class _VerdictList:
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


def notes_text(row: MetricRow) -> str:
    """Return a row's notes for people: "stage: naem; weights: a 0.25, b 0.75"."""
    said = (
        f"{name.replace('_', ' ')}: {_words(value)}"
        for name, value in row.notes.items()
        if name not in _DRAWN and value not in (None, [], {})
    )
    return "; ".join(said)[:300]


def _words(value: object, depth: int = 0) -> str:
    if isinstance(value, dict | list) and depth > 2:
        return "…"
    match value:
        case bool():
            return "yes" if value else "no"
        case float():
            return f"{value:.3g}"
        case dict():
            text = ", ".join(f"{key} {_words(own, depth + 1)}" for key, own in value.items())
        case list():
            text = ", ".join(_words(own, depth + 1) for own in value)
        case _:
            return "-" if value is None else str(value)
    return f"({text})" if depth else text
