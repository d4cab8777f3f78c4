"""The service of a peer that gives to no sum, although its plan has some."""

from __future__ import annotations

from peer.base.condition import Cause
from peer.errors import RefusedError
from peer.network.wire.coding import split
from peer.network.wire.fields import Reason
from peer.network.wire.messages import Collect, Posted, Response
from peer.rounds.live.context import PeerContext
from peer.rounds.live.service import Service

EDITION = "edition"
"""The topic by which a member asks which common models another one holds."""
WAITS_FOR_FIT = (Cause.AWAITS_THREE, Cause.AWAITS_CONTRIBUTORS, Cause.BUDGET_SPENT)
_NO_EDITION = b"{}"


class Bystander(Service):
    """Tells the members who fit common models not to count on the peer of a `context`.

    Its data get no such models, as images do not. Those of other members may, and they would take a
    peer that names no edition for one of release 0.4.0.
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
        kind, *words = request.topic.split()
        if kind == EDITION and words:
            return Posted(), split(_NO_EDITION)
        raise RefusedError(Reason.GONE, f"no such {kind}")
