"""Which of a site's networks a model is, and whether that has anything of the federation."""

from __future__ import annotations

from peer.learning.learner import MAKING, LocalState
from peer.metrics.verdict import WITHOUT_FEDERATION, Verdict


def chosen_in(state: LocalState) -> str | None:
    """Return the network that the user's own score has chosen, by the verdict in a state."""
    if (text := state.get(f"{MAKING}verdict")) is None:
        return None
    verdict = Verdict.model_validate_json(text.tobytes())
    return next(iter(verdict.parts), None) if verdict.measured_by == "evaluate" else None


def without_federation(candidate: str | None) -> str:
    """Say that the network of a candidate's name has nothing of the federation; "" if it has."""
    origin = WITHOUT_FEDERATION.get(candidate or "")
    return "" if origin is None else f"the network is {origin}"
