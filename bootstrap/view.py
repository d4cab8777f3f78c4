"""What a person sees of a bootstrap node: a live table on a terminal, and the results."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from bootstrap.results import Results
from bootstrap.server import BootstrapNode
from peer.formatting import filled, ratio, site_cell, site_name
from peer.headline import headline_of, scores_in

if TYPE_CHECKING:
    from rich.table import Table


@contextmanager
def live_table(node: BootstrapNode) -> Iterator[None]:
    """Show who is there while the block runs, if the output is a terminal."""
    if not sys.stdout.isatty():
        yield
        return
    from rich.live import Live

    with Live(get_renderable=lambda: _render(node), refresh_per_second=2):
        yield


def _render(node: BootstrapNode) -> Table:
    from rich.table import Table
    from rich.text import Text

    headline, named = headline_of(node.plan), bool(node.plan.partition.names)
    present = sum(entry.present for entry in node.registered.values())
    table = Table(
        "peer", *["site"] * named, "address", "state", "round", headline.title, "seen",
        title=f"{node.plan.name} at {node.address}: {present} of {node.plan.n} present",
    )  # fmt: skip
    now = time.monotonic()
    for index, entry in sorted(node.registered.items()):
        status = entry.update.status
        state = "done" if entry.present and status.done else str(entry.update.state)
        table.add_row(
            str(index),
            *[Text(site_name(node.plan, index))] * named,
            entry.update.record.control.removeprefix("tcp://"),
            state,
            f"{status.finished}/{node.plan.rounds}",
            headline.format(headline.of_status(status)),
            f"{now - entry.seen:.0f} s ago",
        )
    return table


def print_results(results: Results) -> None:
    """Print what came out: a table on a terminal, lines of text elsewhere."""
    if not sys.stdout.isatty():
        print("\n".join(result_lines(results)), flush=True)
        return
    import rich
    from rich.table import Table
    from rich.text import Text

    title, headings, rows = _cells(results)
    table = Table()
    for heading in headings:
        table.add_column(heading, justify="right")
    for number, row in enumerate(rows, start=1):
        table.add_row(*map(Text, row), end_section=number == results.plan.n)
    # The console of a live table, too, if there is one: this appears above it.
    console = rich.get_console()
    console.print(title, highlight=False, markup=False)
    console.print(table)
    for line in _where_verdicts_are(results):
        console.print(line, highlight=False)


def result_lines(results: Results) -> list[str]:
    """Return the results as lines of text."""
    title, headings, rows = _cells(results)
    widths = [max(map(len, column)) for column in zip(headings, *rows, strict=True)]
    table = ["  ".join(map(str.rjust, row, widths)).rstrip() for row in (headings, *rows)]
    return [title, *table, *_where_verdicts_are(results)]


def _where_verdicts_are(results: Results) -> list[str]:
    """Return a pointer, if the plan asks for verdicts: the status that peers send has none."""
    pointer = "Each peer has its verdict: peer status --state DIR on its device"
    return [pointer] if results.plan.has_verdict else []


def _cells(results: Results) -> tuple[str, list[str], list[list[str]]]:
    """Return a title, the headings, and rows of each peer, of the mean and of the worst.

    There is a column of precision only when a peer has told its own.
    """
    plan, summary = results.plan, results.summary()
    title = (
        f"{plan.name} ({plan.method}, {plan.data}): {summary['finished']} of {plan.n} peers have "
        f"finished {plan.rounds} rounds"
    )
    headline = results.headline

    def line(
        peer: str, site: str, t: str, score: float | None, precision: float | None
    ) -> dict[str, str]:
        cells = {"peer": peer, "site": site, "round": t}
        return cells | {"score": headline.format(score), "precision": ratio(precision)}

    rows = []
    for index in range(plan.n):
        result = results.peers.get(index)
        t = "-" if result is None else str(result.round)
        precision = result.precision if result is not None and result.finished else None
        rows.append(line(str(index), site_cell(plan, index), t, results.score_of(index), precision))
    mean, worst = scores_in(summary)
    rows.append(line("mean", "", "", mean, summary["precision"]))
    rows.append(line("worst", "", "", worst, min(results.precisions, default=None)))
    keys = filled(rows, ("site", "precision"))
    headings = [headline.title if key == "score" else key for key in keys]
    return title, headings, [[row[key] for key in keys] for row in rows]
