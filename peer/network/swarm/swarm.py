"""A peer among the others: its view, and the failure detector and rendezvous that keep it."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from peer.base.tasks import background
from peer.network.swarm.detector import Detector
from peer.network.swarm.duplicates import Duplicates
from peer.network.swarm.mismatches import Mismatches
from peer.network.swarm.rendezvous import Rendezvous
from peer.network.swarm.view import View
from peer.network.transport.transport import Transport
from peer.network.wire.address import dial_address, parse_address
from peer.network.wire.coding import fitting
from peer.network.wire.fields import PeerRecord, Reason, Update
from peer.network.wire.messages import Describe, Known, Members
from peer.plan import Plan

if TYPE_CHECKING:
    import numpy as np

    from peer.data.dataset.schema import Schema


class Swarm(View):
    """The federation as one peer sees it, kept up to date by `run`.

    Args:
        transport: of this peer; its messages are stamped with this peer's id and plan from now on.
        own: this peer's record.
        bootstrap, peers: addresses as people write them. remembered: records of an earlier run.
        last_address: where this peer was in its last life, if it is elsewhere now.
        schema: what inputs and classes mean here, None where that is not known.
        rng: of probe order, helpers, jitter. reach: see Membership.

    Raises UserError when an address cannot be dialled.
    """

    def __init__(
        self,
        transport: Transport,
        plan: Plan,
        own: PeerRecord,
        *,
        bootstrap: Sequence[str] = (),
        peers: Sequence[str] = (),
        remembered: Sequence[PeerRecord] = (),
        last_address: str | None = None,
        schema: Schema | None = None,
        rng: np.random.Generator,
        reach: frozenset[int] | None = None,
    ) -> None:
        parse_address(own.control)
        duplicates = Duplicates(
            transport,
            lambda: self.own,
            told=bool(bootstrap),
            probe_timeout=plan.network.probe_timeout,
        )
        super().__init__(transport, plan, own, duplicates=duplicates, rng=rng, reach=reach)
        self.given.update(map(dial_address, peers))
        self._last_address = last_address
        self._detector = Detector(self)
        self.mismatches = Mismatches(self, schema)
        self.rendezvous = Rendezvous(self, self.mismatches, bootstrap, remembered, rng)
        transport.introduce(sender=own.peer, plan=plan.digest)

    def introduce(self, update: Update) -> None:
        """Take in the record that a peer has published at a broker."""
        record = update.record
        if self.membership.objection(record) is Reason.SCHEMA_MISMATCH:
            self.mismatches.foreign[record.peer] = record.control
        elif self.membership.objection(record) is Reason.MODEL_MISMATCH:
            self.mismatches.other_models.add(record.control)
        self.hear([update], record.peer)

    async def run(self) -> None:
        """Keep the membership; never returns.

        Raises UserError when this peer's plan, model or index does not fit the federation. After it
        has joined, such refusals are only counted and logged: one odd peer must not end others.
        """
        try:
            async with background() as start:
                self.rendezvous.begin(start)
                await self._detector.run(start, self._last_address)
        finally:
            self._log.sum_up()

    def close_spare_connections(self, partners: Iterable[int]) -> None:
        """In a crowd, stay connected only to `partners`, the watched, the nodes and a few more."""
        if self.is_crowd:
            needed = {*self.rendezvous.nodes, *(record.control for record in self.watched())}
            for partner in filter(None, map(self.member, partners)):
                needed |= {partner.record.control, partner.record.data}
            self.transport.close_spare(needed)

    def serve(self) -> None:
        """Answer the other peers from now on."""
        self._detector.serve()
        self.transport.router.add(Members, self._answer_members)
        self.transport.router.add(Describe, self.mismatches.describe)

    def _answer_members(self, request: Members) -> Known:
        return Known(updates=fitting(self.membership.everyone(to=request.sender)))
