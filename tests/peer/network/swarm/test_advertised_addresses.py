"""Peers that advertise what is not theirs, in the simulator: nobody averages with
itself, nobody waits for long, and everybody is told."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from bootstrap.server import BootstrapNode
from peer.plan import Plan
from peer.runtime.node import Peer
from peer.settings import PeerSettings
from peer.storage.runs.rows import read_metrics, read_topology
from simulations.running.launcher import free_port

pytestmark = pytest.mark.simulated

PLAN = Plan.model_validate(
    {
        "n": 3,
        "min_peers": 2,
        "rounds": 8,
        "method": "random",
        "matching": {"l": 2, "k": 2},
        "partition": {"train_per_peer": 20},
    }
)


async def neighbours(
    directory: Path, advertise: Callable[[str, str], str]
) -> list[list[list[int]]]:
    """Run two honest peers and a third that advertises what `advertise` says of the addresses of
    the first peer and of the bootstrap node; return the neighbours of both, round by round."""
    async with (
        asyncio.timeout(60 + PLAN.network.linger),
        BootstrapNode(PLAN, listen="127.0.0.1:0") as node,
    ):
        serving = asyncio.create_task(node.serve())
        ports = [free_port(), free_port()]
        peers = [
            Peer(
                PeerSettings(
                    bootstrap=[node.address], state=directory / str(i), listen=f"127.0.0.1:{port}"
                )
            )
            for i, port in enumerate(ports)
        ]
        told = advertise(f"127.0.0.1:{ports[0]}", node.address.removeprefix("tcp://"))
        odd = Peer(
            PeerSettings(
                bootstrap=[node.address],
                state=directory / "odd",
                listen="127.0.0.1:0",
                advertise=told,
            )
        )
        running = asyncio.create_task(odd.run())
        await asyncio.sleep(0.5)
        results = await asyncio.gather(*(peer.run() for peer in peers))
        for task in (running, serving):
            task.cancel()
        await asyncio.gather(running, serving, return_exceptions=True)
    return [[row.neighbours for row in read_topology(r.state)] for r in results]


TOLD = (
    "is alive, but nobody answers at 127.0.0.1:9: check its --advertise",
    "others cannot reach this peer at 127.0.0.1:9",
)


@pytest.mark.parametrize("whose", ["a peer's", "the bootstrap node's", "nobody's"])
async def test_nobody_learns_from_who_is_not_where_it_says(
    tmp_path: Path, whose: str, caplog: pytest.LogCaptureFixture
) -> None:
    places: dict[str, Callable[[str, str], str]] = {
        "a peer's": lambda peer, node: peer,
        "the bootstrap node's": lambda peer, node: node,
        "nobody's": lambda peer, node: "127.0.0.1:9",
    }
    found = await neighbours(tmp_path, places[whose])
    indices = [{j for row in rows for j in row} for rows in found]
    assert all(len(rows) == PLAN.rounds for rows in found)
    assert all(len(met) == 1 for met in indices)  # the other honest one
    said = "\n".join(caplog.messages)
    if whose == "a peer's":
        assert "is this peer's own: check its --advertise" in said
    if whose == "the bootstrap node's":
        assert "is no peer: a bootstrap node: check its --advertise" in said


async def test_nobody_begins_with_who_is_not_where_it_says(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    plan = PLAN.model_copy(update={"n": 2, "min_peers": None})
    async with BootstrapNode(plan, listen="127.0.0.1:0") as node:
        common: dict[str, Any] = {"bootstrap": [node.address], "listen": "127.0.0.1:0"}
        running = [
            asyncio.create_task(Peer(PeerSettings(**common, state=tmp_path / name, **more)).run())
            for name, more in (("0", dict[str, Any]()), ("1", {"advertise": "127.0.0.1:9"}))
        ]
        async with asyncio.timeout(30):
            while not all(told in caplog.text for told in TOLD):  # noqa: ASYNC110 - a log
                await asyncio.sleep(0.1)
        assert read_metrics(tmp_path / "0") == []
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)
