"""A federation on a terminal of 80 columns: health, then gain, then who learns with whom."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping, Sequence
from itertools import takewhile

from rich.console import Console, Group, RenderableType
from rich.table import Table
from rich.text import Text

from peer.metrics import verdict_text
from peer.metrics.formatting import columns_of, human_bytes, rounds_of, site_name
from peer.metrics.headline import headline_of
from peer.metrics.verdict_figures import PeerVerdict
from peer.observing import overview
from peer.observing.federation_log import Event, FederationLog
from peer.observing.presence import Presence
from peer.plan import Plan
from peer.views.terminal import LiveView, cluster_mark, table

NAME_WIDTH = 19
_HEALTH = ("peer", "cluster", "round", "score", "balanced", "bag", "precision", "sent", "path")
_GAIN = ("peer", "outcome", "difference", "federated", "alone", "needed")
_WORDY = ("peer", "cluster", "state", "path", "address", "outcome", "difference")
"""The columns that are aligned to the left."""
_LIVE_WORDS = {Presence.ALIVE: "running", Presence.DEAD: "gone"}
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
        print_parts(_status(log, {}))
    return log.is_healthy


def print_parts(parts: Sequence[RenderableType]) -> None:
    """Print what the functions here return."""
    console = Console(file=sys.stdout, highlight=False)
    for part in parts:
        console.print(part)


def _status(log: FederationLog, words: Mapping[Presence, str]) -> list[RenderableType]:
    """Return all that is shown of a federation; `words` replace the names of states."""
    parts = problems(log)
    if log.trouble and log.is_over:
        parts.insert(0, Text(log.trouble))
    parts += [Text(f"{log.name} ({log.plan.method}): {overview.state_line(log)}"), Text()]
    rows = []
    for index in log.peers:
        cells, presence = overview.health_cells(log, index), log.presence(index)
        row: dict[str, str | Text] = {key: cells[key] for key in _HEALTH}
        row["peer"] = site_name(log.plan, index, NAME_WIDTH)
        row["cluster"] = cluster_mark(cells["cluster"])
        row["state"] = Text(words.get(presence, presence), STYLES.get(presence, ""))
        rows.append(row)
    listed = peer_table(rows, overview.titles(log), overview.OPTIONAL)
    return [*parts, *listed, *gain_and_partners(log)]


def problems(log: FederationLog) -> list[RenderableType]:
    """Return a red line for each thing that is wrong."""
    return [Text(line, "bold red") for line in overview.problems(log)]


def gain_and_partners(log: FederationLog) -> list[RenderableType]:
    """Return the verdicts, and who learns with whom unless a single verdict has said so."""
    lines = overview.partner_lines(log)
    if not lines or len(lines) == len(log.verdicts()) == 1:
        return _gain(log)
    return [*_gain(log), Text(), *map(Text, lines)]


def _gain(log: FederationLog) -> list[RenderableType]:
    """Return the verdicts: all of a single one, else a line each."""
    verdicts = log.verdicts()
    if len(verdicts) == 1:
        summed = overview.gain_lines(log) if log.overall else []
        return [Text(), *map(Text, [*verdict_text.lines(log.plan, verdicts), *summed])]
    if not (overall := overview.gain_lines(log)):
        return []
    titles, rounds = overview.titles(log), {}
    if log.plan.until is not None:
        rounds = {told.index: log.sighting(told.index).verdict_round for told in verdicts}
    return [Text(), *map(Text, overall), *verdict_parts(log.plan, verdicts, titles, rounds)]


def verdict_parts(
    plan: Plan,
    verdicts: Sequence[PeerVerdict],
    titles: Mapping[str, str],
    rounds: Mapping[int, int],
) -> list[RenderableType]:
    """Return a table of verdicts, one of two classes' scores, and the warnings. `titles` head the
    columns `peer` and `score`; `rounds` are those of the verdicts, where they are renewed."""
    rows, by_class = [], []
    measures = [told.verdict.error.measure for told in verdicts if told.verdict.error]
    headings = {"outcome": "verdict", "difference": measures[0] if measures else "difference"}
    headings |= {"federated": f"{titles['score']},\nfederated", "needed": "test rows\nneeded"}
    for told in verdicts:
        cells, verdict = verdict_text.cells(plan, told), told.verdict
        row: dict[str, str | Text] = {key: cells[key] for key in _GAIN}
        row["peer"] = site_name(plan, told.index, NAME_WIDTH)
        row["outcome"] = Text(cells["outcome"].partition(" (")[0], STYLES.get(verdict.outcome, ""))
        row["difference"] = cells["difference"].removeprefix(f"{headings['difference']} ")
        row["alone"] = headline_of(plan).format(verdict.alone)
        row["needed"] = cells["needed"].removeprefix("about ")
        rows.append(row | {"round": str(rounds.get(told.index, ""))})
        if scores := verdict_text.class_scores(verdict):
            by_class.append({"peer": row["peer"], **scores})
    parts: list[RenderableType] = [*peer_table(rows, {**headings, **titles}, ("needed", "round"))]
    if alike := [row for row in by_class if row.keys() == by_class[0].keys()]:
        parts += [Text(), *peer_table(alike, titles, ())]
    return [*parts, *(Text(line, "yellow") for line in verdict_text.warning_lines(plan, verdicts))]


def peer_table(
    rows: Sequence[Mapping[str, str | Text]], titles: Mapping[str, str], optional: Sequence[str]
) -> list[Table]:
    """Return a table in which only names and addresses are broken to fit; none without rows."""
    if not (headings := columns_of(rows, titles, optional)):
        return []
    look = {"box": None, "padding": (0, 1 if len(headings) > 8 else 2, 0, 0), "pad_edge": False}
    unbroken = headings.keys() - {"peer", "address"}
    return [table(rows, headings, left=_WORDY, unbroken=unbroken, **look)]


class WatchView(LiveView):
    """A federation that others run: redrawn on a terminal, elsewhere a line for each event."""

    def __init__(self, log: FederationLog) -> None:
        super().__init__()
        self._log, self._version = log, -1
        self._shown = Group()
        self._printed: Event | None = None

    def first_line(self) -> str:
        plan = self._log.plan
        who = f"{plan.n} peers" if plan.n else plan.name
        return f"watching {who}: {plan.method} on {plan.data}, {rounds_of(plan)}"

    def last_line(self) -> str:
        log, summary = self._log, self._log.summary()
        return (
            f"{summary['states'][Presence.FINISHED]} of {len(log.members)} peers finished: "
            f"{log.headline.text(summary['score_mean'])}, {human_bytes(summary['wire_sent'])} sent"
        )

    def update(self) -> None:
        """Show what the log has now."""
        log = self._log
        if log.version == self._version:
            return
        self._version = log.version
        if self.live:
            # Made here: the thread that draws must not go through a log that changes.
            self._shown = Group(*_status(log, _LIVE_WORDS))
            return
        for event in [*takewhile(lambda own: own is not self._printed, reversed(log.events))][::-1]:
            print(overview.event_line(log, event), flush=True)
            self._printed = event

    def _render(self) -> Group:
        return self._shown
