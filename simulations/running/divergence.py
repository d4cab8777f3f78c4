"""Warnings of a command about trainings that diverged in its runs."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from peer.base.names import shown
from peer.errors import UserError
from peer.learning.trial import APP_HINT, SCALE_HINT
from peer.text.terminal import print


def _print(line: str) -> None:
    print(f"warning: {line}", file=sys.stderr)


def tell_divergence(
    summaries: Sequence[Mapping[str, Any]], warn: Callable[[str], None] = _print
) -> None:
    """Give a warning, one line, when training diverged in one of these runs.

    Raises UserError when it did in every round of every peer, in all of them.
    """
    runs = [summary for summary in summaries if summary.get("diverged_rounds")]
    if not runs:
        return
    rounds = sum(summary["diverged_rounds"] for summary in runs)
    diverged = sum(summary["diverged_peers"] for summary in runs)
    peers = sum(summary["peers"] for summary in runs)
    of_runs = f"in {len(runs)} of {len(summaries)} runs, " if len(summaries) > 1 else ""
    names = [*dict.fromkeys(name for summary in runs for name in summary.get("diverged_at", ()))]
    warn(
        f"training diverged {of_runs}at {diverged} of {peers} peers, in {rounds} of their rounds "
        f"(diverged in metrics.jsonl){f': {shown(names)}' if names else ''}"
    )
    if all(summary.get("untrained_peers") == summary["peers"] for summary in summaries):
        hint = APP_HINT if "by_app" in summaries[0] else SCALE_HINT
        raise UserError("training diverged in every round of every peer", hint)
