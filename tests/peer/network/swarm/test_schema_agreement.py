"""Peers whose inputs or classes mean something else are refused in one line that names both sides,
before the first round, wherever they meet.

The tables here are dealt, so each peer encodes its table by itself and agrees on nothing."""

from __future__ import annotations

import asyncio
from pathlib import Path

import numpy as np
import pytest
from pydantic import SecretStr

from bootstrap.server import BootstrapNode
from peer.errors import UserError
from peer.network.swarm import mismatches
from peer.plan import Plan
from peer.runtime.node import Peer
from peer.settings import PeerSettings
from peer.storage.runs.rows import read_metrics
from simulations.running.launcher import free_port
from tests.support.mosquitto import PASSWORD, mosquitto, needs_mosquitto

pytestmark = pytest.mark.simulated

FEW, OTHERS = ["one", "two", "three"], ["two", "three", "four"]
LINE = "peer {} has the classes {}; this peer has the classes {}"


def plan(**changes: object) -> Plan:
    table: dict[str, object] = {
        "n": 2,
        "rounds": 3,
        "method": "random",
        "data": "own",
        "model": "mlp",
        "matching": {"l": 1, "k": 1},
        "training": {"batch": 10},
        "network": {"linger": 1.0},
    }
    return Plan.model_validate(table | changes)


def table(path: Path, classes: list[str], columns: tuple[str, ...] = ("a", "b")) -> str:
    """Write a table of 30 samples whose first columns tell the class; return its source."""
    rng = np.random.default_rng(0)
    lines = [",".join((*columns, "y"))]
    for number in range(30):
        kind = number % len(classes)
        values = rng.normal(kind, 0.1, size=len(columns))
        lines.append(",".join([*(f"{value:.3f}" for value in values), classes[kind]]))
    path.write_text("\n".join(lines) + "\n")
    return f"csv:{path}#label=y"


async def refusal(peer: Peer) -> UserError:
    async with asyncio.timeout(30):
        with pytest.raises(UserError) as error:
            await peer.run()
    return error.value


@pytest.mark.parametrize("method", ["random", "fedavg"])
@pytest.mark.parametrize("differing", ["classes", "columns"])
async def test_who_means_something_else_is_refused_at_a_bootstrap_node(
    tmp_path: Path, method: str, differing: str
) -> None:
    names, columns = (OTHERS, ("a", "b")) if differing == "classes" else (FEW, ("a", "c"))
    async with BootstrapNode(plan(method=method), listen="127.0.0.1:0") as node:
        serving = asyncio.create_task(node.serve())
        first, second = (
            Peer(
                PeerSettings(
                    bootstrap=[node.address],
                    state=tmp_path / name,
                    data=data,
                    dealt=True,
                    listen="127.0.0.1:0",
                )
            )
            for name, data in (
                ("first", table(tmp_path / "first.csv", FEW)),
                ("second", table(tmp_path / "second.csv", names, columns)),
            )
        )
        running = asyncio.create_task(first.run())
        async with asyncio.timeout(20):
            while not node.registered:  # noqa: ASYNC110 - it tells nobody
                await asyncio.sleep(0.05)
        told = await refusal(second)
        # The first one waits for another.
        assert not running.done()
        assert all(read_metrics(tmp_path / name) == [] for name in ("first", "second"))
        for task in (running, serving):
            task.cancel()
        await asyncio.gather(running, serving, return_exceptions=True)
    if differing == "classes":
        assert told.message == LINE.format(0, "one, three, two", "four, three, two")
        assert told.hint.startswith("list all class names in the plan: class_names = [")
    else:
        assert told.message == "peer 0 has the columns a, b; this peer has the columns a, c"


async def test_who_means_something_else_is_refused_by_the_peer_that_it_was_given(
    tmp_path: Path,
) -> None:
    port = free_port()
    first, second = (
        Peer(
            PeerSettings(
                index=index,
                peer=[f"127.0.0.1:{port}"] if index else [],
                state=tmp_path / str(index),
                data=table(tmp_path / f"{index}.csv", names),
                dealt=True,
                listen="127.0.0.1:0" if index else f"127.0.0.1:{port}",
                bootstrap=[],
            ),
            plan=plan(),
        )
        for index, names in enumerate((FEW, OTHERS))
    )
    running = asyncio.create_task(first.run())
    told = await refusal(second)
    assert not running.done()
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)
    assert told.message == LINE.format(0, "one, three, two", "four, three, two")


@pytest.mark.ci
@needs_mosquitto
@pytest.mark.real("MQTT")
async def test_who_means_something_else_is_refused_where_they_meet_at_a_broker(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mismatches, "SCHEMA_PATIENCE", 1.0)
    with mosquitto(tmp_path / "broker") as broker:
        first, second = (
            Peer(
                PeerSettings(
                    mqtt=f"{broker.url}/panmesh",
                    mqtt_password=SecretStr(PASSWORD),
                    mqtt_ca=broker.ca,
                    index=index,
                    state=tmp_path / str(index),
                    data=table(tmp_path / f"{index}.csv", names),
                    dealt=True,
                    listen="127.0.0.1:0",
                ),
                plan=plan(),
            )
            for index, names in enumerate((FEW, OTHERS))
        )
        running = [asyncio.create_task(peer.run()) for peer in (first, second)]
        ended, _ = await asyncio.wait(running, timeout=30, return_when=asyncio.FIRST_COMPLETED)
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)
    assert ended
    names = ["one, three, two", "four, three, two"]
    for index, task in enumerate(running):
        told = task.exception() if task in ended else None
        if told is not None:
            assert str(told) == LINE.format(1 - index, names[1 - index], names[index])
