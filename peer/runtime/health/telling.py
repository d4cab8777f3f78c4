"""Brings a device's condition to its bootstrap nodes, and tells them how the device has ended."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from peer.base.condition import Cause, Condition, Ending
from peer.base.files.full_disk import end_on_full_disk, is_disk_full, says_disk_full
from peer.errors import AloneError, PanmeshError, ProtocolError, RefusedError, UnreachableError
from peer.network.transport.transport import Transport
from peer.network.wire.address import dial_address
from peer.network.wire.conditions import CHECK_INTERVAL, ToldCondition, condition_digest
from peer.network.wire.fields import Reason
from peer.network.wire.messages import CheckCondition, TellCondition
from peer.plan import Plan

LOOK: Final = 2.0
RESTING_LOOK: Final = 6.0
"""Seconds between two looks whether the condition has changed."""
PATIENCE: Final = 10.0
LAST_WORD: Final = 1.5
"""Seconds for which an ending device tries to say why it ends."""
LAST_WORD_OF_COPY: Final = 10.0
"""Seconds for which a copy tries to say that it is one. Nobody else would tell the operator."""
AFTER_REFUSAL: Final = 600.0
"""Seconds until a node that has refused is asked again: it logs each refusal."""


def ending_by(error: BaseException) -> Ending:
    """Return the ending of a device that an error ends."""
    if isinstance(error, AloneError):
        return Ending.ALONE
    is_full = is_disk_full() or says_disk_full(str(error))
    return Ending.DISK_FULL if is_full else Ending.ERROR


async def tell_of_copy(transport: Transport, bootstrap: Sequence[str]) -> None:
    """Try to tell the `bootstrap` nodes that this process ends as the copy of another."""
    await _tell_last_word(transport, bootstrap, ToldCondition(is_copy=True), LAST_WORD_OF_COPY)


async def tell_of_error(transport: Transport, bootstrap: Sequence[str], error: Exception) -> None:
    """Try to tell the `bootstrap` nodes that an error ends this device before it has a plan."""
    await _tell_last_word(transport, bootstrap, ToldCondition(ending=ending_by(error)), LAST_WORD)


async def _tell_last_word(
    transport: Transport, bootstrap: Sequence[str], told: ToldCondition, seconds: float
) -> None:
    """Try for some `seconds` to tell a condition to the `bootstrap` nodes."""
    text = told.model_dump_json(exclude_defaults=True)

    async def tell(address: str) -> None:
        while True:
            with suppress(UnreachableError):
                message = TellCondition(condition=text, time=time.time())
                await transport.request(address, message, timeout=LOOK)
                return
            await asyncio.sleep(LOOK / 4)

    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await asyncio.gather(*map(tell, map(dial_address, bootstrap)), return_exceptions=True)


class Teller:
    """Tells the `bootstrap` nodes as much of a condition as the plan lets leave."""

    def __init__(
        self, transport: Transport, bootstrap: Sequence[str], plan: Plan, condition: Condition
    ) -> None:
        self._transport = transport
        self._nodes = [dial_address(address) for address in bootstrap]
        self._plan = plan
        self._condition = condition
        self._is_known = False
        self.node_is_new = asyncio.Event()
        """Set when a node first knows this device, and when one seems to have been restarted."""

    async def run(self) -> None:
        """Keep the nodes up to date until cancelled. A full disk ends this, and so the device."""
        async with asyncio.TaskGroup() as group:
            group.create_task(end_on_full_disk(), name="end-on-full-disk")
            for address in self._nodes:
                group.create_task(self._keep_told(address), name="tell-condition")

    async def end(self, ending: Ending) -> None:
        """Try briefly to tell the nodes how the device ends."""
        if ending is Ending.INTERRUPTED and is_disk_full():  # the task that met it cancels the rest
            ending = Ending.DISK_FULL
        if ending is Ending.INTERRUPTED and Cause.BYTES_SPENT in self._condition.notices:
            ending = Ending.STOPPED  # or its silence would soon count as its death

        async def tell(address: str) -> None:
            with suppress(PanmeshError, TimeoutError):
                async with asyncio.timeout(LAST_WORD):
                    await self._tell(address, self._text(ending))

        await asyncio.gather(*map(tell, self._nodes))

    async def _keep_told(self, address: str) -> None:
        condition = self._condition
        told: object = None
        connected_at = None
        due = -math.inf
        retry = LOOK
        while True:
            current = replace(condition)
            # Behind a new connection may be a node that was restored, and has forgotten.
            may_be_new = self._transport.connected_at(address) != connected_at
            if current != told or may_be_new or time.monotonic() >= due:
                try:
                    await self._bring_up_to_date(address)
                except (UnreachableError, ProtocolError, RefusedError) as error:
                    if isinstance(error, RefusedError) and error.reason == Reason.BAD_REQUEST:
                        await asyncio.sleep(AFTER_REFUSAL)
                    due = time.monotonic() + retry
                    retry = min(2 * retry, CHECK_INTERVAL)
                else:
                    due = time.monotonic() + CHECK_INTERVAL
                    retry = LOOK
                told = current
                connected_at = self._transport.connected_at(address)
            await self._transport.activity.back_off(LOOK, RESTING_LOOK, 2 * RESTING_LOOK)

    def _text(self, ending: Ending | None = None) -> str:
        """Return the JSON of what may leave the device."""
        told = ToldCondition.of(self._condition, ending).for_others(self._plan)
        return told.model_dump_json(exclude_defaults=True)

    async def _bring_up_to_date(self, address: str) -> None:
        """Tell a node the condition if it lacks it. Raises as a request does."""
        held, _ = await self._transport.request(address, CheckCondition(), timeout=PATIENCE)
        if not (self._is_known and held.digest):
            self._is_known = True
            self.node_is_new.set()
        text = self._text()
        if held.digest != condition_digest(self._transport.plan, text):
            await self._tell(address, text)

    async def _tell(self, address: str, text: str) -> None:
        message = TellCondition(condition=text, time=time.time())
        await self._transport.request(address, message, timeout=PATIENCE)
