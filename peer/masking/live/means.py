"""How a live peer takes the means of its rounds by masked sums.

Each mean has a number, and a short session of its own. First every peer waits until the others have
come to that number, as in any round in lockstep. Those that have come are the session's company.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence

import numpy as np

from peer.base.quorum import Quorum
from peer.errors import RefusedError
from peer.learning.learner import Manifest, Vector
from peer.masking.live.board import Board
from peer.masking.live.company import LiveCompany, answered, lacks_listed, note_listed
from peer.masking.means import mean_of
from peer.masking.session import LIST, OFFER, Post, Read
from peer.network.wire.fields import Reason
from peer.network.wire.messages import Collect, Response
from peer.network.wire.vectors import is_sound
from peer.plan.tables.common import LEAST_MEMBERS
from peer.rounds.addends import Mean, Of, Part
from peer.rounds.live.bystander import Bystander
from peer.rounds.live.context import PeerContext
from peer.rounds.live.pace import Pace
from peer.rounds.program import AddUp

log = logging.getLogger(__name__)

READY, MEAN = "ready", "mean"


class MaskedMeans(Bystander):
    """Takes the means of the peer of a `context`, and tells its `pace` which round others wait for.
    Under a coordinator there is no pace, and there are no such means."""

    def __init__(self, context: PeerContext, pace: Pace | None) -> None:
        super().__init__(context)
        self._pace = pace
        self._means_board = Board(context.plan, context.swarm, self._lookup_mean)
        self._is_adding = False
        self._is_apart = False  # too few of the members that its floor lists are present
        self._overdue: set[int] = set()
        self._network = b""
        self._is_aside = False
        self._awaited: dict[int, int] = {}  # by peer, the last mean that it has come to

    async def _answer(self, request: Collect) -> Response:
        if request.mean is None or self._pace is None:
            return await self._answer_of_fit(request)
        self._pace.asked_for(request.mean // len(Of))
        if request.topic == READY:
            index = self._context.swarm.index_of(request.sender)
            if index is not None:
                self._awaited[index] = request.mean
        return await self._means_board.answer(request)

    def note_attendance(self) -> None:
        """Note whether the members of this peer's floor are present."""
        note_listed(self._context)

    def waiters(self) -> frozenset[int]:
        """Return the peers that have come to a later mean than this one."""
        own = self._means_board.mean or 0
        return frozenset(index for index, number in self._awaited.items() if number > own)

    def step_aside(self, *, is_aside: bool) -> None:
        """Refuse all who wait for this peer from now on, or end that. It is between two means.
        Fits go on with it."""
        self._is_aside = is_aside
        self._stand_at(self._means_board.mean or 0, is_adding=False)

    def skip_to(self, t: int) -> None:
        """Tell those who wait that this peer takes part in no mean before round t."""
        self._stand_at(AddUp(t, min(Of)).number - 1, is_adding=False)

    async def add_up(self, request: AddUp, part: Part) -> Mean | None:
        """Return the mean that this peer takes with the others, or None."""
        index, mean = self._context.index, None
        was_apart = self._is_apart
        self._is_apart = lacks_listed(self._context)
        if self._is_apart and not was_apart:
            log.warning("this device gives to no sum until two of its --members are present")
        if self._is_apart or self._is_aside:  # it says so at once, or the others lose their mean
            self._stand_at(request.number, is_adding=False)
            return None
        self._stand_at(request.number, is_adding=True)
        try:
            ready = await self._ready(request.t)
            if Quorum(LEAST_MEMBERS).is_met(len(ready) + 1):
                company = LiveCompany(self._context, among=ready)
                serial = request.number % (2**31 - 1) + 1
                session = company.session(index, serial)
                steps = session.run(lambda members, _: mean_of({index: part}, members))
                mean = await answered(steps, self._means_board, company)
        finally:
            self._stand_at(request.number, is_adding=False)
        if mean is not None and request.of is Of.NETWORKS:
            self._network = mean.values.astype("<f4").tobytes()
        return mean

    async def newest(self, sources: Sequence[int], manifest: Manifest) -> dict[int, Vector]:
        """Return the last mean of the networks [e] as some peers have it, by peer."""
        size = manifest.size
        limit = self._context.plan.network.norm_limit
        found = await self._means_board.read(Read(dict.fromkeys(sources, MEAN), 4 * size))
        whole = {j: own for j, own in sorted(found.items()) if own and len(own) == 4 * size}
        models = {j: np.frombuffer(own, "<f4").astype(np.float32) for j, own in whole.items()}
        return {j: w for j, w in models.items() if is_sound(w, limit, manifest.trainable)}

    def _stand_at(self, number: int, *, is_adding: bool) -> None:
        self._means_board.mean, self._is_adding = number, is_adding
        self._means_board.post(Post("", {OFFER: None}))

    async def _ready(self, t: int) -> list[int]:
        """Return the peers that have come to the same mean. One that lives and has not come in a
        whole `round_timeout` gets only a `request_timeout` from then on, until it comes again."""
        network, swarm = self._context.plan.network, self._context.swarm
        turns = max(1, round(network.round_timeout / network.request_timeout))

        async def ask(index: int) -> dict[int, bytes | None]:
            own_turns = 1 if index in self._overdue else turns
            return await self._means_board.read(Read({index: READY}, 1, own_turns))

        told: dict[int, bytes | None] = {}
        asks = (swarm.unless_passed_over(index, ask) for index in swarm.trusted(t))
        for answer in await asyncio.gather(*asks):
            told |= answer or {}
        overdue = {index for index, content in told.items() if content is None}
        for index in sorted(overdue - self._overdue):
            swarm.overdue(index, f"did not come in {network.round_timeout:g} s")
        self._overdue = overdue
        return sorted(index for index, content in told.items() if content)

    def _lookup_mean(self, request: Collect) -> bytes | None:
        """Answer a topic that is not on the board: see `Board`."""
        kind, *words = request.topic.split()
        if kind == MEAN and self._network:
            return self._network
        is_later = (request.mean or 0) > (self._means_board.mean or 0)
        if kind != MEAN and not self._is_aside and is_later:
            return None
        if request.mean == self._means_board.mean and self._is_adding:
            if kind == READY:
                return b"!"
            if kind in (OFFER, LIST) or words[:1] == [self._means_board.key]:
                return None
        raise RefusedError(Reason.GONE, f"no such {kind}")
