"""What the files of a device or a bootstrap node say of who is there."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from peer.errors import StateError
from peer.network.wire.devices import DEVICES, DeviceReport, DeviceState, SavedDevices
from peer.observing.federation_log import FederationLog
from peer.observing.presence import Presence
from peer.plan import Plan
from peer.storage.run_directory import ADMISSION, HEALTH, LEFT
from peer.system.files import read_whole

if TYPE_CHECKING:
    from peer.network.security.member_list import MemberList


def member_list_in(state: Path) -> MemberList | None:
    """Return the member list that an invited device has stored, if any. Raises StateError."""
    if not (state / ADMISSION).exists():
        return None
    from peer.network.security.member_list import MemberList
    from peer.storage.admission import Admission

    admission = Admission.of(state)
    statement = None if admission is None else admission.board.members
    return None if statement is None else MemberList.of(statement)


def is_revoked(state: Path) -> bool:
    """Tell whether a device has stored that it is revoked or has left. Raises StateError."""
    from peer.storage.admission import Admission

    admission = Admission.of(state)
    return admission is not None and (admission.is_revoked or (state / LEFT).exists())


def reports_in(directory: Path) -> Sequence[DeviceReport]:
    """Return the reports that the node of a federation's directory has stored; none elsewhere."""
    with suppress(OSError, StateError):
        return SavedDevices.load(directory / "run" / DEVICES).devices
    return ()


def own_reports_in(state: Path) -> Sequence[DeviceReport]:
    """Return the report that a device's `state` gives of itself, if it has a readable one.

    While the node does not answer, nobody else may know of its round, its fit and its stop.
    """
    with suppress(OSError, ValueError, KeyError, TypeError, AttributeError):
        health = json.loads(read_whole(state / HEALTH))
        has_stopped = health.get("stopped")
        report = DeviceReport(
            index=health["index"],
            state=DeviceState.LEFT if has_stopped else DeviceState.ALIVE,
            since=health["time"] if has_stopped else None,
            round=health["status"]["finished"],
            condition=health["condition"],
        )
        return [report]
    return ()


def with_own_groups(report: DeviceReport, own: DeviceReport) -> DeviceReport:
    """Return a node's report of a device, with what only the device's `own` says of the groups."""
    told = report.condition
    held = own.condition.fit if own.condition else None
    if told is None or told.fit is None or held is None or not held.is_same_fit(told.fit):
        return report
    fit = held.model_copy(update={"since": told.fit.since})  # by the node's clock
    return report.model_copy(update={"condition": told.model_copy(update={"fit": fit})})


def presence_in(
    plan: Plan, report: DeviceReport, *, is_current: bool
) -> tuple[Presence, float | None]:
    """Return the state in a report, and its start. An old one cannot say that a device runs."""
    if report.has_left:
        return Presence.WITHDRAWN, report.since
    runs = report.state in (DeviceState.ALIVE, DeviceState.JOINING)
    # After a change the node has heard nobody yet, and goes by the day on which a ticket was used.
    is_unheard = plan.generation > 1 and report.heard is None
    if (runs and not is_current) or (is_unheard and report.state is DeviceState.DEAD):
        return Presence.UNKNOWN, None
    return Presence(report.state.value), None if runs and is_unheard else report.since


def log_of(
    plan: Plan, reports: Sequence[DeviceReport], *, is_current: bool = True
) -> FederationLog:
    """Return a log of a bootstrap node's reports alone."""
    log = FederationLog(plan)
    log.rename({report.index: report.name for report in reports})
    for report in reports:
        log.see_report(report)
        log.see_protocol(report.index, report.protocol)
        log.see(report.index, *presence_in(plan, report, is_current=is_current))
    return log
