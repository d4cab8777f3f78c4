"""A peer takes the federation's w_0 from a member, if its own differs only in the last digits."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import numpy as np

from peer.errors import InitialTaken, ProtocolError, RefusedError, UnreachableError
from peer.joining.agreement.requests import TRANSFER_TIMEOUT
from peer.learning.last_digits import InitialModel
from peer.learning.learner import Learner
from peer.learning.trial import other_model
from peer.network.transport.transport import RENDEZVOUS_TIMEOUT, Transport
from peer.network.wire.address import dial_address
from peer.network.wire.coding import shared
from peer.network.wire.fields import MAX_SHARED, PeerRecord, Reason, State
from peer.network.wire.messages import FetchStart, Members, Response
from peer.plan import Plan
from peer.storage.checkpoint import keep_tensors, stored_tensors
from peer.storage.module_files import INITIAL

log = logging.getLogger(__name__)

_DEFERRALS: Final = 2
"""Refusals by another peer that the one with the lower digest lets pass. Else two peers that name
each other would swap their weights."""
_PASSING: Final = (Reason.BUSY, Reason.NOT_YET, Reason.GONE)
_DIGITS: Final = "digits"


class InitialWeights:
    """The w_0 [e] of a peer's rounds as `vector`, and the `digest` that the peer announces.

    They are those of the unused `learner`, unless its `state` has taken a member's.
    """

    def __init__(self, learner: Learner, plan: Plan, state: Path, transport: Transport) -> None:
        self._plan = plan
        self._state = state
        self._transport = transport
        self._model = InitialModel.of(learner)
        if (stored := stored_tensors(state / INITIAL).get(_DIGITS)) is not None:
            self._model = self._model.with_last_digits(stored.tobytes()) or self._model
        self.vector = self._model.vector
        self.digest = self._model.digest()
        if plan.model_digest and plan.model_digest == self._model.manifest.digest(self.vector):
            self.digest = plan.model_digest  # a plan may name the values alone
        self._useless: set[tuple[str, str]] = set()  # peers that were asked, with their models
        self._refusals: Counter[str] = Counter()
        self._asking = asyncio.Lock()

    def serve(self) -> None:
        """Answer newcomers from now on."""
        self._transport.router.add(FetchStart, self._answer)

    async def _answer(self, request: FetchStart) -> Response:
        digits = await asyncio.to_thread(self._model.last_digits)
        return shared(digits[request.offset : request.offset + MAX_SHARED])

    async def check_planned(self, addresses: Sequence[str]) -> None:
        """Return if the plan names no other model. Raises InitialTaken if the members that are
        known at these addresses give that model, and else UserError."""
        if self._plan.model_digest in (None, self.digest):
            return
        for address in addresses:
            await self.take(dial_address(address), is_node=True)
        raise other_model(self.digest, self._plan.model_digest)

    async def take(self, address: str, *, is_node: bool) -> bool:
        """Take the w_0 of the members at an address, which has refused this peer's model.

        Raises InitialTaken once it is stored. Returns False if they have another module, or cannot
        send their weights; True if that cannot be told yet.
        """
        async with self._asking:
            try:
                known, _ = await self._transport.request(
                    address, Members(), timeout=RENDEZVOUS_TIMEOUT
                )
            except (UnreachableError, RefusedError, ProtocolError) as error:
                return _may_pass(error)
            alive = (update.record for update in known.updates if update.state is State.ALIVE)
            members = [record for record in alive if record.model not in ("", self.digest)]
            self._refusals[address] += 1
            if is_node and not members and self._refusals[address] == 1:
                log.warning(
                    "the federation has another model or other initial weights than this device; "
                    "waiting for a member to compare them with"
                )
            for member in members:
                defers = not is_node and self._refusals[address] <= _DEFERRALS
                await self._take_from(member, defers=defers and self.digest < member.model)
            asked = {(member.peer, member.model) for member in members}
            return not members or not asked <= self._useless

    async def _take_from(self, member: PeerRecord, *, defers: bool) -> None:
        if (member.peer, member.model) in self._useless:
            return
        digits = b""
        try:
            digits = await self._download(member)
        except (UnreachableError, RefusedError, ProtocolError) as error:
            if _may_pass(error):
                return
        theirs = await asyncio.to_thread(self._model.with_last_digits, digits)
        if theirs is None or await asyncio.to_thread(theirs.digest) != member.model:
            self._useless.add((member.peer, member.model))
        elif not defers:
            keep_tensors(self._state / INITIAL, {_DIGITS: np.frombuffer(digits, np.uint8)})
            log.info("took the federation's initial weights; this machine's differ by rounding")
            raise InitialTaken

    async def _download(self, member: PeerRecord) -> bytes:
        """Return a member's last digits, or a part of them if its model has another size."""
        digits = b""
        while len(digits) < self._model.sent_bytes:
            try:
                _, chunks = await self._transport.request(
                    member.data,
                    FetchStart(offset=len(digits)),
                    timeout=TRANSFER_TIMEOUT,
                    max_payload=MAX_SHARED,
                    of=member.peer,
                )
            except RefusedError as refusal:
                if refusal.reason != Reason.BUSY or not digits:
                    raise
                await asyncio.sleep(0.5)  # a large model has used up this peer's allowance
                continue
            part = b"".join(chunks)
            digits += part
            if len(part) < MAX_SHARED:
                break
        return digits


def _may_pass(error: Exception) -> bool:
    """Tell whether a request that has failed may succeed later."""
    if isinstance(error, RefusedError):
        return error.reason in _PASSING
    return isinstance(error, UnreachableError)
