"""A federation on a terminal of 80 columns: health, then gain, then who learns with whom."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping, Sequence

from rich.console import Console, RenderableType
from rich.table import Table
from rich.text import Text

from peer.metrics import verdict_text
from peer.metrics.formatting import CLUSTER_COLOURS, filled, site_name
from peer.observing import overview
from peer.observing.federation_log import FederationLog
from peer.observing.presence import Presence

NAME_WIDTH = 19
_HEALTH = ("peer", "cluster", "round", "score", "balanced", "bag", "precision", "sent", "path")
_GAIN = {
    "outcome": "verdict",
    "federated": "federated",
    "alone": "alone",
    "difference": "difference",
}
_WORDY = ("peer", "cluster", "state", "path", "address", "outcome", "difference")
"""The columns that are aligned to the left."""
STYLES: Mapping[str, str] = {
    Presence.DEAD: "bold red",
    Presence.SUSPECT: "yellow",
    Presence.FINISHED: "green",
    Presence.REVOKED: "dim",
    "gain": "green",
    "loss": "bold red",
}


def print_status(log: FederationLog, *, as_json: bool) -> bool:
    """Print how a federation is now; return whether nothing is wrong."""
    if as_json:
        print(json.dumps(log.summary(), indent=2))
    else:
        print_parts([*health(log), Text(), *health_table(log), *gain(log), *partners(log)])
    return log.is_healthy


def print_parts(parts: Sequence[RenderableType]) -> None:
    """Print what the functions here return."""
    console = Console(file=sys.stdout, highlight=False)
    for part in parts:
        console.print(part)


def health(log: FederationLog) -> list[RenderableType]:
    """Return what is wrong, and a line on the whole."""
    lines: list[RenderableType] = [Text(line, "bold red") for line in overview.problems(log)]
    if log.trouble and log.is_over:
        lines.insert(0, Text(log.trouble))
    return [*lines, Text(f"{log.name} ({log.plan.method}): {overview.state_line(log)}")]


def health_table(
    log: FederationLog, words: Mapping[Presence, str] | None = None
) -> list[RenderableType]:
    """Return a table with a line for each peer; `words` replace the names of states."""
    rows = []
    for index in log.peers:
        cells, presence = overview.health_cells(log, index), log.presence(index)
        row: dict[str, str | Text] = {key: cells[key] for key in _HEALTH}
        row["peer"] = site_name(log.plan, index, NAME_WIDTH)
        if cells["cluster"] != "-":
            colour = CLUSTER_COLOURS[int(cells["cluster"]) % len(CLUSTER_COLOURS)]
            row["cluster"] = Text(f"■ {cells['cluster']}", colour)
        row["state"] = Text((words or {}).get(presence, presence), STYLES.get(presence, ""))
        rows.append(row)
    headings = {"peer": overview.peer_heading(log), "score": log.headline.title}
    return [table(rows, headings, overview.OPTIONAL)] if rows else []


def gain(log: FederationLog) -> list[RenderableType]:
    """Return the verdicts: all of a single one, else a line each."""
    verdicts = log.verdicts()
    if len(verdicts) == 1:
        return [Text(), *map(Text, verdict_text.lines(log.plan, verdicts))]
    if not (line := overview.gain_line(log)):
        return []
    rows = []
    for told in verdicts:
        cells, outcome = verdict_text.cells(log.plan, told), told.verdict.outcome
        row: dict[str, str | Text] = {key: cells[key] for key in ("peer", *_GAIN)}
        row["peer"] = site_name(log.plan, told.index, NAME_WIDTH)
        row["outcome"] = Text(verdict_text.short_outcome(outcome), STYLES.get(outcome, ""))
        row["alone"] = log.headline.format(told.verdict.alone)
        row["round"] = "" if log.plan.until is None else str(log.sighting(told.index).verdict_round)
        rows.append(row)
    headings = _GAIN | {"peer": overview.peer_heading(log)}
    listed = [table(rows, headings, ("round",))] if rows else []
    return [Text(), Text(f"Verdict: {line}" if rows else line.capitalize()), *listed]


def partners(log: FederationLog) -> list[RenderableType]:
    """Return who learns with whom, unless a single verdict has said so."""
    lines = overview.partner_lines(log)
    if not lines or len(lines) == len(log.verdicts()) == 1:
        return []
    return [Text(), *map(Text, lines)]


def table(
    rows: Sequence[Mapping[str, str | Text]], headings: Mapping[str, str], optional: Sequence[str]
) -> Table:
    """Return a table of rows in which only names are broken to fit; cells are never markup."""
    keys = filled(rows, optional)
    made = Table(box=None, padding=(0, 1 if len(keys) > 8 else 2, 0, 0), pad_edge=False)
    for key in keys:
        made.add_column(
            Text(headings.get(key, key)),
            justify="left" if key in _WORDY else "right",
            no_wrap=key not in ("peer", "address"),
            overflow="fold",
        )
    for row in rows:
        cells = (row[key] for key in keys)
        made.add_row(*(Text(cell) if isinstance(cell, str) else cell for cell in cells))
    return made
