"""A federation on a terminal of 80 columns: faults, the verdicts, each peer, and its partners."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping, Sequence
from itertools import takewhile

from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from peer.base.names import printable
from peer.metrics import app_text, group_text, verdict_text
from peer.metrics.formatting import columns_of, human_bytes, rounds_of, site_name
from peer.metrics.headline import headline_named, headline_of
from peer.metrics.remedy import remedy_lines
from peer.metrics.verdict import ONE_CLASS
from peer.metrics.verdict_figures import PeerVerdict, count_verdicts
from peer.observing import overview
from peer.observing.federation_log import Event, FederationLog
from peer.observing.fit_text import fit_lines
from peer.observing.presence import Presence
from peer.plan import Plan
from peer.text.console import Console
from peer.text.terminal import print
from peer.views.terminal import LiveView, cluster_mark, table
from peer.views.web.intervals import meanings_of

NAME_WIDTH = 19
_HEALTH = ("peer", "cluster", "round", "score", "balanced", "bag", "precision", "sent", "path")
_WORDY = ("peer", "cluster", "state", "path", "address", "outcome", "difference")
"""The columns that are aligned to the left."""
_OF_TWO_CLASSES = ("sensitivity", "specificity", "auc")
_IF_ANY = ("pooled", "needed", "round")
STYLES: Mapping[str, str] = {
    Presence.DEAD: "bold red",
    Presence.SUSPECT.word: "yellow",
    Presence.FINISHED: "green",
    Presence.REVOKED: "dim",
    Presence.WITHDRAWN.word: "dim",
    "failed": "bold red",
    "other protocol": "bold red",
    "waiting": "yellow",
    "gain": "green",
    "loss": "bold red",
}


def print_status(log: FederationLog, *, as_json: bool) -> bool:
    """Print how a federation is now; return whether nothing is wrong."""
    if as_json:
        print(json.dumps(log.summary(), indent=2))
    else:
        print_parts(_status(log))
    return log.is_healthy


def print_parts(parts: Sequence[RenderableType]) -> None:
    """Print what the functions here return."""
    console = Console(file=sys.stdout, highlight=False)
    for part in parts:
        console.print(part)


def _status(log: FederationLog) -> list[RenderableType]:
    """Return all that is shown of a federation."""
    parts = problems(log)
    if log.trouble and log.is_over:
        parts.insert(0, Text(log.trouble))
    parts += [Text(f"{log.name}: {overview.state_line(log)}"), *_direction(log.plan)]
    parts += [*learning(log), *_gain(log), Text()]
    rows = []
    for index in log.peers:
        cells = overview.health_cells(log, index)
        row: dict[str, str | Text] = {key: cells[key] for key in _HEALTH}
        row["peer"] = site_name(log.plan, index, NAME_WIDTH)
        row["cluster"] = cluster_mark(cells["cluster"])
        row["state"] = Text(cells["state"], STYLES.get(cells["state"], ""))
        rows.append(row)
    titles = overview.titles(log) | {"balanced": "balanced\naccuracy"}
    return [*parts, *peer_table(rows, titles, overview.OPTIONAL), *_partners(log)]


def _direction(plan: Plan) -> list[RenderableType]:
    """Return which way a metric is better, if only the plan can tell that."""
    if plan.task.direction is None:
        return []
    headline = headline_of(plan)
    better = "higher" if headline.maximise else "lower"
    return [Text(f"The metric is {headline.title}, and {better} is better")]


def problems(log: FederationLog) -> list[RenderableType]:
    """Return a red line for each thing that is wrong."""
    return [Text(line, "bold red") for line in overview.problems(log)]


def learning(log: FederationLog) -> list[RenderableType]:
    """Return the recipe, whose rows the models hold, and what is awaited, under way or left out."""
    notes = overview.finding_lines(log, are_stuck=False)
    facts = [*overview.training_lines(log), *fit_lines(log)]
    return [*map(Text, facts), *(Text(line, "yellow") for line in notes)]


def gain_and_partners(log: FederationLog) -> list[RenderableType]:
    """Return the verdicts, the groups, and who learns with whom."""
    return [*_gain(log), *_partners(log)]


def _partners(log: FederationLog) -> list[RenderableType]:
    """Return the groups, who learns with whom unless a single verdict has said so, and who no
    longer does."""
    partners = overview.partner_lines(log)
    are_named = len(log.verdicts()) == 1 or partners not in ([], [group_text.ONLY_CHANCE])
    caution = overview.chance_lines(log) if are_named else []
    partners = [] if len(partners) == len(log.verdicts()) == 1 else partners
    paragraphs = overview.group_lines(log), [*caution, *partners, *overview.past_member_lines(log)]
    return [Text(line) for lines in paragraphs if lines for line in ("", *lines)]


def _gain(log: FederationLog) -> list[RenderableType]:
    """Return the verdicts: all of a single one, else a line each."""
    verdicts = log.verdicts()
    if len(verdicts) == 1:
        summed = overview.gain_lines(log) if log.overall else []
        of_app = app_text.row_lines(map(log.last, log.members))
        return [Text(), *map(Text, [*of_app, *verdict_text.lines(log.plan, verdicts), *summed])]
    if not (overall := overview.gain_lines(log)):
        return []
    titles, rounds = overview.titles(log), {}
    if log.plan.until is not None:
        rounds = {told.index: log.sighting(told.index).verdict_round for told in verdicts}
    overall += remedy_lines(log.plan, verdicts)
    return [Text(), *map(Text, overall), *verdict_parts(log.plan, verdicts, titles, rounds)]


def verdict_parts(
    plan: Plan,
    verdicts: Sequence[PeerVerdict],
    titles: Mapping[str, str],
    rounds: Mapping[int, int],
    pooled: Mapping[int, float | None] | None = None,
) -> list[RenderableType]:
    """Return a table of verdicts, one of the other scores, and the warnings. `titles` head the
    columns `peer` and `score`; `rounds` are those of the verdicts, where they are renewed.
    `pooled` has the pooled model's scores, in a simulation."""
    if not verdicts:
        return []
    warnings = [Text(line, "yellow") for line in verdict_text.warning_lines(plan, verdicts)]
    if verdict_text.lacks_scores(verdicts):
        return [*warnings]
    errors = (told.verdict.deciding_error for told in verdicts)
    measure = next((error.measure for error in errors if error), None)
    headings = {"outcome": "verdict", "needed": "test rows\nneeded"}
    headings["alone"] = f"{measure or titles['score']} alone".replace(" ", "\n")
    rows = []
    for told in verdicts:
        cells = verdict_text.cells(plan, told)
        row: dict[str, str | Text] = {
            "peer": _marked_name(plan, told),
            "outcome": Text(
                cells["outcome"].partition(" (")[0], STYLES.get(told.verdict.outcome, "")
            ),
            **verdict_text.deciding_values(plan, told.verdict),
            "difference": cells["difference"],
            "needed": cells["needed"].removeprefix("about "),
            "round": str(rounds.get(told.index, "")),
        }
        rows.append(row)
    parts: list[RenderableType] = [*peer_table(rows, {**headings, **titles}, _IF_ANY)]
    if measure:
        parts += [Text(), *_scores(plan, verdicts, titles, pooled or {})]
    meanings = [*meanings_of(verdicts).items()][: 2 + bool(pooled)]
    parts += [Text(f"{name}: {meaning}", "dim") for name, meaning in meanings]
    parts += [Text(line, "dim") for line in verdict_text.reason_lines(verdicts)]
    if any(told.verdict.rows_needed for told in verdicts):
        parts.append(Text("test rows needed: about so many would tell such a difference", "dim"))
    if any(ONE_CLASS in told.verdict.warnings for told in verdicts):
        parts.append(Text(f"*: {verdict_text.ONE_CLASS_MARK}, so its scores say little", "dim"))
    return [*parts, *warnings]


def _marked_name(plan: Plan, told: PeerVerdict) -> str:
    return site_name(plan, told.index, NAME_WIDTH) + "*" * (ONE_CLASS in told.verdict.warnings)


def _scores(
    plan: Plan,
    verdicts: Sequence[PeerVerdict],
    titles: Mapping[str, str],
    pooled: Mapping[int, float | None],
) -> list[RenderableType]:
    """Return the table of the headline metric, and of the further scores of two classes."""
    headline = headline_of(plan)
    binary = next((told.verdict for told in verdicts if told.verdict.metrics), None)
    further = [headline_named(name) for name in _OF_TWO_CLASSES if binary and name != headline.name]
    rows = [
        {
            "peer": _marked_name(plan, told),
            "alone": headline.format(told.verdict.alone),
            "federated": headline.format(told.verdict.federated),
            "pooled": headline.format(pooled.get(told.index)),
            **{
                metric.title: metric.format(told.verdict.metrics.get(metric.name))
                for metric in further
            },
        }
        for told in verdicts
    ]
    counts = count_verdicts(told.verdict for told in verdicts)["verdicts"]
    means = {name: headline.format(counts[f"{name}_mean"]) for name in ("alone", "federated")}
    means["pooled"] = headline.format(headline.mean(pooled.values()))
    rows.append(dict.fromkeys(rows[0], "") | {"peer": "mean"} | means)
    headings = {"alone": f"{titles['score']} alone".replace(" ", "\n"), **titles}
    parts: list[RenderableType] = [*peer_table(rows, headings, _IF_ANY)]
    if binary:
        names = ", ".join(metric.title for metric in further)
        positive = printable(binary.positive or "")
        parts.append(Text(f"{names}: of the federated model, for the class {positive}", "dim"))
    return parts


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
        return f"watching {who}: {rounds_of(plan)} by the method {plan.method}"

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
            self._shown = Group(*_status(log))
            return
        for event in [*takewhile(lambda own: own is not self._printed, reversed(log.events))][::-1]:
            print(overview.event_line(log, event), flush=True)
            self._printed = event

    def _render(self) -> Group:
        return self._shown
