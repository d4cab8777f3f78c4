"""Runs the command's bootstrap node: with its table and page, and anew when its plan changes."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from bootstrap.cli.view import live_table
from bootstrap.server import BootstrapNode
from peer.base.files.atomic import hold_directory
from peer.base.files.looking import pause_since
from peer.base.tasks import background
from peer.errors import StateError, UserError
from peer.network.wire.address import WILDCARDS, HostPort, parse_address
from peer.plan import Plan
from peer.storage.run_directory import PLAN

if TYPE_CHECKING:
    from bootstrap.tickets.directory import FederationDirectory
    from peer.observing.members import FederationObserver

log = logging.getLogger(__name__)

LOOK: Final = 0.5
"""The least seconds between two looks at the plan's file. A change must last that long."""


class Page(NamedTuple):
    """Where the page is shown, the file of its token, and the federation file of its observer."""

    address: str
    token_file: Path | None = None
    federation: Path | None = None


async def serve(
    node: BootstrapNode, page: Page | None, on_start: Callable[[], None] | None = None
) -> None:
    """Serve, and show the page beside it. `on_start` is called once the node holds its state."""
    async with node:
        if on_start is not None:
            on_start()
        with live_table(node):
            async with background() as start:
                if page is not None:
                    start(_show(_observer(node, page), page), "page")
                await node.serve()


async def serve_directory(
    directory: FederationDirectory,
    file: Path | None,
    make: Callable[[Plan], BootstrapNode],
    page: Page | None,
) -> None:
    """Serve a federation with tickets by the nodes that `make` returns, one for each plan that its
    plan file, or `file`, comes to hold. Raises UserError or StateError."""
    from bootstrap.registry.upgrade import upgrade_fleet
    from bootstrap.tickets.directory import check_change

    with hold_directory(directory.path):
        upgrade_fleet(directory.path, directory.run)
        plan, shown = directory.plan(file), None
        check_change(directory, plan)
        async with background() as start:
            while True:
                directory.clear_for(plan)
                async with make(plan) as node:
                    if page is not None and shown is None:
                        shown = start(_show_directory(directory.path, page), "page")
                    changed = await _serve_until_changed(node, directory, file, plan)
                if changed is None:
                    return
                log.info("the plan has changed: running devices follow; start finished ones again")
                plan = changed


async def _serve_until_changed(
    node: BootstrapNode, directory: FederationDirectory, file: Path | None, plan: Plan
) -> Plan | None:
    """Return the next plan, or None when the node has ended."""
    with live_table(node):
        async with background() as start:
            serving = start(node.serve(), "serve")
            watching = start(_next_plan(directory, file, plan), "watch-plan")
            done, _ = await asyncio.wait([serving, watching], return_when="FIRST_COMPLETED")
    return watching.result() if watching in done else None


async def _next_plan(directory: FederationDirectory, file: Path | None, plan: Plan) -> Plan:
    """Wait until the file holds another plan that can be served. One that cannot is logged."""
    from bootstrap.tickets.directory import check_change

    seen = tried = None
    touched = time.monotonic()
    while True:
        await asyncio.sleep(pause_since(touched, LOOK))
        stamp = None
        with suppress(OSError):
            status = (file or directory.path / PLAN).stat()
            stamp = status.st_mtime_ns, status.st_size
        if stamp != seen:
            touched = time.monotonic()
        elif stamp != tried:
            tried = stamp
            try:
                if (changed := directory.plan(file)) != plan:
                    check_change(directory, changed)
                    return changed
            except (UserError, StateError) as error:
                log.error("%s; still serving the previous plan", error)
                if error.hint:
                    log.error("hint: %s", error.hint)
        seen = stamp


def _observer(node: BootstrapNode, page: Page) -> FederationObserver:
    """Return an observer on this machine of a node without tickets."""
    from peer.network.security.identity import IdentityKey
    from peer.network.security.membership_file import Credentials
    from peer.observing.members import FederationObserver

    own = None if page.federation is None else Credentials(IdentityKey.generate(), page.federation)
    return FederationObserver([local_address(node.address)], credentials=own)


def local_address(listening: str) -> str:
    """Return where this machine reaches a node without tickets, given where that listens."""
    host, port = parse_address(listening.rpartition("@")[2], listening=True)
    return str(HostPort("127.0.0.1" if host in WILDCARDS else host, port))


async def _show_directory(path: Path, page: Page) -> None:
    from peer.observing.members import FederationObserver

    await _show(FederationObserver.of_state(path), page)


async def _show(observer: FederationObserver, page: Page) -> None:
    from peer.cli.observe import show_page

    await show_page([observer], page.address, page.token_file)
