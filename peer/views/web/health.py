"""Health on the page: what is wrong, a line on the whole, and a table of the peers."""

from __future__ import annotations

from nicegui import ui

from peer.metrics.formatting import filled, human_bytes
from peer.observing import overview
from peer.observing.federation_log import FederationLog
from peer.views.web.parts import Lines, PeerTable

_HEADINGS = {"wrong": "what is wrong"}
_ON_PHONES = ("peer", "state", "round", "score")
"""What is wrong stands above the table, too."""


class Health:
    """The top of a federation's panel."""

    def __init__(self, log: FederationLog, number: int) -> None:
        self._log = log
        self._problems = Lines(
            "w-full rounded p-3 mb-2 text-base font-medium bg-red-800 text-white"
        )
        self._problems.box.props("role=alert")
        self._well = ui.label("Nothing is wrong.")
        self._well.classes("w-full rounded p-3 mb-2 text-base bg-green-800 text-white")
        self._facts = ui.label().classes("text-base").props("role=status")
        self._table = PeerTable(number, _ON_PHONES)

    def draw(self) -> None:
        """Show what the log has now."""
        log, told = self._log, self._log.summary()
        self._problems.show(overview.problems(log))
        self._well.visible = log.is_healthy and log.is_settled
        facts = f"{log.plan.method} on {log.plan.data} data: {overview.state_line(log)}"
        if told["score_mean"] is not None:
            facts += (
                f"; mean {log.headline.text(told['score_mean'])} "
                f"(worst {log.headline.format(told['score_worst'])}), "
                f"{human_bytes(told['wire_sent'])} sent"
            )
        self._facts.text = facts
        # The order is that of the indices, but a long table must not hide who needs help.
        peers = sorted(log.peers, key=lambda index: not log.wrong(index))
        rows = [overview.health_cells(log, index) for index in peers]
        titles = _HEADINGS | {"peer": overview.peer_heading(log), "score": log.headline.title}
        keys = filled(rows, (*overview.OPTIONAL, "since", "wrong"))
        self._table.show(
            {key: titles.get(key, key) for key in keys},
            [
                {**row, "index": i, "tone": _tone(row), "numbers": _numbers(log, i)}
                for i, row in zip(peers, rows, strict=True)
            ],
        )


def _tone(row: dict[str, str]) -> str:
    return "bad" if row["wrong"] else ""


def _numbers(log: FederationLog, index: int) -> dict[str, float | None]:
    seen, row = log.sighting(index), log.last(index)
    numbers = {"round": seen.round, "score": seen.score, "since": seen.since}
    if row is not None:
        numbers |= {"sent": row.wire_sent, "received": row.wire_received}
    return numbers
