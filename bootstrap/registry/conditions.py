"""The bootstrap node's side of `peer.network.wire.conditions`."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from pydantic import ValidationError

from bootstrap.registry.device_log import DeviceLog
from peer.base.condition import Cause
from peer.errors import RefusedError
from peer.network.transport.router import Router
from peer.network.wire.conditions import ToldCondition, condition_digest
from peer.network.wire.fields import Reason
from peer.network.wire.messages import CheckCondition, Done, HeldCondition, Reply, TellCondition

SAME_CLOCK: Final = 5.0
"""Seconds up to which a device's clock counts as right: its message has taken some time too."""


class Conditions:
    """Takes devices' conditions into a log. `index_of` returns the index of a member's id."""

    def __init__(self, devices: DeviceLog, index_of: Callable[[str], int | None]) -> None:
        self._devices = devices
        self._index_of = index_of

    def serve(self, router: Router) -> None:
        """Answer from now on, also devices of another plan: that may be what they wait for."""
        self._plan_digest = router.plan
        router.add(CheckCondition, self._check, any_plan=True)
        router.add(TellCondition, self._take, any_plan=True)

    def _index(self, peer: str) -> int:
        """Return a device's index. Raises RefusedError for one that has yet to get its place."""
        if (index := self._index_of(peer)) is None:
            raise RefusedError(Reason.NOT_YET, "only a device with a place has a condition")
        return index

    def _check(self, request: CheckCondition) -> Reply:
        index = self._index(request.sender)
        return HeldCondition(digest=self._devices.digest_of(index, request.sender))

    def _take(self, request: TellCondition) -> Reply:
        index = self._index(request.sender)
        try:
            told = ToldCondition.model_validate_json(request.condition)
        except ValidationError:
            raise RefusedError(Reason.BAD_REQUEST, "a condition that cannot be read") from None
        if told.is_copy:
            self._devices.note_copy(index, request.sender)
            return Done()
        if request.plan != self._plan_digest:  # all else is about models that are not served here
            behind = told.notice(Cause.NODE_BEHIND)
            notices = () if behind is None else (behind,)
            told = ToldCondition(notices=notices, ending=told.ending, is_outside=bool(notices))
        if abs(lead := time.time() - request.time) > SAME_CLOCK:
            told = told.shifted(lead)
        digest = condition_digest(request.plan, request.condition)
        self._devices.take_condition(index, request.sender, told, digest)
        return Done()
