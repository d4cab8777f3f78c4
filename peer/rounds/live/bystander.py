"""The service of a peer that gives to no sum, although its plan has some."""

from __future__ import annotations

from peer.base.condition import Cause
from peer.errors import RefusedError
from peer.network.wire.fields import Reason
from peer.network.wire.messages import Collect, Response
from peer.rounds.live.context import PeerContext
from peer.rounds.live.service import Service

WAITS_FOR_FIT = (Cause.AWAITS_THREE, Cause.AWAITS_CONTRIBUTORS, Cause.BUDGET_SPENT)


class Bystander(Service):
    """Tells the members who fit common models not to count on the peer of a `context`.

    Its data get no such models, as images do not. Those of other members may, and they would wait
    for a peer that did not refuse them.
    """

    def __init__(self, context: PeerContext) -> None:
        self._context = context

    def serve(self) -> None:
        """Answer the other members from now on."""
        self._context.transport.router.add(Collect, self._answer)

    async def run(self) -> None:
        """Withdraw the notices of a fit, for which this peer does not wait."""
        self._context.state.condition.clear(*WAITS_FOR_FIT, Cause.FIT_FAILED)

    async def _answer(self, request: Collect) -> Response:
        return await self._answer_of_fit(request)

    async def _answer_of_fit(self, request: Collect) -> Response:
        raise RefusedError(Reason.GONE, f"no such {request.topic.split()[0]}")
