"""The throughput of one encrypted pull on loopback: without gateways, direct, and through a relay.

Sender, relay and receiver are three processes. The ways take turns, and each one's best counts.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import tempfile
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any, Final

from bootstrap.server import BootstrapNode
from bootstrap.tickets.admissions import Admissions
from bootstrap.tickets.directory import Addresses, FederationDirectory
from peer.errors import UnreachableError
from peer.joining.by_ticket import redeem
from peer.network.reach.dialer import Way
from peer.network.reach.overlay import Listening, Overlay, address_of
from peer.network.reach.relay import RelayLimits
from peer.network.security.identity import IdentityKey
from peer.network.security.limits import Allowance
from peer.network.wire.address import HostPort, with_key
from peer.network.wire.coding import shared
from peer.network.wire.messages import Share
from peer.plan import Plan
from peer.storage.admission import Admission, key_in
from peer.system import event_loop
from simulations.experiments.bench.harness import Row, markdown_table
from simulations.running.launcher import UNSEEN, free_port

PLAIN: Final = "ZeroMQ alone"
UNLIMITED: Final = 1e15
PATIENCE: Final = 60.0
"""Seconds in which the processes must have found each other."""
_SENDERS: Final = {Way.DIRECT: "127.0.0.1", Way.RELAYED: UNSEEN.strip("[]")}


def run_relay(*, megabytes: int = 8, pulls: int = 16, repeats: int = 5) -> list[Row]:
    """Measure `pulls` answers of so many `megabytes`, one after the other, on each way.

    A row has `way`, `megabytes_per_s`, and its ratios `of_direct` and `of_plain`.
    """
    with tempfile.TemporaryDirectory(prefix="panmesh-") as folder:
        root, address = Path(folder), Addresses(listen=f"127.0.0.1:{free_port()}")
        directory = FederationDirectory.found(root / "node", Plan(data="own").to_toml(), address)
        context = multiprocessing.get_context("spawn")
        ports: Any = context.Queue()
        processes = [
            context.Process(target=_run, args=(_relay, directory), daemon=True),
            context.Process(target=_run, args=(_send, directory, megabytes, ports), daemon=True),
        ]
        try:
            for process in processes:
                process.start()
            port = ports.get(timeout=PATIENCE)
            seconds = event_loop.run(_receive(directory, port, megabytes, pulls, repeats))
        finally:
            for process in processes:
                process.kill()
                process.join()
    return [
        {
            "way": str(way),
            "megabytes_per_s": megabytes * pulls / own,
            "of_direct": seconds[Way.DIRECT] / own,
            "of_plain": seconds[PLAIN] / own,
        }
        for way, own in seconds.items()
    ]


def relay_table(rows: Sequence[Row]) -> str:
    """Return the rows as a Markdown table."""
    line = "| {way} | {megabytes_per_s:.0f} | {of_direct:.0%} | {of_plain:.0%} |"
    return markdown_table("| way | MB/s | of direct | of ZeroMQ alone |", line, rows)


def _run(work: Any, *arguments: Any) -> None:
    event_loop.run(work(*arguments))


async def _relay(directory: FederationDirectory) -> None:
    admissions = Admissions(directory, limits=RelayLimits(rate=UNLIMITED))
    async with BootstrapNode(directory.plan(), listen="", admissions=admissions) as node:
        await node.serve()


async def _joined(directory: FederationDirectory, name: str, key: IdentityKey) -> Admission:
    ticket = directory.invite(name, PATIENCE)
    while True:
        try:
            return await redeem(ticket, ticket.addresses, key)
        except UnreachableError:  # the node is still starting
            await asyncio.sleep(0.1)


async def _send(directory: FederationDirectory, megabytes: int, ports: Any) -> None:
    """Answer as two devices, of which one cannot be dialled."""
    content = bytes(megabytes * 10**6)

    async with AsyncExitStack() as entered, asyncio.TaskGroup() as tasks:
        for way, host in _SENDERS.items():
            key = IdentityKey.generate()
            overlay = (await _joined(directory, way, key)).overlay(
                key, Listening(HostPort(host, 0))
            )
            overlay.transport.router.add(Share, lambda _: shared(content))
            await entered.enter_async_context(overlay)
            overlay.transport.allow(Allowance(bytes=UNLIMITED, byte_burst=UNLIMITED))
            tasks.create_task(overlay.run())
        ports.put(overlay.transport.ports[0])


async def _receive(
    directory: FederationDirectory, port: int, megabytes: int, pulls: int, repeats: int
) -> dict[str, float]:
    """Return the least seconds of each way. An observer cannot be dialled, so none is reversed."""

    admission = Admission.of(directory.path)
    assert admission is not None
    overlay = admission.overlay(key_in(directory.path), None)
    async with overlay, asyncio.TaskGroup() as tasks:
        running = tasks.create_task(overlay.run())
        async with asyncio.timeout(PATIENCE):
            while not _have_met(overlay):
                await overlay.board.changed(1.0)
        cards = {card.name: card for card in overlay.credentials.federation.member}
        plain = with_key(HostPort("127.0.0.1", port).url, bytes.fromhex(cards[Way.RELAYED].curve))
        addresses = {PLAIN: plain} | {way: address_of(cards[way]) for way in _SENDERS}
        best = dict.fromkeys(addresses, float("inf"))
        for way, address in [*addresses.items()] * repeats:
            began = time.perf_counter()
            for _ in range(pulls):
                await overlay.transport.request(
                    address, Share(digest=""), timeout=PATIENCE, max_payload=megabytes * 10**6
                )
            best[way] = min(best[way], time.perf_counter() - began)
        ways = {tunnel.peer: tunnel.way for tunnel in overlay.dialer.tunnels}
        assert all(ways[cards[way].peer] is way for way in _SENDERS), ways
        running.cancel()
    return best


def _have_met(overlay: Overlay) -> bool:
    routes = overlay.board.members().values()
    return sum(bool(own.relays) for own in routes) == len(_SENDERS) and any(
        r.direct for r in routes
    )
