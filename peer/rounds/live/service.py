"""The seam for work that a live peer does with the others beside its rounds.

The papers' methods have none. `peer.runtime.start.drivers` chooses that of masked sums.
"""

# ruff: noqa: ARG002 - this form does nothing with its arguments

from __future__ import annotations

from collections.abc import Sequence

from peer.learning.learner import Manifest, Vector
from peer.rounds.addends import Mean, Part
from peer.rounds.program import AddUp


class Service:
    """Answers others, runs beside the rounds, and is told of each. This form does nothing."""

    def serve(self) -> None:
        """Answer the other members from now on."""

    async def run(self) -> None:
        """Work until nothing is left to do, or until cancelled."""

    def resume(self, t: int) -> None:
        """Note, before `run`, that round t was finished before a restart."""

    def skip_to(self, t: int) -> None:
        """Note that this peer takes part in no round before t."""

    def step_aside(self, *, is_aside: bool) -> None:
        """Note that the others' rounds go on without this peer from now on, or no longer do."""

    def waiters(self) -> frozenset[int]:
        """Return the peers that wait for this one to come to a mean."""
        return frozenset()

    async def before(self, after: int, t: int) -> None:
        """Return when round t may begin. The last finished one is round `after`."""

    def note_attendance(self) -> None:
        """Bring the service's notices up to date, because members have come or gone."""

    async def add_up(self, request: AddUp, part: Part) -> Mean | None:
        """Return the mean that this peer takes with the others, or None."""
        return None

    async def newest(self, sources: Sequence[int], manifest: Manifest) -> dict[int, Vector]:
        """Return the last mean of the networks [e] as some peers have it, by peer."""
        return {}
