"""The page itself: one panel a federation, and a page a peer. It reads, and changes nothing."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Sequence
from typing import Any

from nicegui import ui

from peer.formatting import filled, human_bytes, peer_title, percent, ratio, site_cell, site_name
from peer.observing.federation_log import FederationLog, Presence
from peer.web import charts
from peer.web.verdicts import VerdictList, VerdictTable

REFRESH = 1.0
"""Seconds between two updates of a page."""
SHOWN_EVENTS = 100
_COLUMNS = (
    ("index", "peer"), ("site", "site"), ("state", "state"), ("cluster", "cluster"), ("t", "round"),
    ("score", ""), ("balanced", "balanced"), ("bag", "bag"), ("precision", "precision"),
    ("recall", "recall"), ("sent", "sent"), ("received", "received"), ("wrong", "what is wrong"),
)  # fmt: skip


def build(logs: Sequence[FederationLog]) -> None:
    """Register the pages of these federations, side by side."""

    @ui.page("/")
    def index() -> None:
        _frame(" and ".join(log.name for log in logs))
        wide = "xl:grid-cols-2" if len(logs) > 1 else ""
        with ui.element("main").classes(f"w-full grid grid-cols-1 {wide} gap-4"):
            for number, log in enumerate(logs):
                _Panel(log, number)

    @ui.page("/peer/{number}/{index}")
    def one(number: int, index: int) -> None:
        if not (0 <= number < len(logs) and index in logs[number].peers):
            _frame("no such peer")
            with ui.element("main"):
                ui.label("There is no such peer.")
            return
        _frame(f"{logs[number].name}: {peer_title(logs[number].plan, index)}")
        _PeerPage(logs[number], index)


def _frame(title: str) -> None:
    """Lay out what every page has."""
    ui.page_title("panmesh: " + re.sub(r"[^\w .,:()-]", "?", title))
    ui.add_head_html("<script>document.documentElement.lang = 'en'</script>")
    dark = ui.dark_mode(None)
    with ui.element("header").classes("w-full flex items-center justify-between"):
        ui.label(title).classes("text-xl font-medium").props("role=heading aria-level=1")
        with ui.row().classes("items-center gap-1"):
            ui.link("all peers", "/").classes("p-2 underline text-inherit")
            turn = ui.button(
                "light or dark", color=None, on_click=lambda: dark.set_value(not dark.value)
            )
            turn.props("flat dense no-caps")


def _follow(log: FederationLog, draw: Callable[[], None]) -> None:
    """Draw now, and again whenever the log has changed."""
    seen = -1

    def update() -> None:
        nonlocal seen
        if log.version != seen:
            seen = log.version
            draw()

    update()
    ui.timer(REFRESH, update)


class _Panel:
    """One federation: figures, topology, curves, events, peers."""

    def __init__(self, log: FederationLog, number: int) -> None:
        self._log, self._number = log, number
        self._round: int | None = None
        with ui.element("section").classes("w-full min-w-0").props(f'aria-label="{log.plan.name}"'):
            self._facts = ui.label().classes("text-base").props("role=status")
            self._trouble = ui.label().classes("text-red-700 dark:text-red-300")
            self._verdicts = VerdictTable(log, number)
            with ui.element("div").classes("w-full grid grid-cols-1 lg:grid-cols-2 gap-4"):
                self._build_topology()
                with ui.element("div").classes("min-w-0 grid gap-2"):
                    self._accuracy = self._chart(
                        charts.accuracy_options, f"{log.headline.title} over rounds"
                    )
                    with ui.element("div").classes("grid grid-cols-1 sm:grid-cols-2 gap-2"):
                        self._bags = self._chart(charts.bags_options, "precision and recall")
                        self._traffic = self._chart(charts.traffic_options, "traffic")
                self._build_events()
                self._build_table()
            with ui.expansion("plan").classes("w-full"):
                ui.label(log.plan.to_toml()).classes("whitespace-pre font-mono text-sm")
        _follow(log, self._draw)

    def _chart(self, options: Callable[[FederationLog], charts.Options], label: str) -> ui.echart:
        chart = ui.echart(options(self._log)).classes("w-full h-60")
        return chart.props(f'role=img aria-label="{label}"')

    def _build_topology(self) -> None:
        with ui.element("div").classes("min-w-0"):
            with ui.row().classes("items-center gap-4"):
                self._edges = ui.radio(
                    {"averaging": "averaging", "bags": "bags"}, value="averaging",
                    on_change=self._draw_topology,
                ).props('inline dense aria-label="edges"')  # fmt: skip
                self._colours = ui.radio(
                    {"true": "true clusters", "found": "found clusters"}, value="true",
                    on_change=self._draw_topology,
                ).props('inline dense aria-label="colours"')  # fmt: skip
                self._colours.visible = self._log.plan.partition.kind != "sites"
            self._topology = ui.echart({"series": [{"type": "graph"}]}).classes("w-full")
            self._topology.style("height: 26rem").props('role=img aria-label="topology"')
            ui.label(
                "Colour: cluster; grey: dead, left or not here; red edge: does not answer. "
                "Averaging: an arrow to the peer that takes the model. Bags: a line where each is "
                "in the other's, a dashed arrow where only one is."
            ).classes("text-sm")
            with ui.row().classes("w-full items-center no-wrap gap-4"):
                self._live = ui.switch("live", value=True, on_change=self._draw_topology)
                self._slider = ui.slider(
                    min=1, max=max(2, self._log.plan.rounds), value=1, on_change=self._look_back
                ).props('label aria-label="round of the topology" snap')
                self._slider.classes("flex-1")
                self._shown = ui.label()

    def _build_events(self) -> None:
        with ui.element("div").classes("min-w-0"):
            ui.label("events").classes("text-base font-medium").props("role=heading aria-level=2")
            self._events = ui.element("ul").classes("h-80 overflow-auto text-sm")
            self._events.props('tabindex=0 aria-label="events"')
        self._told: Any = None

    def _build_table(self) -> None:
        with ui.element("div").classes("min-w-0"):
            ui.label("peers").classes("text-base font-medium").props("role=heading aria-level=2")
            self._table = (
                ui.table(columns=[], rows=[], row_key="index")
                .classes("w-full h-80")
                .props("dense virtual-scroll flat :rows-per-page-options=[0]")
            )
            self._table.props("hide-bottom")
            # The column sorts by the number, and shows the text.
            self._table.add_slot(
                "body-cell-score", '<q-td :props="props">{{ props.row.score_text }}</q-td>'
            )
            self._table.add_slot(
                "body-cell-index",
                f"""<q-td :props="props"><a class="underline text-inherit p-1"
                :href="'peer/{self._number}/' + Number(props.value)">{{{{ props.value }}}}</a>
                </q-td>""",
            )

    def _draw(self) -> None:
        log = self._log
        told = log.summary()
        here = sum(log.presence(i) in (Presence.ALIVE, Presence.FINISHED) for i in log.peers)
        self._facts.text = (
            f"{log.plan.method} on {log.plan.data}: {here} of {log.plan.n} peers here, round "
            f"{told['round']} of {log.plan.rounds}, {log.headline.text(told['score_mean'])} "
            f"(worst {log.headline.format(told['score_worst'])}), "
            f"{human_bytes(told['wire_sent'])} sent"
        )
        self._trouble.text = log.trouble
        self._verdicts.draw()
        self._draw_topology()
        _show(self._accuracy, charts.accuracy_options(log))
        bags = charts.bags_options(log)
        self._bags.visible = any(series["data"] for series in bags["series"])
        self._traffic.classes(**{"remove" if self._bags.visible else "add": "sm:col-span-2"})
        _show(self._bags, bags)
        _show(self._traffic, charts.traffic_options(log))
        self._draw_events()
        rows = [self._row(peer) for peer in told["peers"]]
        keys = filled(rows, ("site", "cluster", "balanced", "precision", "recall"))
        look = {"sortable": True, "align": "left"}
        self._table.columns = [
            {"name": name, "field": name, "label": label or log.headline.title, **look}
            for name, label in _COLUMNS
            if name in keys
        ]
        self._table.rows = rows

    def _row(self, told: dict[str, Any]) -> dict[str, Any]:
        return {
            "index": told["index"],
            "state": told["state"],
            "site": site_cell(self._log.plan, told["index"]),
            "cluster": "-" if told.get("cluster") is None else told["cluster"],
            "t": told.get("t", 0),
            "score": told.get("score"),
            "score_text": self._log.headline.format(told.get("score")),
            "balanced": percent(told.get("balanced_accuracy")),
            "bag": told.get("bag_size", "-"),
            "precision": ratio(told.get("precision")),
            "recall": ratio(told.get("recall")),
            "sent": human_bytes(told.get("wire_sent", 0)),
            "received": human_bytes(told.get("wire_received", 0)),
            "wrong": told["wrong"],
        }

    def _draw_topology(self) -> None:
        log, rounds = self._log, self._log.rounds
        if self._live.value or self._round is None:
            choices, said = log.latest_topology(), "each peer's last round"
        else:
            # Of long runs not all rounds are kept: the last one before is shown.
            shown = max((t for t in rounds if t <= self._round), default=self._round)
            choices, said = log.topology(shown), f"round {shown}"
        by_found = self._colours.value == "found" or not self._colours.visible
        options = charts.topology_options(
            log, choices, bags=self._edges.value == "bags", by_found=by_found
        )
        _show(self._topology, options)
        self._shown.text = said
        if self._live.value and rounds:
            self._slider.set_value(rounds[-1])

    def _look_back(self, event: Any) -> None:
        """Show an earlier round as soon as somebody moves the slider away from the last."""
        chosen = int(event.value)
        if self._live.value and (not self._log.rounds or chosen == self._log.rounds[-1]):
            return
        self._round = chosen
        if self._live.value:
            self._live.set_value(False)
        else:
            self._draw_topology()

    def _draw_events(self) -> None:
        events = list(self._log.events)[-SHOWN_EVENTS:]
        if events == self._told:
            return
        self._told = events
        self._events.clear()
        with self._events:
            for event in reversed(events):
                when = time.strftime("%H:%M:%S", time.localtime(event.time))
                with ui.element("li"):
                    ui.label(f"{when}  {peer_title(self._log.plan, event.peer)} {event.text}")


class _PeerPage:
    """One peer: its curves, similarities and rows."""

    def __init__(self, log: FederationLog, index: int) -> None:
        self._log, self._index = log, index
        titles = {"score": log.headline.title}
        with ui.element("main").classes("w-full grid grid-cols-1 lg:grid-cols-2 gap-4"):
            self._facts = ui.label().classes("text-base lg:col-span-2").props("role=status")
            self._verdict = VerdictList(log, index)
            self._curves = ui.echart(charts.peer_options(log, index)).classes("w-full h-72")
            self._curves.props('role=img aria-label="figures over rounds"')
            with ui.element("div").classes("min-w-0"):
                self._no_similarities = ui.label("Its rows tell of no similarities yet.")
                self._similarities = ui.echart({}).classes("w-full h-72")
                self._similarities.props('role=img aria-label="similarities"')
            self._rows = (
                ui.table(
                    columns=[
                        {
                            "name": name,
                            "field": name,
                            "label": titles.get(name, name),
                            "align": "left",
                        }
                        for name in ("round", "score", "bag", "neighbours", "seconds", "notes")
                    ],
                    rows=[],
                    row_key="round",
                )
                .classes("w-full lg:col-span-2 h-96")
                .props(
                    "dense virtual-scroll flat wrap-cells :rows-per-page-options=[0] hide-bottom"
                )
            )
        _follow(log, self._draw)

    def _draw(self) -> None:
        log, index = self._log, self._index
        told = log.peer_summary(index)
        cluster = "" if told.get("cluster") is None else f"cluster {told['cluster']}, "
        self._facts.text = (
            f"{told['state']}, round {told.get('t', 0)} of {log.plan.rounds}, {cluster}"
            + log.headline.text(told.get("score"))
            + (f"; {told['wrong']}" if told["wrong"] else "")
        )
        self._verdict.draw()
        _show(self._curves, charts.peer_options(log, index))
        similarities = charts.similarity_options(log, index)
        self._no_similarities.visible = similarities is None
        self._similarities.visible = similarities is not None
        if similarities is not None:
            _show(self._similarities, similarities)
        self._rows.rows = [self._row(row.t) for row in reversed(log.rows_of(index))]

    def _names(self, peers: Sequence[int]) -> str:
        return ", ".join(site_name(self._log.plan, index) for index in peers)

    def _row(self, t: int) -> dict[str, Any]:
        row = next(own for own in self._log.rows_of(self._index) if own.t == t)
        choice = self._log.topology(t).get(self._index)
        notes = {k: v for k, v in row.notes.items() if k not in ("similarities", "gaussians")}
        return {
            "round": t,
            "score": self._log.headline.format(self._log.headline.of(row)),
            "bag": "-" if choice is None else self._names(choice.bag),
            "neighbours": "-" if choice is None else self._names(choice.neighbours),
            "seconds": f"{row.seconds.round:.2f}",
            "notes": str(notes)[:300] if notes else "",
        }


def _show(chart: ui.echart, options: charts.Options) -> None:
    """Let a chart show other options; where it is zoomed to stays."""
    chart.options.clear()
    chart.options.update(options)
    chart.update()
