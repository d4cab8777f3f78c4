"""The agreement on the encoding where only masked sums may leave a site.

A summary then holds names alone, and the offer of a fresh key. The leader merges the names, and
puts the questions of `peer.data.encoding.scales` to all. Each holds the names, all offers and the
totals so far, and its digest keys the masks. So they cancel only if all were asked the same.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection, Mapping
from hashlib import sha256
from typing import Annotated

import numpy as np
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from pydantic import BaseModel, ConfigDict, Field, ValidationError

from peer.base.logs import warn_once
from peer.data.encoding import scales
from peer.data.encoding.summary import Summary
from peer.errors import ProtocolError, RefusedError, UnreachableError
from peer.joining.agreement.contacts import Contact, Contacts
from peer.joining.agreement.protocol import Agreement
from peer.joining.agreement.requests import TRANSFER_TIMEOUT, digest_of, download
from peer.masking.live.company import are_genuine, is_listed, signed
from peer.masking.masks import Masks, opened, size_of, words_of
from peer.masking.requests import Sum
from peer.masking.roster import Offer, Roster, is_enough
from peer.network.wire.coding import shared, split
from peer.network.wire.counters import Fault
from peer.network.wire.fields import Reason
from peer.network.wire.messages import Collect, Posted, Response, Share
from peer.plan.tables.common import LEAST_MEMBERS
from peer.plan.tables.data import Encoding
from peer.wording import flag

log = logging.getLogger(__name__)

_ABSTAINS = "too few of the members that count for this device"
_Total = Annotated[int, Field(ge=-(2**51), le=2**51)]


class _AbstainedError(Exception):
    """The member of this `index` gives to no sum among these others."""

    def __init__(self, index: int) -> None:
        self.index = index


class Question(BaseModel):
    """What the leader asks: the next sum for the encoding of `names`, among the `offers`."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    names: Encoding
    offers: str
    totals: tuple[tuple[_Total, ...], ...] = Field(default=(), max_length=scales.STEPS - 1)


class MaskedAgreement(Agreement):
    """One peer's part in that agreement. If its floor lists `members`, it needs two of them."""

    def __init__(self, contacts: Contacts, members: Collection[str] = ()) -> None:
        super().__init__(contacts)
        self._members = members
        self._secret, self._keys = X25519PrivateKey.generate(), contacts.transport.credentials
        self._private, self._question = Summary(), b""
        key, nothing = self._secret.public_key().public_bytes_raw().hex(), bytes(32).hex()
        offer = Offer(
            member=self._own.index, key=key, serial=1, steps=0, history=nothing, before=nothing
        )
        self._offer = signed(offer, self._keys, self._plan)

    def offer(self, summary: Summary) -> None:
        """Take part with the names of a summary. Call it once: the key is for these values."""
        self._private, offer = summary, self._offer.content.decode()
        super().offer(scales.names_of(summary).model_copy(update={"offer": offer}))

    def serve(self) -> None:
        """See `Agreement.serve`."""
        super().serve()
        self.contacts.transport.router.add(Collect, self._answer)

    def _share(self, request: Share) -> Response:
        is_asked = self._question and request.digest == digest_of(self._question)
        return shared(self._question) if is_asked else super()._share(request)

    async def _answer(self, request: Collect) -> Response:
        """Fetch the leader's question, and return this peer's masked answer."""
        leader = self.contacts.leader()
        if leader is None or not self._summary or request.sender != self.contacts.standing.leader:
            raise RefusedError(Reason.GONE, "no scales for you")
        try:
            content = await download(self.contacts.transport, leader.address, request.topic[-32:])
            return Posted(), split(await asyncio.to_thread(self._masked, content))
        except (ProtocolError, UnreachableError) as error:
            raise RefusedError(Reason.BAD_REQUEST, str(error)) from None

    def _masked(self, content: bytes) -> bytes:
        """Return this peer's masked answer to a question. Raises ProtocolError, or RefusedError if
        too few of the others count for this peer."""
        try:
            question = Question.model_validate_json(content)
        except ValidationError:
            raise ProtocolError("not a question for the scales") from None
        offers = Roster.read(question.offers.encode()).offers
        has_own = offers.get(self._own.index) == self._offer
        if not (has_own and are_genuine([*offers.values()], self._keys, self._plan)):
            raise ProtocolError("a list for the scales with a forged offer")
        if not is_enough(len(offers), self._plan.quorum):
            raise ProtocolError("a list for the scales with too few members")
        listed = (is_listed(own, self._keys, self._plan, self._members) for own in offers.values())
        if self._members and sum(listed) < LEAST_MEMBERS:
            warn_once(
                "this device gives to no scale until two of its " + flag("members") + " are present"
            )
            raise RefusedError(Reason.GONE, _ABSTAINS)
        totals = [np.array(own, np.int64) for own in question.totals]
        names, adaptive = question.names, self._plan.adaptive
        sizes = [scales.size_of(names, step, adaptive=adaptive) for step in range(len(totals))]
        if sizes != [*map(len, totals)]:
            raise ProtocolError("totals of other columns")
        values = scales.site_values(self._private, names, totals, adaptive=adaptive)
        words = words_of(Sum(large=values))
        keys = {member: bytes.fromhex(offer.key) for member, offer in offers.items()}
        return Masks(self._secret, keys, sha256(content).digest()).masked(words, 0, b"")

    async def _merge(self, summaries: Mapping[int, Summary], peers: dict[int, Contact]) -> Encoding:
        """Return the merged names with their scales. Raises UnreachableError if a sum is lost."""
        names = await asyncio.to_thread(scales.merged_names, summaries, self._plan)
        offers = {i: own.offer for i, own in summaries.items() if self._is_offer(i, own.offer)}
        if len(offers) < LEAST_MEMBERS:
            log.warning("the columns get no common scale: sums need three sites")
            return names
        while is_enough(len(offers), self._plan.quorum):
            try:
                return await self._scaled(names, offers, peers)
            except _AbstainedError as error:  # no total has opened, so the others can go on
                del offers[error.index]
        warn_once("waiting for the start: a device's floor lists members that are not here yet")
        await asyncio.sleep(1)
        raise UnreachableError("too few give to the sums for the scales")

    async def _scaled(
        self, names: Encoding, offers: Mapping[int, str], peers: dict[int, Contact]
    ) -> Encoding:
        """Return the `names` with the scales of the sites that have made the `offers`."""
        question, totals = Question(names=names, offers="\n".join(offers.values())), []
        for step in range(scales.STEPS):
            self._question = question.model_dump_json(exclude_defaults=True).encode()
            size = scales.size_of(names, step, adaptive=self._plan.adaptive)
            form = Sum(large=np.zeros(size, np.int64))
            try:
                total = await self._total(offers, peers, form)
            except (ProtocolError, RefusedError, UnreachableError) as error:
                self.contacts.transport.blame(Fault.CONTENT, "scales", f"the scales: {error}")
                await asyncio.sleep(1)
                raise UnreachableError("a sum for the scales was lost") from None
            totals.append(total.large)
            question = question.model_copy(
                update={"totals": tuple(tuple(t.tolist()) for t in totals)}
            )
        return scales.with_scales(names, totals, self._plan)

    def _is_offer(self, index: int, text: str) -> bool:
        try:
            offer = Offer.read(text.encode())
        except ProtocolError:
            return False
        is_its = offer.member == index and offer.content.decode() == text
        return is_its and are_genuine([offer], self._keys, self._plan)

    async def _total(self, asked: Collection[int], peers: dict[int, Contact], form: Sum) -> Sum:
        """Return the sum of all answers to the question. Raises as `Transport.request`."""
        size = size_of(form)
        request = Collect(topic=f"scales {digest_of(self._question)}", wait=0)
        total = np.zeros(size // 4, "<u4")
        for index in asked:
            try:
                if index == self._own.index:
                    part = self._masked(self._question)
                else:
                    _, chunks = await self.contacts.transport.request(
                        peers[index].address,
                        request,
                        timeout=TRANSFER_TIMEOUT / 4,
                        max_payload=size,
                    )
                    part = b"".join(chunks)
            except RefusedError as refusal:
                if refusal.detail == _ABSTAINS:
                    raise _AbstainedError(index) from None
                raise
            if len(part) != size:
                raise ProtocolError(f"a sum of {len(part)} bytes, not {size}")
            total += np.frombuffer(part, "<u4")
        if (found := opened(total.tobytes(), form)) is None:
            raise ProtocolError("the masks do not cancel")
        return found
