"""How a summary of the blend's candidates travels: see `peer.network.wire.messages.Summary`."""

from __future__ import annotations

from typing import Any

import numpy as np

from peer.errors import ProtocolError
from peer.learning.blend.summary import ErrorSummary
from peer.network.wire.messages import Assignment, Report, Summary


def to_wire(summary: ErrorSummary | None) -> dict[str, Any]:
    """Return the fields of a message that carry a summary."""
    if summary is None:
        return {}
    errors_by_candidate = {name: (*row.tolist(),) for name, row in summary.by_candidate().items()}
    fields: dict[str, Any] = {"rows": summary.rows, "errors_by_candidate": errors_by_candidate}
    if summary.folds is not None and summary.folds.is_possible():
        fields["folds"] = tuple(summary.folds.values.tolist())
    return fields


def from_wire(message: Summary | Report | Assignment) -> ErrorSummary | None:
    """Return the summary in a message, None if it has none. Raises ProtocolError."""
    if message.errors_by_candidate is None:
        return None
    errors = {name: np.array(row, np.float32) for name, row in message.errors_by_candidate.items()}
    try:
        summary = ErrorSummary.joined(message.rows or 0, errors)
        summary = summary.with_folds(np.array(message.folds or (), np.float32))
    except ValueError as error:
        raise ProtocolError(str(error)) from None
    if not summary.is_possible() or not (summary.folds or summary).is_possible():
        raise ProtocolError("a summary that no residuals can have")
    return summary
