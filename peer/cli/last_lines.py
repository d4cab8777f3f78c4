"""The verdicts that `peer` tells of the peers that it runs: renewed ones, and the last."""

from __future__ import annotations

import logging
import math
import sys
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from peer.base.logs import LogFormat
from peer.metrics import verdict_text
from peer.metrics.headline import headline_of
from peer.metrics.rows import MetricRow
from peer.metrics.verdict_figures import PeerVerdict, partners_in, verdict_in
from peer.plan import Plan
from peer.storage.run_directory import final_rows, read_plan, read_topology
from peer.views.terminal import LINE_SECONDS

if TYPE_CHECKING:
    from peer.rounds.result import Result

log = logging.getLogger(__name__)


class Renewals:
    """Logs the verdicts before a peer's last round, one in `LINE_SECONDS` at most.

    The newest of those that came too soon is told with a later round.
    """

    def __init__(self, form: LogFormat, clock: Callable[[], float] = time.monotonic) -> None:
        self._form, self._clock = form, clock
        self._untold: dict[int, tuple[int, PeerVerdict]] = {}
        self._told: dict[int, float] = {}

    def update(self, plan: Plan, row: MetricRow) -> None:
        """Take a finished round."""
        index, now = row.index, self._clock()
        if row.t >= plan.last:
            return
        if (told := verdict_in(plan, row, None)) is not None:
            self._untold[index] = row.t, told
        if index in self._untold and now - self._told.get(index, -math.inf) >= LINE_SECONDS:
            self._told[index] = now
            t, told = self._untold.pop(index)
            facts = _facts(plan, told) | {"t": t} if self._form == "json" else {}
            said = verdict_text.gain_line(plan, told)
            log.info("round %d, verdict of %s", t, said, extra=facts)


def _facts(plan: Plan, told: PeerVerdict) -> dict[str, object]:
    return {"index": told.index, "metric": headline_of(plan).name, "verdict": told.to_json()}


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
        verdicts.append(PeerVerdict(result.index, verdict, partners))
    if form == "json":
        for told in verdicts:
            log.info("verdict of %s", verdict_text.line(plan, told), extra=_facts(plan, told))
    elif sys.stdout.isatty():
        print("\n".join(verdict_text.lines(plan, verdicts)), flush=True)
    else:
        for line in verdict_text.lines(plan, verdicts):
            log.info(line)
