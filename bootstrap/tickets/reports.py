"""The devices of a federation with tickets, for operators: those heard, and those only invited."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from typing import Final

from bootstrap.registry.device_log import DeviceLog
from bootstrap.tickets.invitations import Invitation
from peer.network.wire.devices import DeviceReport, DeviceState

FIRST_WORD: Final = 20.0
"""Seconds after the redemption of its ticket within which a device is connected."""


def with_invitations(
    devices: DeviceLog,
    invitations: Iterable[Invitation],
    path_of: Callable[[Invitation], str] = lambda _: "",
) -> list[DeviceReport]:
    """Return a report of every device that was heard or invited, by index."""
    reports = {report.index: report for report in devices.reports()}
    for own in invitations:
        fields: dict[str, object] = {"name": own.name, "path": path_of(own)}
        if own.card is None or devices.peer_of(own.index) != own.card.peer:
            state = DeviceState.INVITED if own.card is None else DeviceState.JOINING
            if own.card and not fields["path"] and time.time() > own.changed + FIRST_WORD:
                state = DeviceState.DEAD  # it came, and ended before it had a model
            is_late = own.is_spare(time.time())
            reports[own.index] = DeviceReport(
                index=own.index,
                state=DeviceState.EXPIRED if is_late else state,
                since=own.expires if is_late else own.changed,
            )
        if own.revoked:
            fields |= {"state": DeviceState.REVOKED, "since": own.changed}
        reports[own.index] = reports[own.index].model_copy(update=fields)
    return [reports[index] for index in sorted(reports)]
