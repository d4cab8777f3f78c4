"""The last lines of `peer`: the verdicts of the peers that the process ran."""

from __future__ import annotations

import logging
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING

from peer import verdict_text
from peer.headline import headline_of
from peer.logs import LogFormat
from peer.storage.run_directory import final_rows, read_plan, read_topology
from peer.verdict_figures import PeerVerdict, partners_in

if TYPE_CHECKING:
    from peer.rounds.result import Result

log = logging.getLogger(__name__)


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
            facts = {"index": told.index, "metric": headline_of(plan).name}
            said = verdict_text.line(plan, told)
            log.info("verdict of %s", said, extra=facts | {"verdict": told.to_json()})
    elif sys.stdout.isatty():
        print("\n".join(verdict_text.lines(plan, verdicts)), flush=True)
    else:
        for line in verdict_text.lines(plan, verdicts):
            log.info(line)
