"""`local`: no exchange at all, the baseline that learning together must beat."""

from __future__ import annotations

from peer.matching.common import BaseMatcher, Round
from peer.matching.registry import method


@method("local")
class Local(BaseMatcher):
    """Every peer trains alone; it has no neighbours and no bag."""

    def choose(self, now: Round) -> list[int]:  # noqa: ARG002
        """Return nobody."""
        return []
