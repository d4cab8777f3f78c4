"""What a person sees of a bootstrap node: a live table on a terminal, and the results."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING

from bootstrap.registry.results import Results
from bootstrap.server import BootstrapNode
from peer.metrics.formatting import columns_of, duration, ratio, round_of, site_cell, site_name
from peer.metrics.headline import scores_in
from peer.network.wire.address import place
from peer.network.wire.devices import DeviceReport
from peer.observing import overview
from peer.observing.federation_log import FederationLog
from peer.observing.presence import Presence
from peer.observing.stored import log_of
from peer.text.terminal import print

if TYPE_CHECKING:
    from rich.console import Group


@contextmanager
def live_table(node: BootstrapNode) -> Iterator[None]:
    """Show who is there while the block runs, if the output is a terminal."""
    if not sys.stdout.isatty():
        yield
        return
    from rich.live import Live

    from peer.text.console import shared_console

    with Live(get_renderable=lambda: _render(node), console=shared_console(), refresh_per_second=2):
        yield


def _render(node: BootstrapNode) -> Group:
    from rich.console import Group
    from rich.text import Text

    from peer.views import status_text

    reports, registered = node.reports(), dict(node.registered)
    log, rows = log_of(node.plan, reports), []
    for report in reports:
        cells, entry = overview.health_cells(log, report.index), registered.get(report.index)
        # An invited device is dialled by its key, which tells people nothing.
        address = "" if report.name or entry is None else place(entry.update.record.control)
        ago = None if report.heard is None else max(0, round(time.time() - report.heard))
        row: dict[str, str | Text] = {
            "peer": site_name(log.plan, report.index, status_text.NAME_WIDTH),
            "state": Text(cells["state"], status_text.STYLES.get(cells["state"], "")),
            "round": round_of(log.plan, report.round, "/") if report.round else "-",
            "score": cells["score"],
            "address": address,
            "path": cells["path"],
            "seen": "-" if ago is None else f"{duration(ago)} ago",
        }
        rows.append(row)
    present = sum(log.presence(i) is Presence.JOINING for i in log.peers if i not in registered)
    present += sum(entry.present for i, entry in registered.items() if i in log.members)
    title = f"{log.name} at {place(node.address)}: {present} of {len(log.members)} present"
    listed = status_text.peer_table(rows, overview.titles(log), ("score", "address", "path"))
    return Group(
        *status_text.problems(log),
        Text(title),
        *status_text.learning(log),
        *listed,
        *status_text.gain_and_partners(log),
    )


def print_results(results: Results, reports: Sequence[DeviceReport] = ()) -> None:
    """Print what came out: a table on a terminal, lines of text elsewhere; then the verdicts."""
    from peer.views import status_text, terminal

    log = log_of(results.plan, reports)
    verdicts = (
        status_text.gain_and_partners(log) if log.verdicts() or log.overall or log.groups() else []
    )
    if not sys.stdout.isatty():
        print("\n".join(result_lines(results, reports)), flush=True)
        status_text.print_parts(verdicts)
        return
    from rich.text import Text

    from peer.text.console import shared_console

    title, headings, rows = _cells(results, log)
    table = terminal.table(rows, headings)
    if len(rows) > 2:
        table.rows[-3].end_section = True  # above the mean and the worst
    # The console of a live table, too, if there is one: this appears above it.
    console = shared_console()
    for part in (Text(title), table, *verdicts, *map(Text, _where_verdicts_are(log))):
        console.print(part)


def result_lines(results: Results, reports: Sequence[DeviceReport] = ()) -> list[str]:
    """Return the results as lines of text."""
    log = log_of(results.plan, reports)
    title, headings, rows = _cells(results, log)
    lines = [[row[key] for key in headings] for row in (headings, *rows)]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    table = ["  ".join(map(str.rjust, line, widths)).rstrip() for line in lines]
    return [title, *table, *_where_verdicts_are(log)]


def _where_verdicts_are(log: FederationLog) -> list[str]:
    """Return a pointer, if the plan asks for verdicts and no peer has sent its own."""
    pointer = "Each peer has its verdict: peer status --state DIR --local on its device"
    return [pointer] if log.plan.has_verdict and not log.verdicts() else []


def _cells(
    results: Results, log: FederationLog
) -> tuple[str, dict[str, str], list[dict[str, str]]]:
    """Return a title, the headings, and rows of each peer, of the mean and of the worst.

    There is a column of precision only when a peer has told its own, and one of states only when a
    peer is known not to have finished.
    """
    plan, summary, headline = log.plan, results.summary(), results.headline
    title = (
        f"{plan.name}: {summary['finished']} of {summary['n']} peers have finished "
        f"{summary['rounds']} rounds"
    )

    def figures(score: float | None, precision: float | None) -> dict[str, str]:
        return {"score": headline.format(score), "precision": ratio(precision)}

    indices = sorted({*results.indices, *log.peers})
    has_states = bool({*map(log.presence, indices)} - {Presence.FINISHED, Presence.WAITED})
    rows = []
    for index in indices:
        result = results.peers.get(index)
        t = str(log.sighting(index).round or "-") if result is None else str(result.round)
        precision = result.precision if result is not None and result.finished else None
        state = log.sighting(index).word if has_states else ""
        cells = {"peer": str(index), "site": site_cell(plan, index), "state": state, "round": t}
        rows.append(cells | figures(results.score_of(index), precision))
    mean, worst = scores_in(summary)
    blank = dict.fromkeys(("peer", "site", "state", "round"), "")
    rows.append(blank | {"peer": "mean"} | figures(mean, summary["precision"]))
    rows.append(blank | {"peer": "worst"} | figures(worst, min(results.precisions, default=None)))
    titles = {"score": headline.title, "site": overview.titles(log)["peer"]}
    return title, columns_of(rows, titles, ("site", "state", "precision")), rows
