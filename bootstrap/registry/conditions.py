"""The bootstrap node's side of `peer.network.wire.conditions`."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from pydantic import ValidationError

from bootstrap.registry.device_log import DeviceLog
from peer.base.condition import Cause
from peer.errors import RefusedError
from peer.network.transport.router import Router, refuse
from peer.network.wire.conditions import ToldCondition, receipt_for
from peer.network.wire.fields import Reason
from peer.network.wire.messages import GREETING, Done, PingRequest, Pong, Reply, TellCondition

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
        router.add(PingRequest, self._greet, any_plan=True)
        router.add(TellCondition, self._take, any_plan=True)

    def _greet(self, request: PingRequest) -> Reply:
        if request.target != GREETING.target:
            return refuse(request)
        if (index := self._index_of(request.sender)) is None:
            return Pong(updates=())
        receipt = self._devices.receipt_of(index, request.sender) or receipt_for("", "")
        return Pong(updates=(), unanswered=(receipt,))

    def _take(self, request: TellCondition) -> Reply:
        if (index := self._index_of(request.sender)) is None:
            raise RefusedError(Reason.BAD_REQUEST, "only a device has a condition")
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
        receipt = receipt_for(request.plan, request.condition)
        self._devices.take_condition(index, request.sender, told, receipt)
        return Done()
