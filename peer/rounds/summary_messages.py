"""How a summary of the blend's candidates travels, also between different releases.

Release 4d309dc knows six candidates by position. It counts an unknown key or a longer summary as an
offence. So the key `summary` has only those six, and the key `named` has any others.

The rule: `named` is sent only to a node whose last message has shown that it reads this key. A
request shows that by a marked `wait`, which every release accepts, and a coordinator's reply shows
it by having the key. A peer marks its requests only if it can have further candidates, so the
messages of all other peers are those of 4d309dc. The key `folds` comes only in plans with sums,
which that release refuses.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from peer.errors import ProtocolError
from peer.learning.blend.candidates import summarised
from peer.learning.blend.summary import UNNAMED, ErrorSummary
from peer.network.wire.messages import Assignment, Consult, Report, Summary
from peer.plan import Plan

_TICK, _MARK = 2.0**-10, 2.0**-40
"""Seconds. A marked wait is `_MARK` above a multiple of `_TICK`, which a float holds exactly."""


def marked_wait(plan: Plan, wait: float) -> float:
    """Return the `wait` [s] for a `Consult` or a `Report`, marked if the sender needs names."""
    names = set(summarised(plan))
    return wait - wait % _TICK + _MARK if plan.blends and names.difference(UNNAMED) else wait


def _reads_names(message: Consult | Report | Assignment | None) -> bool:
    if isinstance(message, Assignment):
        return message.named is not None
    return message is not None and message.wait % _TICK == _MARK


def to_wire(
    summary: ErrorSummary | None, last: Consult | Report | Assignment | None
) -> dict[str, Any]:
    """Return the fields that carry a summary to the node whose `last` message this is."""
    values, named = (np.empty(0), {}) if summary is None else summary.split()
    fields: dict[str, Any] = {"summary": tuple(values.tolist())}
    if _reads_names(last):
        fields["named"] = {name: tuple(row.tolist()) for name, row in named.items()}
    if summary is not None and summary.folds is not None and summary.folds.is_possible():
        fields["folds"] = tuple(summary.folds.values.tolist())
    return fields


def from_wire(message: Summary | Report | Assignment) -> ErrorSummary | None:
    """Return the summary in a message, None if it has none. Raises ProtocolError."""
    if not message.summary and not message.named:
        return None
    named = {name: np.array(row, np.float32) for name, row in (message.named or {}).items()}
    try:
        summary = ErrorSummary.joined(np.array(message.summary, np.float32), named)
        summary = summary.with_folds(np.array(message.folds or (), np.float32))
    except ValueError as error:
        raise ProtocolError(str(error)) from None
    if not summary.is_possible() or not (summary.folds or summary).is_possible():
        raise ProtocolError("a summary that no residuals can have")
    return summary
