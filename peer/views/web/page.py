"""The page itself: one panel a federation, and a page a peer. It reads, and changes nothing."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Any

from nicegui import ui

from peer.metrics.formatting import peer_title
from peer.metrics.found_groups import has_planted_groups
from peer.observing import overview
from peer.observing.federation_log import FederationLog
from peer.views.web import charts, groups, intervals
from peer.views.web.parts import Charts, Lines, heading, show_chart
from peer.views.web.peer_page import PeerPage
from peer.views.web.status import Groups, Health, Peers, Verdicts

REFRESH = 1.0
"""Seconds between two updates of a page."""
SHOWN_EVENTS = 100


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
        _follow(logs[number], PeerPage(logs[number], index).draw)


def _frame(title: str) -> None:
    """Lay out what every page has."""
    ui.page_title("panmesh: " + re.sub(r"[^\w .,:()-]", "?", title))
    ui.add_head_html("<script>document.documentElement.lang = 'en'</script>")
    ui.add_head_html(intervals.STYLE + groups.STYLE)
    dark = ui.dark_mode(None)
    with ui.element("header").classes("w-full flex items-center justify-between"):
        named = ui.label(title).classes("text-xl font-medium [overflow-wrap:anywhere]")
        named.props("role=heading aria-level=1")
        with ui.row().classes("items-center gap-1"):
            ui.link("all peers", "/").classes("p-2 underline text-inherit")
            turn = ui.button(
                "light or dark", color=None, on_click=lambda: dark.set_value(not dark.value)
            )
            turn.props("flat dense no-caps")


def _follow(log: FederationLog, draw: Callable[[], None]) -> None:
    """Draw now, and again whenever the log has changed."""
    seen: object = None

    def update() -> None:
        nonlocal seen
        if seen != (seen := (log.version, log.is_settled)):
            draw()

    update()
    ui.timer(REFRESH, update)


class _Panel:
    """One federation: health, verdicts and peers; then who learns with whom, and events."""

    def __init__(self, log: FederationLog, number: int) -> None:
        self._log = log
        with ui.element("section").classes("w-full min-w-0").props(f'aria-label="{log.plan.name}"'):
            self._status = Health(log), Verdicts(log, number), Groups(log), Peers(log, number)
            with ui.element("div").classes("w-full grid grid-cols-1 lg:grid-cols-2 gap-x-6"):
                with ui.element("div").classes("min-w-0"):
                    heading("Who learns with whom")
                    self._method = ui.label().classes("mb-1")
                    self._partners = Lines("max-h-40 overflow-auto")
                    self._partners.box.props("tabindex=0")
                    self._topology = _Topology(log)
                with ui.element("div").classes("min-w-0"):
                    heading("Over the rounds")
                    self._learning = Charts("sm:grid-cols-2")
                    self._accuracy = _chart(f"{log.headline.title} over rounds")
                    with ui.element("div").classes("grid grid-cols-1 sm:grid-cols-2 gap-2"):
                        self._bags = _chart("precision and recall")
                        self._traffic = _chart("traffic")
            heading("Events")
            self._events = Lines("max-h-80 overflow-auto text-sm")
            self._events.box.props('tabindex=0 role=log aria-label="events"')
            with ui.expansion("The plan").classes("w-full"):
                self._plan = ui.label().classes("whitespace-pre-wrap font-mono text-sm")
        _follow(log, self._draw)

    def _draw(self) -> None:
        log = self._log
        for part in self._status:
            part.draw()
        self._method.text = " ".join([overview.method_line(log), *overview.chance_lines(log)])
        self._partners.show([*overview.partner_lines(log), *overview.past_member_lines(log)])
        self._topology.draw()
        # With a blend, nobody uses the network of a round by itself.
        is_used = not (log.plan.blends and log.plan.has_verdict)
        is_only_final = [*log.curve("score")] == [log.plan.last] and len(log.rounds) > 1
        self._accuracy.visible = is_used and not is_only_final
        show_chart(self._accuracy, charts.accuracy_options(log))
        self._learning.show(charts.learning_options(log, log.peers))
        bags = charts.bags_options(log)
        self._bags.visible = any(series["data"] for series in bags["series"])
        self._traffic.classes(**{"remove" if self._bags.visible else "add": "sm:col-span-2"})
        show_chart(self._bags, bags)
        show_chart(self._traffic, charts.traffic_options(log))
        events = sorted(log.events, key=lambda event: event.time)[::-1][:SHOWN_EVENTS]
        self._events.show([overview.event_line(log, event) for event in events])
        self._plan.text = log.plan.to_toml()


def _chart(label: str) -> ui.echart:
    return ui.echart({}).classes("w-full h-60").props(f'role=img aria-label="{label}"')


class _Topology:
    """The graph of the peers, live or of an earlier round."""

    def __init__(self, log: FederationLog) -> None:
        self._log = log
        self._round: int | None = None
        with ui.row().classes("items-center gap-4 mt-2"):
            self._edges = ui.radio(
                {"averaging": "this round", "bags": "chosen partners"},
                value="averaging",
                on_change=self.draw,
            ).props('inline dense aria-label="edges"')
            self._colours = ui.radio(
                {"true": "true clusters", "found": "found clusters"}, value="true",
                on_change=self.draw,
            ).props('inline dense aria-label="colours"')  # fmt: skip
        self._graph = ui.echart({"series": [{"type": "graph"}]}).classes("w-full h-80 sm:h-96")
        self._graph.props('role=img aria-label="topology"')
        arrow = "An arrow leads to the peer that took another's network in this round."
        if log.plan.by_sums:
            arrow = "Arrows join the peers of one masked sum; none of them sees another's network."
        colour = "Peers differ in colour only if the test for groups has told them apart."
        if has_planted_groups(log.plan):
            colour = "A colour is a group that learns together."
        ui.label(
            f"{arrow} Among the "
            "chosen partners, a line joins two peers that chose each other, and a dashed arrow "
            f"leads from one to its choice. {colour} A grey peer "
            "is gone, a hollow one is not here yet, and one with a red edge does not answer."
        ).classes("text-sm")
        with ui.row().classes("w-full items-center no-wrap gap-4"):
            self._live = ui.switch("live", value=True, on_change=self.draw)
            self._slider = ui.slider(min=1, max=2, value=1, on_change=self._look_back)
            self._slider.props('label aria-label="round of the topology" snap').classes("flex-1")
            self._shown = ui.label()

    def draw(self) -> None:
        """Show what the log has now."""
        log, rounds = self._log, self._log.rounds
        if self._live.value or self._round is None:
            choices, said = charts.living_topology(log), "each peer's last round"
        else:
            # Of long runs not all rounds are kept: the last one before is shown.
            shown = max((t for t in rounds if t <= self._round), default=self._round)
            choices, said = log.topology(shown), f"round {shown}"
        self._colours.visible = charts.has_true_clusters(log)
        by_found = self._colours.value == "found" or not self._colours.visible
        options = charts.topology_options(
            log, choices, bags=self._edges.value == "bags", by_found=by_found
        )
        show_chart(self._graph, options)
        self._shown.text = said
        if rounds:
            self._slider.props.update(min=rounds[0], max=max(rounds[0] + 1, rounds[-1]))
            self._slider.update()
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
            self.draw()
