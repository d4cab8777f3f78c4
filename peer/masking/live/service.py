"""The service of a peer whose rounds take their means by masked sums."""

from __future__ import annotations

from collections.abc import Sequence

from peer.learning.learner import Manifest, Vector
from peer.masking.live.company import note_listed
from peer.masking.live.means import LiveMeans
from peer.network.wire.messages import Collect, Response
from peer.rounds.addends import Mean, Part
from peer.rounds.live.bystander import Bystander
from peer.rounds.live.context import PeerContext
from peer.rounds.live.pace import Pace
from peer.rounds.program import AddUp


class MaskedMeans(Bystander):
    """Takes the means of the peer of a `context`, and tells its `pace` which round others wait for.
    Under a coordinator there is no pace, and there are no such means."""

    def __init__(self, context: PeerContext, pace: Pace | None) -> None:
        super().__init__(context)
        self._means = None if pace is None else LiveMeans(context, pace.asked_for)

    def skip_to(self, t: int) -> None:
        """Tell those who wait that this peer takes part in no mean before round t."""
        if self._means is not None:
            self._means.skip_to(t)

    def step_aside(self, *, is_aside: bool) -> None:
        """Let nobody wait for this peer's part of a mean, or end that. Fits go on with it."""
        if self._means is not None:
            self._means.step_aside(is_aside=is_aside)

    def waiters(self) -> frozenset[int]:
        """Return the peers that wait for this one to come to a mean."""
        return frozenset() if self._means is None else self._means.waiters()

    def note_attendance(self) -> None:
        """Note whether the members of this peer's floor are present."""
        note_listed(self._context)

    async def add_up(self, request: AddUp, part: Part) -> Mean | None:
        """Return the mean that this peer takes with the others, or None."""
        assert self._means is not None
        return await self._means.add_up(request, part)

    async def newest(self, sources: Sequence[int], manifest: Manifest) -> dict[int, Vector]:
        """Return the last mean of the networks [e] as some peers have it, by peer."""
        assert self._means is not None
        return await self._means.newest(sources, manifest)

    async def _answer(self, request: Collect) -> Response:
        if request.mean is not None and self._means is not None:
            return await self._means.answer(request)
        return await super()._answer(request)
