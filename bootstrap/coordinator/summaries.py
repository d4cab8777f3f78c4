"""The summaries that peers give a coordinator for their blends, and what it passes on of them."""

from __future__ import annotations

from peer.learning.blend.summary import ErrorSummary, pool
from peer.plan import Plan


class Summaries:
    """Each peer's last summary. They are not stored: after a restart peers report them again."""

    def __init__(self, plan: Plan) -> None:
        self._periods = plan.periods
        self._given: dict[int, ErrorSummary] = {}
        self._pooled: ErrorSummary | None = None

    def take(self, index: int, finished: int, summary: ErrorSummary | None) -> None:
        """Note the summary of a peer that has `finished` so many rounds.

        One that comes after a peer's last round would reach only those who are slower.
        """
        if summary is not None and finished < self._periods.last:
            self._given[index], self._pooled = summary, None

    def pooled(self, t: int) -> ErrorSummary | None:
        """Return what goes with the task to close round t."""
        ends = self._periods.ends(t)
        if ends and self._pooled is None:
            self._pooled = pool(self._given[index] for index in sorted(self._given))
        return self._pooled if ends else None
