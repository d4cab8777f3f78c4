"""A live peer in a session of masked sums: what it knows of the others, and how it goes on."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from peer.base.condition import Cause
from peer.errors import ProtocolError
from peer.masking.live.board import Board
from peer.masking.roster import Offer, Roster
from peer.masking.session import LIST, Post, Read, Session, Steps
from peer.network.security.identity import SignedPurpose
from peer.network.security.membership_file import Credentials
from peer.network.security.offences import Offence
from peer.plan import Plan
from peer.plan.tables.common import LEAST_MEMBERS
from peer.rounds.live.context import PeerContext
from peer.rounds.program import resume

Item = TypeVar("Item")


def signed(offer: Offer, keys: Credentials | None, plan: Plan) -> Offer:
    """Return an offer with the proof of these `keys`; as it is in a federation without any."""
    if keys is None:
        return offer
    proof = keys.proof(SignedPurpose.OFFER, offer.statement(plan.digest))
    return offer.model_copy(update={"proof": proof})


def are_genuine(
    offers: Sequence[Offer], keys: Credentials | None, plan: Plan, ids: Mapping[int, str] = {}
) -> bool:
    """Tell whether each offer is signed by another member, and by that of its index in `ids`."""
    if keys is None:
        return True
    signers = set()
    for offer in offers:
        signer = keys.signer(SignedPurpose.OFFER, offer.statement(plan.digest), offer.proof)
        if signer is None or ids.get(offer.member, signer) != signer:
            return False
        signers.add(signer)
    return len(signers) == len(offers) and all(map(keys.is_member, signers))


def is_listed(offer: Offer, keys: Credentials | None, plan: Plan, members: Collection[str]) -> bool:
    """Tell whether an offer is signed by this peer, or by one of the `members` of its floor."""
    if keys is None:
        return False
    signer = keys.signer(SignedPurpose.OFFER, offer.statement(plan.digest), offer.proof)
    return signer == keys.key.peer or signer in members


def lacks_listed(context: PeerContext) -> bool:
    """Tell whether too few of the members that a peer's floor lists are present for a sum."""
    if not context.members:
        return False
    present = map(context.swarm.member, context.swarm.trusted(context.plan.horizon))
    listed = [own for own in present if own is not None and own.record.peer in context.members]
    return len(listed) + 1 < LEAST_MEMBERS


def note_listed(context: PeerContext) -> None:
    """Keep the notice true that a peer waits for the members of its floor."""
    condition = context.state.condition
    has_paid = context.plan.epsilon and condition.fit and not condition.fit.is_partial
    if has_paid or context.swarm.own.status.done or not lacks_listed(context):
        condition.clear(Cause.AWAITS_LISTED)
    else:
        text = "this device gives to no sum until two of its --members are present"
        condition.note(Cause.AWAITS_LISTED, text)


class LiveCompany:
    """The `Company` of a session. That runs in a thread, and the swarm belongs to the event loop.
    If `among` is given, no other members count as present."""

    def __init__(self, context: PeerContext, among: Collection[int] | None = None) -> None:
        self._swarm, self._keys, self._plan = context.swarm, context.credentials, context.plan
        self._among, self._loop = among, asyncio.get_running_loop()
        self._members = context.members
        self.look()

    def session(self, member: int, serial: int, **options: Any) -> Session:
        """Return this peer's `Session`, in which only the members of its floor count."""
        is_trusted = None
        if self._members:
            is_trusted = partial(is_listed, keys=self._keys, plan=self._plan, members=self._members)
        return Session(member, self, serial, is_trusted=is_trusted, **options)

    def look(self) -> None:
        """Note what the swarm believes now. It is called on the loop."""
        trusted = self._swarm.trusted(self._plan.horizon)
        self._present = [j for j in trusted if self._among is None or j in self._among]
        self._peers = {own.record.index: own.record.peer for own in self._swarm.members()}

    async def hear_of(self, listed: bytes) -> None:
        """Wait briefly until this peer knows the members of a list. The leader may have met them a
        moment sooner, and all would wait in vain for a member that refuses the list."""
        with suppress(ProtocolError, TimeoutError):  # the session judges the list
            others = Roster.read(listed).offers.keys() - {self._swarm.own.record.index}
            async with asyncio.timeout(self._plan.network.request_timeout / 10):
                while not others.issubset(self._swarm.known(self._plan.horizon)):
                    await self._swarm.changed(1.0)

    def present(self) -> Sequence[int]:
        """Return the other members that seem alive."""
        return self._present

    def signed(self, offer: Offer) -> Offer:
        """Return this member's offer with its proof."""
        return signed(offer, self._keys, self._plan)

    def are_genuine(self, offers: Sequence[Offer]) -> bool:
        """Tell whether each offer is signed by another member, the one that it names."""
        return are_genuine(offers, self._keys, self._plan, self._peers)

    def blame(self, member: int, mistake: str) -> None:
        """Count what no honest member sends."""
        self._loop.call_soon_threadsafe(self._swarm.misbehaved, member, mistake, Offence.MALFORMED)


async def answered(
    steps: Steps[Item],
    board: Board,
    company: LiveCompany,
    watch: Callable[[Post | Read], None] = lambda _: None,
) -> Item:
    """Answer a session's requests on a board, and return its result. `watch` sees each request."""
    answer: Any = None
    while isinstance(request := await asyncio.to_thread(resume, steps, answer), Post | Read):
        watch(request)
        if isinstance(request, Post):
            board.post(request)
        else:
            answer = await board.read(request)
            for member, content in answer.items():
                if content and request.topics[member].startswith(LIST):
                    await company.hear_of(content)
        company.look()
    result: Item = request
    return result
