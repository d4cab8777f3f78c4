"""The command `bootstrap status`."""

from __future__ import annotations

import json
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

import typer

from bootstrap.cli.serving import local_address
from bootstrap.cli.tickets import State
from bootstrap.registry.device_log import DeviceLog
from bootstrap.registry.index_registry import FILE as REGISTRY
from bootstrap.registry.last_start import LastStart
from peer.cli.parsing import AsJson
from peer.errors import UserError
from peer.plan import Plan
from peer.storage.health_file import is_deserted, is_overdue
from peer.storage.run_directory import ADMISSION, HEALTH
from peer.system import event_loop
from peer.system.files import read_whole

if TYPE_CHECKING:
    from bootstrap.tickets.directory import FederationDirectory
    from peer.observing.federation_log import FederationLog
    from peer.observing.findings import Finding

AWAITS_CHANGE: Final = "awaits-change"
"""The cause of the finding that the node does not serve what the plan's file says."""
TICKET: Final = "ticket"
"""The cause of the finding that says how many devices a ticket still admits."""
_NOT_RUNNING: Final = "the bootstrap node is not running; this is what it has stored"


def status(state: State = None, as_json: AsJson = False) -> None:
    """Show whether devices run, gain from joining, and with whom they learn; exit 1 on trouble."""
    from bootstrap.tickets.directory import FederationDirectory
    from peer.views.status_text import print_status

    if state is not None and not FederationDirectory.is_at(state) and (state / REGISTRY).exists():
        log = event_loop.run(look_without_tickets(state))
    else:
        log = event_loop.run(look_at(FederationDirectory.find(state)))
    if not print_status(log, as_json=as_json):
        raise typer.Exit(1)


async def look_at(directory: FederationDirectory) -> FederationLog:
    """Return what a federation's node and devices say now. Raises UserError or StateError."""
    from peer.cli.observe import look_once
    from peer.observing.members import FederationObserver

    if is_deserted(directory.path) or not (directory.path / ADMISSION).exists():
        return _with_tickets(_stored(directory), directory)
    log = await look_once(FederationObserver.of_state(directory.path, brief=True))
    if (finding := _unserved_edit(directory)) is not None:
        log.add_finding(finding)
    return _with_tickets(log, directory)


def _with_tickets(log: FederationLog, directory: FederationDirectory) -> FederationLog:
    """Add the uses of each ticket for several devices, unless it is withdrawn."""
    from bootstrap.tickets.fleets import ticket_line
    from peer.observing.findings import Finding

    for fleet in directory.invitations.read().fleets:
        if fleet.withdrawn is None:
            log.add_finding(Finding(TICKET, ticket_line(fleet), is_stuck=False))
    return log


async def look_without_tickets(state: Path) -> FederationLog:
    """Return how the federation of a node without tickets is. Raises UserError or StateError."""
    from peer.cli.observe import look_once
    from peer.observing.members import FederationObserver
    from peer.observing.stored import log_of

    if (last := LastStart.of(state)) is None:
        raise UserError(
            f"{state} does not say where its node listens",
            "start the node again, or ask it: peer status --bootstrap HOST:PORT",
        )
    is_running = not is_deserted(state) and _has_fresh_health(state)
    if is_running and not last.has_keys:
        with suppress(UserError):  # it may not be --observable
            return await look_once(FederationObserver([local_address(last.address)], brief=True))
    devices = DeviceLog(last.plan, state)
    devices.load()
    log = log_of(last.plan, devices.reports(), is_current=is_running)
    if not is_running:
        log.set_trouble(_NOT_RUNNING)
    return log


def _has_fresh_health(state: Path) -> bool:
    with suppress(OSError, KeyError, TypeError, ValueError):
        return not is_overdue(json.loads(read_whole(state / HEALTH)), time.time())
    return False


def _unserved_edit(directory: FederationDirectory) -> Finding | None:
    """Return why the running node does not serve what the plan's file says now, if it does not."""
    from bootstrap.tickets.directory import check_change
    from peer.observing.findings import Finding

    try:
        check_change(directory, directory.plan())
    except UserError as error:
        text = f"{error}. The node still serves the previous plan, but cannot restart by this file"
        return Finding(AWAITS_CHANGE, "; ".join(filter(None, (text, error.hint))), is_stuck=False)
    return None


def _stored(directory: FederationDirectory) -> FederationLog:
    """Return what a node that is not running has left in its directory."""
    from bootstrap.tickets.invitations import with_invitations
    from peer.observing.stored import log_of

    saved = directory.invitations.read()
    plan = Plan.from_toml(saved.plan) if saved.plan else directory.plan()
    devices = DeviceLog(plan, directory.run)
    devices.load()
    log = log_of(plan, with_invitations(devices, saved.invitations), is_current=False)
    log.set_trouble(_NOT_RUNNING)
    return log
