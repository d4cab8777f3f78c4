"""The verdicts that `peer` tells of the peers that it runs: renewed ones, and the last."""

from __future__ import annotations

import logging
import math
import sys
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING

from peer.base.logs import LogFormat
from peer.metrics import verdict_text
from peer.metrics.headline import headline_of
from peer.metrics.remedy import remedy_lines
from peer.metrics.rows import MetricRow
from peer.metrics.verdict import Verdict
from peer.metrics.verdict_figures import PeerVerdict, partners_in, verdict_in, with_partners
from peer.plan import Plan
from peer.storage.run_directory import read_plan
from peer.storage.runs.rows import final_rows, read_metrics, read_topology
from peer.text.terminal import print
from peer.views.terminal import Throttle

if TYPE_CHECKING:
    from peer.rounds.result import Result

log = logging.getLogger(__name__)

_ELSEWHERE = "The verdict over all sites can tell more: see bootstrap status, or peer status."


class Renewals(Throttle):
    """Logs the verdicts before a peer's last round. Of those that come fast, only some are logged,
    and always the newest before a pause."""

    def __init__(self, form: LogFormat, clock: Callable[[], float] = time.monotonic) -> None:
        super().__init__(clock, -math.inf)
        self._form = form

    def update(self, plan: Plan, row: MetricRow) -> None:
        """Take a finished round."""
        if row.t >= plan.last:
            self.flush()
            return
        told = verdict_in(plan, row, None)
        self.after_round(row.index, partial(self._log, plan, row.t, told) if told else None)

    def _log(self, plan: Plan, t: int, told: PeerVerdict) -> None:
        facts = _facts(plan, told) | {"t": t} if self._form == "json" else {}
        log.info("round %d, verdict of %s", t, verdict_text.gain_line(plan, told), extra=facts)
        for line in remedy_lines(plan, [told]):
            log.info(line)


def _facts(plan: Plan, told: PeerVerdict) -> dict[str, object]:
    return {"index": told.index, "metric": headline_of(plan).name, "verdict": told.to_json()}


def _counts_for_all(verdict: Verdict) -> bool:
    return verdict.error is not None or verdict.measured_by == "evaluate"


def tell_verdicts(results: Sequence[Result], form: LogFormat) -> None:
    """Tell the verdicts, if there are any: on a terminal as plain lines, elsewhere in the log."""
    judged = [(own, own.scores.verdict) for own in results if own.scores.verdict is not None]
    if not judged:
        return
    # From the disk: a finished peer that is started again runs no round that could tell them.
    plan = read_plan(judged[0][0].state)
    verdicts = []
    for result, verdict in sorted(judged, key=lambda pair: pair[0].index):
        last = final_rows(read_topology(result.state))
        partners = partners_in(plan, last[0]) if last else tuple(sorted(result.bag))
        shares_body = plan.groups_by_gain and last and last[0].neighbours
        marked = verdict if shares_body else with_partners(verdict, partners)
        verdicts.append(PeerVerdict(result.index, marked, partners))
    lines = verdict_text.lines(plan, verdicts)
    rows = final_rows(read_metrics(judged[0][0].state)) if plan.by_sums else []
    if len(verdicts) == 1 and rows and rows[0].overall is not None:
        lines.append(verdict_text.summed_line(rows[0].overall))
    elif len(verdicts) == 1 and _counts_for_all(verdicts[0].verdict) and not plan.hides_scores:
        lines.append(_ELSEWHERE)
    if form == "json":
        for told in verdicts:
            log.info("verdict of %s", verdict_text.line(plan, told), extra=_facts(plan, told))
    elif sys.stdout.isatty():
        print("\n".join(lines), flush=True)
    else:
        for line in lines:
            log.info(line)
